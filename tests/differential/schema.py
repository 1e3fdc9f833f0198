"""Random tables, and changes of their columns."""

from dataclasses import dataclass

from tests.differential.nested import COLLECTIONS, distinct_values, element_pool, kind_of, nested_type
from tests.differential.values import KEY_TYPES, TYPES


@dataclass(eq=False)
class Column:
    name: str
    # The name of a scalar type, or a Nested.
    type: object
    # The few values that a key column takes, so that statements often meet in a row.
    pool: list
    descending: bool = False
    is_multi_cell: bool = False
    # The values that a value column often takes, so that filters match.
    frequent: list = ()

    @property
    def has_parts(self):
        """Cassandra rejects most operations on the parts of a descending column."""
        return not isinstance(self.type, str) and not self.descending

    @property
    def declared_type(self):
        return self.type.unfrozen() if self.is_multi_cell else str(self.type)


def names(columns):
    return ", ".join(column.name for column in columns)


class Table:
    """The table `t` of one seed."""

    def __init__(self, rng):
        self.rng, self.names_used = rng, 0
        self.user_types, self.types_created = [], 0
        self.nested_share, self.may_have_lists = rng.choice([0, 0.3, 0.7, 0.7, 1]), rng.random() < 0.5
        parts, depth = rng.choice([1, 1, 1, 2, 3]), rng.choice([0, 1, 1, 2, 2, 3, 4])
        # A wide table has partitions that a replica returns in several steps.
        self.is_wide = depth > 0 and rng.random() < 0.1
        self.partition_key = [self.key_column("k", 2 if parts > 1 or self.is_wide else 5) for _ in range(parts)]
        self.clustering = [
            self.key_column("c", round((3000 if self.is_wide else 8 * depth**2) ** (1 / depth))) for _ in range(depth)
        ]
        self.statics = [self.value_column("s") for _ in range(rng.choice([0, 0, 1, 2]) if depth else 0)]
        self.regulars = [self.value_column("v") for _ in range(rng.choice([0, 1, 1, 2, 3, 3, 4, 6]))]
        self.has_default_ttl = rng.random() < 0.1
        if parts == 1:
            key = self.partition_key[0]
            key.pool = [value for value in key.pool if value.data] or key.pool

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
        if self.rng.random() < self.nested_share / 3:
            kind = nested_type(self.rng, self.user_types, is_key=True, is_sorted=prefix == "c")
        return Column(
            self.new_name(prefix),
            kind,
            distinct_values(self.rng, kind, size),
            prefix == "c" and self.rng.random() < 0.4,
        )

    def value_column(self, prefix):
        kind = self.rng.choice(["int", "text"] * 2 + TYPES)
        if self.rng.random() < self.nested_share:
            kind = nested_type(self.rng, self.user_types, is_key=False)
        is_multi_cell = (
            kind_of(kind) in (*COLLECTIONS, "user")
            and self.rng.random() < 0.8
            and (kind.kind != "list" or self.may_have_lists)
        )
        return Column(
            self.new_name(prefix), kind, [], is_multi_cell=is_multi_cell, frequent=distinct_values(self.rng, kind, 3)
        )

    def definition(self, column):
        return f"{column.name} {column.declared_type}{' STATIC' * (column in self.statics)}"

    def create_types(self):
        """Returns the statements that create the types which are new since the last call."""
        new, self.types_created = self.user_types[self.types_created :], len(self.user_types)
        return [
            f"CREATE TYPE {user.name} ({', '.join(f'{name} {part}' for name, part in zip(user.fields, user.parts))})"
            for user in new
        ]

    def create(self):
        columns = [self.definition(column) for column in self.rng.sample(self.columns, len(self.columns))]
        key = ", ".join([f"({names(self.partition_key)})", *(column.name for column in self.clustering)])
        strategy = self.rng.choice(["Leveled", "SizeTiered"])
        options = [
            f"default_time_to_live = {200_000_000 * self.has_default_ttl}",
            f"compaction = {{'class': '{strategy}CompactionStrategy'}}",
        ]
        if self.clustering:
            order = ", ".join(f"{column.name} {'DESC' if column.descending else 'ASC'}" for column in self.clustering)
            options.insert(0, f"CLUSTERING ORDER BY ({order})")
        return f"CREATE TABLE t ({', '.join(columns)}, PRIMARY KEY ({key})) WITH {' AND '.join(options)}"

    def alter_type(self, column):
        user, name = column.type, self.new_name("f")
        if self.rng.random() < 0.3:
            change, user.fields[0] = f"RENAME {user.fields[0]} TO {name}", name
        else:
            kind = self.rng.choice(TYPES)
            user.fields.append(name), user.parts.append(kind), user.pools.append(element_pool(self.rng, kind))
            change = f"ADD {name} {kind}"
        column.frequent = distinct_values(self.rng, user, 3)
        return f"ALTER TYPE {user.name} {change}"

    def alter(self):
        """Changes the columns, and returns the statement that does the same."""
        action = self.rng.choice(["add", "add", "drop", "drop", "rename"])
        group = self.statics if self.clustering and self.rng.random() < 0.3 else self.regulars
        if action == "rename":
            column = self.rng.choice(self.primary_key)
            old, column.name = column.name, self.new_name("r")
            return f"ALTER TABLE t RENAME {old} TO {column.name}"
        if action == "drop" and group:
            column = self.rng.choice(group)
            if kind_of(column.type) == "user":
                return self.alter_type(column)
            group.remove(column)
            return f"ALTER TABLE t DROP {column.name}"
        group.append(self.value_column("s" if group is self.statics else "v"))
        return f"ALTER TABLE t ADD {self.definition(group[-1])}"
