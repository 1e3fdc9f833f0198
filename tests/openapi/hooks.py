"""Makes more of the requests that schemathesis generates reach a table."""

import os

import schemathesis
from hypothesis import strategies

# A generated context or token is never valid, and the others apply only in some combinations.
RARELY_ACCEPTED = {
    "headers": ["Dunlin-Context", "If-Match", "If-Range", "Last-Event-ID"],
    "query": ["page", "since", "watch", "serial_consistency", "prefix", "start", "sibling", "keyspace"],
}
# A generated text is never a statement. These have one marker each, for values of any type.
STATEMENTS = [
    "SELECT * FROM kv WHERE key = ?",
    "SELECT * FROM files WHERE p = 'b' LIMIT ?",
    "UPDATE users SET tags = ? WHERE id = 'a' IF age = null",
    "INSERT INTO users JSON ?",
    "UPDATE counts SET value = value + ? WHERE key = 'a'",
    "UPDATE docs SET document = document + ? WHERE key = 'a'",
    "DELETE document[?] FROM docs WHERE key = 'a'",
    "WATCH * FROM kv WHERE key = ?",
]
JSON = strategies.recursive(
    strategies.none()
    | strategies.booleans()
    | strategies.integers()
    | strategies.floats(allow_nan=False, allow_infinity=False)
    | strategies.text(),
    lambda inner: strategies.lists(inner) | strategies.dictionaries(strategies.text(), inner),
    max_leaves=5,
)


@schemathesis.hook("before_load_schema")
def remove_ignored_headers(context, description):
    """Removes `Accept` and `Content-Type`, which OpenAPI ignores as parameters, and only generated clients need."""
    parameters = description["components"]["parameters"]
    for path in description["paths"].values():
        for operation in path.values():
            if isinstance(operation, dict) and "parameters" in operation:
                operation["parameters"] = [
                    reference
                    for reference in operation["parameters"]
                    if parameters[reference["$ref"].rpartition("/")[2]]["name"] not in ("Accept", "Content-Type")
                ]


@schemathesis.hook("before_load_schema")
def remove_patches(context, description):
    """Removes the body of `PATCH` for the tables in which that is always a renewal."""
    if os.environ.get("TABLE") in ("kv", "files", "users"):
        for path in description["paths"].values():
            path.get("patch", {}).pop("requestBody", None)


@schemathesis.hook
def before_call(context, case, kwargs):
    """Asks for the row where the value would be JSON too, which no schema could tell from it."""
    if case.method == "GET" and case.path_parameters.get("table") == "users":
        case.headers.setdefault("Accept", "application/json")


@schemathesis.hook
def filter_case(context, case):
    """Skips a final slash without `limit`. That is valid too: a listing by another parameter, or an empty key."""
    return not case.path.endswith("/") or "limit" in (case.query or {})


@schemathesis.hook
def flatmap_case(context, case):
    """Simplifies about half of the valid requests."""

    def simplified(is_unchanged, statement, value):
        if case.meta.generation.mode.is_positive and not is_unchanged:
            for location, names in RARELY_ACCEPTED.items():
                for name in names:
                    getattr(case, location).pop(name, None)
            if case.path == "/v1/statement":
                case.body = {"statement": statement, "values": [value]}
        return case

    return strategies.builds(simplified, strategies.booleans(), strategies.sampled_from(STATEMENTS), JSON)
