"""Random tables, and changes of their columns."""

from dataclasses import dataclass
from decimal import Decimal

from values import KEY_TYPES, TYPES, random_value


@dataclass(eq=False)
class Column:
    name: str
    type: str
    # The few values that a key column takes, so that statements often meet in a row.
    pool: list
    descending: bool = False


def names(columns):
    return ", ".join(column.name for column in columns)


class Table:
    """The table `t` of one seed."""

    def __init__(self, rng):
        self.rng, self.names_used = rng, 0
        parts, depth = rng.choice([1, 1, 1, 2, 3]), rng.choice([0, 1, 1, 2, 2, 3, 4])
        # A wide table has partitions that a replica returns in several steps.
        self.is_wide = depth > 0 and rng.random() < 0.1
        self.partition_key = [self.key_column("k", 2 if parts > 1 or self.is_wide else 5) for _ in range(parts)]
        self.clustering = [self.key_column("c", round((3000 if self.is_wide else 8 * depth**2) ** (1 / depth))) for _ in range(depth)]
        self.statics = [self.value_column("s") for _ in range(rng.choice([0, 0, 1, 2]) if depth else 0)]
        self.regulars = [self.value_column("v") for _ in range(rng.choice([0, 1, 1, 2, 3, 6]))]
        self.has_default_ttl = rng.random() < 0.1
        if parts == 1:
            key = self.partition_key[0]
            key.pool = [value for value in key.pool if value.data] or key.pool
            # A documented difference: Dunlin normalises a primary key that is a single number with a fraction.
            if depth == 0 and key.type in ("decimal", "float", "double"):
                key.type, key.pool = "bigint", [random_value(rng, "bigint") for _ in range(9)]

    @property
    def primary_key(self):
        return self.partition_key + self.clustering

    @property
    def value_columns(self):
        return self.statics + self.regulars

    @property
    def columns(self):
        return self.primary_key + self.value_columns

    def new_name(self, prefix):
        """Names are not reused: Cassandra hides old timestamps in a column that is dropped and added again."""
        self.names_used += 1
        name = f"{prefix}{self.rng.choice('axz')}{self.names_used}"
        return f'"{name.upper()}"' if self.rng.random() < 0.1 else name

    def key_column(self, prefix, size):
        kind = self.rng.choice(["int", "text", "bigint"] * 3 + KEY_TYPES)
        values = [random_value(self.rng, kind) for _ in range(size * 3)]
        # One spelling of each decimal: which of two Cassandra returns depends on its flushes.
        distinct = {Decimal(value.literal) if kind == "decimal" and value.data else value.data: value for value in values}
        return Column(self.new_name(prefix), kind, list(distinct.values())[:size], self.rng.random() < 0.4)

    def value_column(self, prefix):
        return Column(self.new_name(prefix), self.rng.choice(["int", "text"] * 2 + TYPES), [])

    def definition(self, column):
        return f"{column.name} {column.type}{' STATIC' * (column in self.statics)}"

    def create(self):
        columns = [self.definition(column) for column in self.rng.sample(self.columns, len(self.columns))]
        key = ", ".join([f"({names(self.partition_key)})", *(column.name for column in self.clustering)])
        strategy = self.rng.choice(["Leveled", "SizeTiered"])
        options = [f"default_time_to_live = {200_000_000 * self.has_default_ttl}", f"compaction = {{'class': '{strategy}CompactionStrategy'}}"]
        if self.clustering:
            order = ", ".join(f"{column.name} {'DESC' if column.descending else 'ASC'}" for column in self.clustering)
            options.insert(0, f"CLUSTERING ORDER BY ({order})")
        return f"CREATE TABLE t ({', '.join(columns)}, PRIMARY KEY ({key})) WITH {' AND '.join(options)}"

    def alter(self):
        """Changes the columns, and returns the statement that does the same."""
        action = self.rng.choice(["add", "add", "drop", "drop", "rename"])
        group = self.statics if self.clustering and self.rng.random() < 0.3 else self.regulars
        if action == "rename":
            column = self.rng.choice(self.primary_key)
            old, column.name = column.name, self.new_name("r")
            return f"ALTER TABLE t RENAME {old} TO {column.name}"
        if action == "drop" and group:
            return f"ALTER TABLE t DROP {group.pop(self.rng.randrange(len(group))).name}"
        group.append(self.value_column("s" if group is self.statics else "v"))
        return f"ALTER TABLE t ADD {self.definition(group[-1])}"
