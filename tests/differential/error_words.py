"""Checks that a node's errors have the codes and key words in error_words.txt.

usage: python3 -m tests.differential.error_words HOST[:PORT] SUPERUSER PASSWORD

The node is Dunlin or Cassandra, with authentication and authorisation. Cassandra must not cache roles or permissions
(`roles_validity: 0ms`, `permissions_validity: 0ms`). The script leaves a keyspace and roles behind, so use a new node.
"""

import re
import sys
from pathlib import Path

from tests.support.protocol import Connection, Rejected, sized

AUTH_RESPONSE = 0x0F
ROLE_PASSWORD = "secret-password"
LINE = re.compile(r"(?:([a-z]+): )?(.*?)(?: => (\w+): (.*))?")


def log_in(address, user, password):
    connection = Connection(address)
    connection.request(AUTH_RESPONSE, sized(f"\0{user}\0{password}".encode()))
    return connection


def main(address, superuser, password):
    connections = {None: log_in(address, superuser, password)}
    failures = 0
    for line in Path(__file__).with_suffix(".txt").read_text().splitlines():
        if not line or line.startswith("#"):
            continue
        role, statement, expected, words = LINE.fullmatch(line).groups()

        error, message = None, ""
        try:
            if role not in connections:
                connections[role] = log_in(address, role, ROLE_PASSWORD)
            connections[role].execute(statement)
        except Rejected as rejected:
            error, message = rejected.args

        if error != expected or (words or "") not in message:
            print(f"{line}\n    got {error}: {message}")
            failures += 1
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]) if len(sys.argv) == 4 else __doc__)
