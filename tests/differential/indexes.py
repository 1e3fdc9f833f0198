"""Scripts that create and drop secondary indexes, and query through them."""

import re
from typing import NamedTuple

from tests.differential.generator import Generator
from tests.differential.nested import COLLECTIONS, contains, kind_of
from tests.differential.schema import Column, Table
from tests.differential.values import string

SPELLINGS = [
    string(text, text.encode()) for text in ("ea", "Ea", "éA", "Éa", "e\u0301a", "x" * 70 + "a", "x" * 70 + "A")
]


class Index(NamedTuple):
    name: str
    column: Column
    # "keys", "values", "entries" or "full"; empty for a column that is not a collection.
    target: str
    is_attached: bool


def is_empty_number(value):
    """A documented difference: Cassandra's indexes leave out the empty value of a type other than a string."""
    return value.literal.startswith("blob_as")


class IndexedTable(Table):
    def __init__(self, rng):
        super().__init__(rng)
        self.regulars.append(self.value_column("v"))
        for column in self.primary_key:
            column.pool = [value for value in column.pool if not is_empty_number(value)]

    def value_column(self, prefix):
        column = super().value_column(prefix)
        if column.type == "text":
            column.frequent = self.rng.sample(SPELLINGS, 4)
        return column


class IndexGenerator(Generator):
    def __init__(self, seed):
        super().__init__(seed)
        self.table, self.indexes = IndexedTable(self.rng), []
        self.has_siblings = self.has_siblings and not self.table.is_wide
        self.attached_share = self.rng.choice([0, 0.5, 1, 1])

    def value(self, column):
        value = super().value(column)
        return self.value(column) if is_empty_number(value) else value

    def can_index(self, column, is_attached):
        if self.table.partition_key == [column] or kind_of(column.type) == "user" and column.is_multi_cell:
            return False
        return not any(contains(column.type, kind) for kind in ["duration", "vector"] + ["blob"] * is_attached)

    def create_index(self):
        column, is_attached = (
            self.rng.choice(self.table.columns + self.table.regulars),
            self.chance(self.attached_share),
        )
        kind = kind_of(column.type)
        targets = ["keys", "values", "entries"] if kind == "map" else ["values"]
        target = self.rng.choice(targets) if column.is_multi_cell else "full" * (kind in COLLECTIONS)
        index = Index(self.table.new_name("i"), column, target, is_attached)
        if not self.can_index(column, is_attached) or any(other[1:] == index[1:] for other in self.indexes):
            return []
        self.indexes.append(index)
        cql = f"CREATE INDEX {index.name} ON t ({f'{target}({column.name})' if target else column.name})"
        return [{"cql": cql + " USING 'sai'" * is_attached + self.text_options(index)}]

    def text_options(self, index):
        column = index.column
        indexed_type = (
            column.type.parts[0 if index.target == "keys" else -1]
            if index.target in ("keys", "values")
            else column.type
        )
        # A documented difference: Cassandra ignores the options in a query that it answers from a legacy index.
        if indexed_type != "text" or column.pool or self.attached_share < 1 or self.chance(0.3):
            return ""
        options = self.some(["'case_sensitive': false", "'normalize': true", "'ascii': true"])
        return f" WITH OPTIONS = {{{', '.join(options)}}}"

    def drop_index(self):
        return {"cql": f"DROP INDEX {self.indexes.pop(self.rng.randrange(len(self.indexes))).name}"}

    def schema_changes(self):
        if self.chance(0.01 if self.indexes else 0.3):
            return self.create_index()
        if self.indexes and self.chance(0.003):
            return [self.drop_index()]
        # An indexed column can be neither dropped nor renamed.
        changes = super().schema_changes()
        return [self.drop_index() for _ in range(len(self.indexes) * bool(changes))] + changes

    def lookup(self, index):
        """Returns conditions that the index usually supports."""
        column = index.column
        if column.is_multi_cell:
            key, value = (self.term(self.rng.choice(column.type.pools[at])) for at in (0, -1))
            return [
                column.name
                + {"keys": f" CONTAINS KEY {key}", "values": f" CONTAINS {value}", "entries": f"[{key}] = {value}"}[
                    index.target
                ]
            ]
        if self.uses_like(column):
            return [self.like(column)]
        if self.has_new_operators and self.chance(0.15):
            return [self.relation([column], "BETWEEN")]
        if self.chance(0.65 if index.is_attached else 0.9):
            return [self.relation([column], "=")]
        return [self.relation([column], side + "=" * self.chance(0.5)) for side in self.some(["<", ">"])]

    def filters(self, relations, is_scan):
        free = [index for index in self.indexes if index.column.name not in " ".join(relations)]
        lookups = sum(map(self.lookup, self.some(free)[: self.rng.choice([1, 1, 2, 3])]), [])
        return lookups + (super().filters(relations + lookups, is_scan) if not lookups or self.chance(0.2) else [])

    def row_range(self):
        # A documented difference: Cassandra rejects some ranges of a tuple if a column has a storage-attached index.
        is_indexed = any(index.is_attached and index.column in self.table.clustering for index in self.indexes)
        return [
            relation for relation in super().row_range() if not (is_indexed and re.match(r"\([^)]*\) [<>]", relation))
        ]

    def select(self):
        text = super().select(scans=0.7, filters=0.9)
        return text.removesuffix(" ALLOW FILTERING") if self.chance(0.5) else text
