# Adds items to a shopping cart: `python3 cart.py URL ITEM...`. See ../README.md.
import json
from sys import argv
from urllib.request import HTTPError, Request, urlopen

for item in argv[2:]:
    try:
        row = json.load(urlopen(Request(argv[1], headers={"Accept": "application/json"})))
    except HTTPError as response:  # 404 for a new cart, 300 for siblings
        row = json.load(response)
    cart = sorted({item}.union(*map(json.loads, row["values"])))
    urlopen(Request(argv[1], json.dumps(cart).encode(), {"Dunlin-Context": row["context"]}, method="PUT"))
