"""Random collection, tuple, user-defined and vector types, and their values."""

import json
import struct
from dataclasses import dataclass, field
from decimal import Decimal

from tests.differential.values import INTEGER_BITS, KEY_TYPES, TYPES, Value, random_value
from tests.support.protocol import sized

COLLECTIONS = ("list", "set", "map")
NULL = Value("null", None, "null")


@dataclass(eq=False)
class Nested:
    """A type that contains others. A scalar type is just its name."""

    kind: str
    parts: list
    # The few values that each part takes, so that statements often meet in an element.
    pools: list
    # The dimension of a vector, or the greatest number of elements in a generated collection.
    size: int
    name: str = ""
    fields: list = field(default_factory=list)

    def unfrozen(self):
        return self.name or f"{self.kind}<{', '.join(map(str, self.parts + [self.size] * (self.kind == 'vector')))}>"

    def __str__(self):
        return self.unfrozen() if self.kind in ("tuple", "vector") else f"frozen<{self.unfrozen()}>"


def kind_of(value_type):
    return value_type.kind if isinstance(value_type, Nested) else value_type


def contains(value_type, kind):
    return kind_of(value_type) == kind or any(contains(part, kind) for part in getattr(value_type, "parts", []))


def distinct_values(rng, value_type, count):
    values = [value_of(rng, value_type) for _ in range(count * 3)]
    # One spelling of each decimal: which of two Cassandra returns depends on its flushes.
    distinct = {
        Decimal(value.literal) if value_type == "decimal" and value.data else value.data: value for value in values
    }
    return list(distinct.values())[:count]


def element_pool(rng, value_type):
    # Within a collection, Cassandra takes the empty value of a number for null in some places and not in others.
    return [value for value in distinct_values(rng, value_type, 6) if not value.literal.startswith("blob_as")]


def nested_type(rng, user_types, is_key, depth=0, is_sorted=False):
    """Returns a random type, and appends the user-defined types in it to `user_types`."""
    kind = rng.choice([*COLLECTIONS * 3, "tuple", "user", "user", "vector"])
    count = {"map": 2, "tuple": rng.randint(1, 3), "user": rng.randint(1, 3)}.get(kind, 1)

    def part(index):
        is_ordered = is_key or kind in ("set", "map") and index == 0
        if depth < 2 and rng.random() < 0.2:
            return nested_type(rng, user_types, is_ordered, depth + 1, is_sorted or kind not in COLLECTIONS)
        return rng.choice(["int", "text"] * 5 + (KEY_TYPES if is_ordered else TYPES))

    parts = ["float"] if kind == "vector" else [part(index) for index in range(count)]
    nested = Nested(
        kind, parts, [element_pool(rng, part) for part in parts], rng.randint(1, 3) if kind == "vector" else 3
    )
    # Cassandra does not sort a bound set or map within a tuple, a user-defined type or a descending column.
    if is_sorted and kind in ("set", "map"):
        nested.pools[0].sort(key=lambda value: int(value.literal) if parts[0] in INTEGER_BITS else value.data)
        nested.size = 3 if parts[0] in (*INTEGER_BITS, "text", "ascii", "blob") else 1
    if kind == "user":
        nested.name, nested.fields = f"type{len(user_types)}", rng.sample(["fa", "fb", "fz", '"Fc"'], count)
        user_types.append(nested)
    return nested


def joined(brackets, items):
    return brackets[0] + ", ".join(items) + brackets[1]


def packed(values):
    return b"".join(struct.pack(">i", -1) if value is NULL else sized(value.data) for value in values)


def collection(kind, elements, values=()):
    """Returns a list, a set, or the map of `elements` to `values`."""
    count, entries = struct.pack(">i", len(elements)), list(zip(elements, values))
    if kind != "map":
        literal = joined("{}" if kind == "set" else "[]", (element.literal for element in elements))
        return Value(literal, count + packed(elements), joined("[]", (element.json for element in elements)))
    members = (
        f"{key.json if key.json[0] == chr(34) else json.dumps(key.json)}: {value.json}" for key, value in entries
    )
    literal = joined("{}", (f"{key.literal}: {value.literal}" for key, value in entries))
    return Value(literal, count + packed(sum(entries, ())), joined("{}", members))


def some_elements(rng, nested):
    """Returns distinct elements or keys. They are unsorted, but equal sets have them in the same order."""
    pool = nested.pools[0]
    return [
        pool[index]
        for index in sorted(rng.sample(range(len(pool)), rng.randint(rng.random() < 0.7, min(nested.size, len(pool)))))
    ]


def value_of(rng, value_type, spell=lambda value: value.literal):
    """Returns a random value of any type. `spell` writes the fields of a tuple or user-defined type in its literal."""
    if not isinstance(value_type, Nested):
        return random_value(rng, value_type)
    kind, pools = value_type.kind, value_type.pools
    if kind == "vector":
        elements = rng.choices(pools[0], k=value_type.size)
        return collection("list", elements)._replace(data=b"".join(element.data for element in elements))
    if kind == "list":
        return collection(kind, rng.choices(pools[0], k=rng.randint(0, value_type.size)))
    if kind in COLLECTIONS:
        return collection(kind, some_elements(rng, value_type), rng.choices(pools[-1], k=value_type.size))
    values = [NULL if rng.random() < 0.15 else rng.choice(pool) for pool in pools]
    texts = [value.literal if value is NULL else spell(value) for value in values]
    if kind == "tuple":
        return Value(joined("()", texts), packed(values), joined("[]", (value.json for value in values)))
    members = (f"{json.dumps(name)}: {value.json}" for name, value in zip(value_type.fields, values))
    return Value(joined("{}", map(": ".join, zip(value_type.fields, texts))), packed(values), joined("{}", members))
