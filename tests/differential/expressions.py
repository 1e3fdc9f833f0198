"""Random items of a SELECT clause: functions, casts, arithmetic, elements and aggregates, some of them with wrong
types."""

from tests.differential.nested import COLLECTIONS, Nested, value_of
from tests.differential.schema import names
from tests.differential.values import NUMBERS, TYPES, random_value
from tests.support.protocol import ROUNDED_TTL


def operand(rng, table, kinds):
    """Returns a column or a constant with one of these types, and its type."""
    columns = [column for column in table.columns if column.type in kinds]
    if columns and rng.random() < 0.7:
        column = rng.choice(columns)
        return column.name, column.type
    kind = rng.choice(kinds)
    return f"({kind}) {random_value(rng, kind).literal}", kind


def arithmetic(rng, table):
    # Cassandra takes a bigint through a double on its way to a decimal, and loses digits.
    kinds = rng.choice(
        [
            [kind for kind in NUMBERS if kind != "bigint"],
            [kind for kind in NUMBERS if kind not in ("varint", "decimal")],
        ]
    )
    text = operand(rng, table, kinds)[0]
    for _ in range(rng.choice([1, 1, 2])):
        other = rng.choice([operand(rng, table, kinds)[0], rng.choice(["0", "2", "-7", "0.5", "1000"])])
        text = f"{text} {rng.choice('+-*/%')} {other}"
    return rng.choice([text, text, f"-({text})", f"abs({text})", f"({text}) * 3"])


def cast(table, value, kind, target):
    # Cassandra has no casts between numbers and times, but its overload resolution finds some by accident.
    mixes_kinds = {kind, target} & {"timestamp", "date"} and {kind, target} & set(NUMBERS)
    # It does not recognise that a descending column already has the type.
    is_descending = any(column.name == value and column.descending for column in table.clustering)
    return value if mixes_kinds or kind == target and is_descending else f"CAST({value} AS {target})"


def function(rng, table):
    def of(*kinds):
        return operand(rng, table, kinds)[0]

    def spelled(*choices):
        return rng.choice(choices).replace("_", rng.choice(["_", ""]))

    value, kind = operand(rng, table, TYPES)
    duration = random_value(rng, "duration").literal
    # Cassandra takes a cast to varint through 64 bits.
    target = rng.choice(
        ["text"] * 5 + [to for to in TYPES if to != "varint" or kind not in ("float", "double", "decimal")]
    )
    return rng.choice(
        [
            lambda: cast(table, value, kind, target),
            lambda: cast(table, *operand(rng, table, NUMBERS), rng.choice([to for to in NUMBERS if to != "varint"])),
            lambda: f"{spelled('to_json')}({value})",
            lambda: f"{spelled(kind + '_as_blob')}({value})",
            lambda: f"blob_as_{kind}({kind}_as_blob({value}))",
            lambda: (
                f"{spelled('to_date', 'to_timestamp', 'to_unix_timestamp')}"
                f"({of('timeuuid', 'timestamp', 'date', 'text')})"
            ),
            lambda: f"{spelled('min_timeuuid', 'max_timeuuid')}({of('timestamp')})",
            lambda: f"{of('timestamp', 'date')} {rng.choice('+-')} {duration}",
            lambda: (
                f"floor({of('timestamp', 'timeuuid', 'date', 'time')}, {rng.choice(['1h', '7m', '2d', '1mo', '1y'])})"
            ),
            lambda: f"{of('text', 'ascii')} + {of('text', 'ascii')}",
            lambda: f"round({rng.choice([of('int', 'varint', 'decimal'), rng.randint(-20, 20) / 4])})",
            lambda: (
                f"{rng.choice(['exp', 'log', 'log10'])}("
                f"({rng.choice(['int', 'float', 'decimal', 'varint'])}) {rng.randint(2, 9)})"
            ),
            lambda: f"{rng.choice(['mask_null', 'mask_default', 'mask_hash'])}({value})",
            lambda: (
                f"{rng.choice(['mask_inner', 'mask_outer'])}({of('text', 'ascii')}, {rng.randint(-1, 2)}, "
                f"{rng.randint(0, 2)})"
            ),
        ]
    )()


def literal(value):
    return value.literal


def part_of(rng, text, nested, spell):
    """Returns a field, an element or a slice of a value, and its type."""
    if nested.kind == "user":
        index = rng.randrange(len(nested.fields))
        return f"{text}.{nested.fields[index]}", nested.parts[index]
    if nested.kind not in ("set", "map"):
        return text, nested
    first, last = (spell(rng.choice(nested.pools[0])) for _ in range(2))
    if rng.random() < 0.5:
        return f"{text}[{first}]", nested.parts[-1]
    return f"{text}[{rng.choice([f'{first} .. {last}', f'{first} ..', f'.. {last}'])}]", nested


def nested_selector(rng, column, has_timestamps, spell):
    text, nested, choice = column.name, column.type, rng.random()
    if choice < 0.25 and not column.pool:
        # With a bind marker for the element, Cassandra reports an internal error.
        text = rng.choice([text, part_of(rng, text, nested, literal)[0]])
        return rng.choice(
            [f"ttl({text}) AS {ROUNDED_TTL}", *[f"writetime({text})", f"maxwritetime({text})"] * has_timestamps]
        )
    for depth in range(rng.choice([0, 1, 1, 1, 2, 3])):
        if isinstance(nested, Nested):
            # The servers name a marker differently if it selects from the result of another selection.
            text, nested = part_of(rng, text, nested, literal if depth else spell)
    if choice < 0.7 or not isinstance(nested, Nested):
        return text
    if nested.kind == "vector":
        return (
            f"similarity_{rng.choice(['cosine', 'euclidean', 'dot_product'])}({text}, {spell(value_of(rng, nested))})"
        )
    functions = ["to_json"]
    if nested.kind in COLLECTIONS:
        functions += (
            ["map_keys", "map_values", "collection_count"]
            if nested.kind == "map"
            else ["collection_" + name for name in aggregates_of(nested.parts[0])]
        )
    return f"{rng.choice(functions)}({text})"


def aggregates_of(kind):
    # A documented difference: Cassandra rounds the mean of decimals after each value.
    return ["count", "min", "max"] + (["sum"] if kind == "decimal" else ["sum", "avg"] * 2 if kind in NUMBERS else [])


def aggregate(rng, table):
    column = rng.choice(table.columns)
    call = f"{'sum' if rng.random() < 0.02 else rng.choice(aggregates_of(column.type))}({column.name})"
    return rng.choice([*[call] * 6, f"to_json({call})", "count(*)", "count(1)", "count(*) + 1", column.name])


def selector(rng, table, has_timestamps, spell):
    """Returns an item without aggregates. `spell` writes a value as a literal or a bind marker."""
    choice, nested = rng.random(), [column for column in table.columns if column.has_parts]
    if nested and rng.random() < 0.55:
        text = nested_selector(rng, rng.choice(nested), has_timestamps, spell)
        # In a heading, Cassandra lists the fields of a literal in the order of their hashes.
        return text + " AS part" * ("{" in text and ROUNDED_TTL not in text)
    if choice < 0.45:
        return rng.choice(table.columns).name
    if choice < 0.5:
        return f"token({names(table.partition_key)})"
    if choice < 0.7:
        name = rng.choice(table.value_columns or table.columns).name
        times = [f"writetime({name})", f"maxwritetime({name})"] if has_timestamps else []
        return rng.choice([f"ttl({name}) AS {ROUNDED_TTL}", *times])
    return (arithmetic if choice < 0.8 else function)(rng, table) + rng.choice(["", "", ' AS "Alias"'])
