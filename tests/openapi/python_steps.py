"""Calls every operation with the client that openapi-python-client has generated. generated.py runs it."""

import importlib
import re
import sys
from io import BytesIO

from dunlin_http import Client, models
from dunlin_http.models import Columns, Consistency, Delete, KeyLists, ProblemCode, Put, Statement
from dunlin_http.types import UNSET, File

from tests.clients.runner import same
from tests.support.cluster import TIMEOUT

client = Client(sys.argv[1], timeout=TIMEOUT, raise_on_unexpected_status=True, httpx_args={"trust_env": False})
# The operations that have succeeded.
called = set()


def call(status, operation, *path, **arguments):
    """Calls the function of an operation, checks the status, and returns the response."""
    name = "list_" if operation == "list" else re.sub("[A-Z]", lambda upper: "_" + upper[0].lower(), operation)
    module = importlib.import_module(f"dunlin_http.api.default.{name}")
    response = module.sync_detailed(*path, client=client, **arguments)
    assert response.status_code == status, f"{operation}{path}: {response}"
    if status < 300:
        called.add(operation)
    return response


def read(operation, *path, **arguments):
    return call(200, operation, *path, **arguments).parsed


def write(operation, *path, **arguments):
    return call(204, operation, *path, **arguments).headers


def execute(statement, values=UNSET, **members):
    return read("execute", body=Statement(statement, values, **members))


def check_keys():
    key = ("dunlin", "kv", "python/a b")
    missing = call(404, "get", *key).parsed
    same(missing.values, [])
    call(404, "head", *key)

    write("put", *key, body="milk", ttl=600, consistency=Consistency.ONE)
    row = read("get", *key)
    same((row.key, row.values, row.deleted, 500 < row.ttl <= 600), ("python/a b", ["milk"], False, True))
    write("put", *key, body=File(BytesIO(b'"tea"')), dunlin_context=missing.context)
    row = call(300, "get", *key).parsed
    same(sorted(row.values), ['"tea"', "milk"])
    write("put", *key, body="both", dunlin_context=row.context)
    call(304, "get", *key, if_none_match=call(200, "get", *key).headers["ETag"])

    same(call(412, "put", *key, body="x", if_none_match="*").parsed.code, ProblemCode.CONDITION_FAILED)
    renewed = write("patch", *key, ttl=0, if_match=call(200, "head", *key).headers["ETag"])
    assert int(renewed["Dunlin-Fencing-Token"]) > 0
    same(read("get", *key).ttl, None)
    write("delete", *key, if_match=renewed["ETag"])
    same(call(404, "patch", *key, ttl=60).parsed.code, ProblemCode.NOT_FOUND)

    same(call(400, "get", "dunlin", "absent", "k").parsed.code, ProblemCode.INVALID)
    call(400, "head", "dunlin", "absent", "k")


def check_counters():
    key = ("dunlin", "counts", "python")
    write("patch", *key, body=5)
    for _ in range(2):
        write("patch", *key, body={"value": -2}, idempotency_key="python")
    same(read("get", *key).values, [3])


def check_rows():
    execute("CREATE TABLE pages (site text, day int, name text, size bigint, tags set<text>, PRIMARY KEY (site, day))")
    table = ("dunlin", "pages")
    page = {"name": "home", "size": str(2**60 + 1), "tags": ["new"]}
    write("putCompound", *table, "a", 1, body=Columns.from_dict(page))
    write("patchCompound", *table, "a", 1, ttl=600)
    call(200, "headCompound", *table, "a", 1)
    same(read("getCompound", *table, "a", 1).values, [page])

    write("batch", *table, body=KeyLists(put=[Put(["a", day], page) for day in (2, 3, 4)], delete=[Delete(["a", 1])]))
    write("deleteCompound", *table, "a", 4)
    same([row.values for row in read("batch", *table, body=KeyLists(get=[["a", 1], ["a", 2]])).rows], [[], [page]])

    same([row.values for row in read("list", *table).rows], [[page], [page]])
    same([row.key for row in read("listPartition", *table, "a", start="3").rows], [["a", 3]])
    first = read("listPartition", *table, "a", limit=1, reverse=True, keys_only=True)
    rest = read("listPartition", *table, "a", reverse=True, keys_only=True, page=first.page)
    same([row.to_dict() for row in first.rows + rest.rows], [{"key": ["a", 3]}, {"key": ["a", 2]}])
    same(rest.page, None)


def check_statements():
    execute("CREATE TABLE scores (game text, level int, player text, points int, PRIMARY KEY ((game, level), player))")
    insert = "INSERT INTO scores (game, level, player, points) VALUES ('go', 1, ?, ?) IF NOT EXISTS"
    same([execute(insert, [player, 7]).applied for player in ("ann", "it's", "ann")], [True, True, False])
    same([row.values for row in read("listCompound", "dunlin", "scores", "go", 1, prefix="it").rows], [[7]])

    select = "SELECT player FROM scores WHERE game = :game AND level = :level"
    first = execute(select, {"game": "go", "level": 1}, limit=1)
    rest = execute(select, {"game": "go", "level": 1}, page=first.page)
    same([(column.name, column.type_) for column in first.columns], [("player", "text")])
    same([row["player"] for row in first.rows + rest.rows], ["ann", "it's"])

    # The generated functions read a whole response, so they watch with a statement.
    watch = "WATCH points FROM scores USING SINCE NOW"
    start = execute(watch)
    execute(insert, ["bob", 9])
    assert ("row", 9) in [(row["[change]"], row["points"]) for row in execute(watch, page=start.page).rows]

    problem = call(400, "execute", body=Statement("SELEC 1")).parsed
    same((problem.code, problem.line, problem.column), (ProblemCode.SYNTAX, 1, 1))
    problem = call(409, "execute", body=Statement("CREATE TABLE scores (k int PRIMARY KEY)")).parsed
    same(problem.code, ProblemCode.ALREADY_EXISTS)


def check_blobs():
    key, data = "python", bytes(range(256))
    before = call(404, "getBlob", key).headers["Dunlin-Context"]
    write("putBlob", key, body=File(BytesIO(data)))
    write("renewBlob", key, ttl=600)
    same(call(200, "headBlob", key).headers["Content-Length"], "256")
    same(read("getBlob", key).payload.read(), data)
    same(call(206, "getBlob", key, range_="bytes=250-").parsed.payload.read(), data[250:])
    same(call(416, "getBlob", key, range_="bytes=256-").parsed.status, 416)

    write("putBlob", key, body="0xcafe", dunlin_context=before)
    problem = call(409, "getBlob", key).parsed
    same((problem.code, problem.siblings), (ProblemCode.HAS_SIBLINGS, 2))
    values = call(300, "getBlob", key, accept="application/json").parsed.values
    same(read("getBlob", key, sibling=values.index("0xcafe")).payload.read(), b"\xca\xfe")
    write("deleteBlob", key)
    same(call(404, "getBlob", key).parsed.code, ProblemCode.NOT_FOUND)


def check_documents():
    key = "python"
    write("putDocument", key, body={"city": "Oslo", "cart": {"milk": 1, "tea": 1}})
    write("patchDocument", key, body={"cart": {"tea": None}})
    write("putMember", key, "a/b", body=[1, "two"])
    write("patchMember", key, "cart", body={"eggs": {"count": 6}})
    write("putNestedMember", key, "cart", "milk", body="two litres")
    write("patchNestedMember", key, "cart", "eggs", body={"size": "L"})
    cart = {"milk": "two litres", "eggs": {"count": 6, "size": "L"}}
    same(read("getDocument", key), {"city": "Oslo", "a/b": [1, "two"], "cart": cart})

    for kind, path, value in [
        ("NestedMember", ["cart", "milk"], "two litres"),
        ("Member", ["a/b"], [1, "two"]),
        ("Document", [], {"city": "Oslo", "cart": {"eggs": cart["eggs"]}}),
    ]:
        same(read(f"get{kind}", key, *path), value)
        call(200, f"head{kind}", key, *path)
        write(f"delete{kind}", key, *path)
        same(call(404, f"get{kind}", key, *path).parsed.code, ProblemCode.NOT_FOUND)

    for city in ("Oslo", "Bergen"):
        write("putDocument", "conflict", body={"city": city}, dunlin_context="")
    same(sorted(value["city"] for value in call(300, "getDocument", "conflict").parsed.values), ["Bergen", "Oslo"])


def main():
    same(read("health"), "ok\n")
    call(200, "headHealth")
    for check in (check_keys, check_counters, check_rows, check_statements, check_blobs, check_documents):
        check()

    description = read("describe")
    items = (item for path in description["paths"].values() for item in path.values() if isinstance(item, dict))
    same({item["operationId"] for item in items} - called, set())
    schemas = description["components"]["schemas"]
    objects = {name for name, schema in schemas.items() if "properties" in schema or "allOf" in schema}
    same(objects - set(models.__all__), set())
    print(f"the Python client called {len(called)} operations")


if __name__ == "__main__":
    main()
