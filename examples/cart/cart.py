# Changes a shopping cart, and counts the changes: `python3 cart.py NODE LEVEL CART PATCH...`. See README.md.
import sys
from urllib.request import Request, urlopen

node, level, cart, *patches = sys.argv[1:]
for patch in patches:
    for table, body in ("docs", patch), ("counts", "1"):
        urlopen(Request(f"http://{node}/v1/dunlin/{table}/{cart}?consistency={level}", body.encode(), method="PATCH"))
