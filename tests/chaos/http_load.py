"""Clients of the HTTP port that run beside the checker: shopping carts, a register and a watch."""

import itertools
import json
import threading
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from random import Random
from urllib.parse import quote

from tests.chaos.session import RESPONSE_TIMEOUT, Temporary, TextConnection
from tests.support.cluster import Failed, wait_until

CARTS, REGISTER = "/v1/dunlin/http_carts", "/v1/dunlin/http_register/r"
CART_CLIENTS, REGISTER_CLIENTS = 3, 2
# All clients fill one cart, and then the next. Failed writes thus cannot reach the limit of 100 siblings.
CART_ITEMS = 50
PAUSE_SECONDS_MAX = 0.2
# The watch resumes on a random node after this many pages.
WATCH_PAGES = 20


def items_of(row):
    return {item for value in row["values"] for item in json.loads(value)}


def raise_problem(problem):
    if problem["code"] not in TextConnection.TEMPORARY:
        raise Failed(f"HTTP: no fault explains {problem}")
    raise Temporary(problem["detail"], problem["applied"] == "maybe")


def events(response):
    """Yields the fields of each complete server-sent event."""
    fields = {}
    for line in response:
        if line != b"\n":
            name, _, value = line.decode().partition(":")
            fields[name] = value.strip()
        elif fields:
            yield fields
            fields = {}


class HttpLoad:
    def __init__(self, cluster, seed):
        self.cluster, self.random = cluster, Random(seed)
        self.stopping, self.counts = threading.Event(), Counter()
        # Every write has a number of its own, which is also the item that it adds to a cart.
        self.numbers = itertools.count()
        # The numbers that some read returned, and those whose response said that they were not applied.
        self.seen, self.rejected = set(), set()
        # The acknowledged items of each cart, and the acknowledged write of each version of the register.
        self.carts, self.versions = defaultdict(set), {}
        self.watched, self.last_event = {}, {}

    @contextmanager
    def response(self, method, path, headers, body=None):
        """Sends a request to a random node. Raises Temporary, or Failed for an error that no fault explains."""
        node = self.random.choice(self.cluster.nodes)
        with closing(HTTPConnection(node.ip, 9040, timeout=RESPONSE_TIMEOUT)) as connection:
            connection.request(method, path, body, headers)
            with connection.getresponse() as response:
                if response.status not in (200, 204, 300, 404, 412):
                    raise_problem(json.load(response))
                yield response

    def get(self, path):
        with self.response("GET", path, {"Accept": "application/json"}) as response:
            self.counts[response.status] += 1
            return json.load(response)

    def put(self, number, path, value, headers):
        """Returns whether the write was applied."""
        try:
            with self.response("PUT", path, headers, json.dumps(value)) as response:
                self.counts[response.status] += 1
                if response.status == 204:
                    return True
        except Temporary as error:
            if error.maybe_applied:
                raise
        self.rejected.add(number)
        return False

    def check_cart(self, key, acknowledged, items):
        self.seen.update(items)
        if lost := acknowledged - items:
            raise Failed(f"HTTP: cart {key} lacks the acknowledged items {sorted(lost)}")

    def add_item(self):
        item = next(self.numbers)
        key = str(item // CART_ITEMS)
        acknowledged = self.carts[key].copy()
        row = self.get(f"{CARTS}/{key}")
        self.check_cart(key, acknowledged, items_of(row))

        # Another client may write meanwhile.
        self.pause()
        if self.put(item, f"{CARTS}/{key}", [*items_of(row), item], {"Dunlin-Context": row["context"]}):
            self.carts[key].add(item)

    def increment(self):
        """Writes the next version of the register, on the condition that it is unchanged."""
        acknowledged = max(self.versions.copy(), default=0)
        row = self.get(f"{REGISTER}?consistency=SERIAL")
        version, writer = json.loads(row["values"][0]) if row["values"] else (0, None)
        self.seen.add(writer)
        if len(row["values"]) > 1 or version < acknowledged or self.versions.get(version, writer) != writer:
            raise Failed(f"HTTP: read {row} after version {acknowledged} was acknowledged")

        self.pause()
        number = next(self.numbers)
        condition = {"If-Match": f'"{row["context"]}"'} if version else {"If-None-Match": "*"}
        if self.put(number, REGISTER, [version + 1, number], condition):
            if self.versions.setdefault(version + 1, number) != number:
                raise Failed(f"HTTP: two conditional writes replaced version {version}")

    def watch(self):
        """Follows the carts for a few pages. Returns true if it has caught up after the writers were told to stop."""
        pages = 0
        with self.response("GET", f"{CARTS}?watch", self.last_event) as response:
            for event in events(response):
                data = json.loads(event["data"])
                if event.get("event") == "problem":
                    raise_problem(data)
                if data["change"] == "reset":
                    self.watched.clear()
                elif data["change"] == "row":
                    self.watched[data["key"]] = items_of(data)

                if "id" in event:
                    self.last_event, pages = {"Last-Event-ID": event["id"]}, pages + 1
                if data["change"] == "caught_up" and self.stopping.is_set():
                    return True
                if pages == WATCH_PAGES:
                    break
        return False

    def pause(self):
        self.stopping.wait(self.random.uniform(0, PAUSE_SECONDS_MAX))

    def repeat(self, operation):
        while not self.stopping.is_set():
            with suppress(OSError, HTTPException):
                operation()
            self.pause()

    def check_listing(self):
        """Checks all carts in a listing of several pages, and returns true."""
        listed, page = {}, ""
        while page is not None:
            result = self.get(f"{CARTS}?limit=5{page}")
            listed.update({row["key"]: items_of(row) for row in result["rows"]})
            page = result["page"] and f"&page={quote(result['page'])}"
        for key, acknowledged in self.carts.items():
            self.check_cart(f"{key} of the listing", acknowledged, listed.get(key, set()))
        return True

    def check_end(self):
        wait_until("the carts are listed", self.check_listing)
        wait_until("the watch has caught up", self.watch)
        for key, acknowledged in self.carts.items():
            self.check_cart(f"{key} of the watch", acknowledged, self.watched.get(key, set()))
        if applied := self.seen & self.rejected:
            raise Failed(f"HTTP: the rejected writes {sorted(applied)} were read")

        totals = {
            "items kept": sum(map(len, self.carts.values())),
            "reads of siblings": self.counts[300],
            "conditions held": len(self.versions),
            "conditions failed": self.counts[412],
        }
        if not all(totals.values()):
            raise Failed(f"HTTP: a run without contention proves nothing: {totals}")
        print(f"HTTP: {', '.join(f'{count} {name}' for name, count in totals.items())}, no violation")


@contextmanager
def http_load(cluster, seed):
    """Runs the clients during a block that leaves the cluster healthy. Then raises Failed for any violation."""
    for table in ["http_carts", "http_register"]:
        cluster.nodes[0].execute(f"CREATE TABLE dunlin.{table} (key text PRIMARY KEY, value text)")
    load = HttpLoad(cluster, seed)
    operations = [load.add_item] * CART_CLIENTS + [load.increment] * REGISTER_CLIENTS + [load.watch]

    with ThreadPoolExecutor(len(operations)) as pool:
        clients = [pool.submit(load.repeat, operation) for operation in operations]
        try:
            yield
        finally:
            load.stopping.set()
    for client in clients:
        client.result()
    load.check_end()
