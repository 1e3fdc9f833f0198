"""Generates scripts with conditional statements, and scripts for tables of counters."""

from tests.differential.generator import Generator
from tests.differential.nested import COLLECTIONS, NULL, kind_of
from tests.differential.schema import Column, Table
from tests.differential.values import NUMBERS, integer


class ConditionGenerator(Generator):
    """Mixes conditional statements and batches with plain writes and reads."""

    # The servers choose the write times, so these differ.
    has_timestamps = False

    def __init__(self, seed):
        super().__init__(seed)
        self.has_siblings = self.chance(0.3)
        self.table.is_wide = False
        # With few rows, conditions often hold.
        for column in self.table.primary_key:
            del column.pool[2 + (len(self.table.primary_key) < 3) :]
        self.is_conditional = False

    def comparison(self, values, is_ordered=True):
        def operand(null_share):
            return self.term(NULL if self.chance(null_share) else self.rng.choice(values), self.chance(0.1))

        operator = self.rng.choice(["=", "=", "!=", "!=", "!=", "IN", *["<", "<=", ">", ">="] * is_ordered])
        if operator == "IN":
            return f"IN ({', '.join(operand(0.2) for _ in range(self.rng.choice([0, 1, 2, 3, 3, 4])))})"
        return f"{operator} {operand(0.3 if operator in ('=', '!=') else 0.02)}"

    def condition(self, column):
        kind = kind_of(column.type)
        if kind in COLLECTIONS and self.chance(0.3):
            is_key = self.chance(0.5 if kind == "map" else 0.03)
            return (
                f"{column.name} CONTAINS{' KEY' * is_key} "
                f"{self.term(self.rng.choice(column.type.pools[0 if is_key else -1]))}"
            )
        if self.chance({"list": 0.4, "map": 0.4, "user": 0.5, "set": 0.02}.get(kind, 0)):
            (target, values), parts = self.element(column), column.type.parts
            # Cassandra compares a map's value as if it were a key: see tests/findings/cassandra-map-condition.sh.
            is_ordered = kind != "map" or parts[0] == parts[1]
            if is_ordered or parts[0] in ("text", "ascii", "blob", "inet") and isinstance(parts[1], str):
                return f"{target} {self.comparison(values, is_ordered)}"
        if self.chance(0.05):
            return self.relation([column], "IN")
        return f"{column.name} {self.comparison(column.pool or column.frequent)}"

    def assignment(self, column):
        if self.is_conditional and column.type in (*NUMBERS, "text") and self.chance(0.2):
            return f"{column.name} = {column.name} + {self.term(self.value(column))}"
        return super().assignment(column)

    def equalities(self, columns, allows_in=True):
        return super().equalities(columns, allows_in and (not self.is_conditional or self.chance(0.05)))

    def write(self):
        text, table = super().write(), self.table
        if not self.is_conditional:
            return text
        if text.startswith("INSERT"):
            start, using, options = text.partition(" USING ")
            return f"{start} IF NOT EXISTS{using}{options}"
        if not table.value_columns or self.chance(0.2):
            return text + " IF EXISTS"
        columns = self.rng.choices(
            table.columns if self.chance(0.02) else table.value_columns, k=self.rng.choice([1, 1, 1, 2, 3])
        )
        # Cassandra computes sums and list operations only in rows that have a condition.
        if (
            set(columns) <= set(table.statics)
            and (changed := [column for column in table.regulars if column.name in text])
            and (" + " in text or any(kind_of(column.type) == "list" for column in changed))
        ):
            columns.append(changed[0])
        return f"{text} IF {' AND '.join(map(self.condition, columns))}"

    def batch_member(self, index):
        self.is_conditional = index == 0 or self.table.may_have_lists or self.chance(0.3)
        return self.write()

    def conditional_batch(self):
        if self.chance(0.97):
            self.partition = {column: self.value(column) for column in self.table.partition_key}
        # A documented difference: in a siblings table, a batch is applied in the order of its statements.
        indexes = range(1 if self.has_siblings else self.rng.randint(1, 3))
        if self.chance(0.5):
            step = {
                "batch": [self.step(lambda: self.batch_member(index)) for index in indexes],
                "logged": self.chance(0.5),
            }
        else:
            step = self.step(lambda: f"BEGIN BATCH {'; '.join(map(self.batch_member, indexes))}; APPLY BATCH")
        self.partition = {}
        return step

    def write_step(self):
        self.is_conditional = self.chance(0.8)
        step = self.conditional_batch() if self.chance(0.2) else self.step(self.write)
        self.is_conditional = False
        return step


class CounterTable(Table):
    def value_column(self, prefix):
        return Column(
            self.new_name(prefix), "bigint", [], frequent=[integer("bigint", total) for total in (0, 1, 2, 7, -3)]
        )

    def definition(self, column):
        text = super().definition(column)
        return text if column.pool else text.replace(" bigint", " counter")


class CounterGenerator(Generator):
    """Changes and reads counters, and then deletes some. Cassandra cannot use a deleted counter again."""

    has_timestamps = False

    def __init__(self, seed):
        super().__init__(seed)
        self.has_siblings, self.table, self.deletes = False, CounterTable(self.rng), False
        self.table.regulars.append(self.table.value_column("v"))
        self.table.has_default_ttl = False

    def assignment(self, column):
        name, sign = column.name, self.rng.choice("++-")
        amount = self.term(NULL if self.chance(0.01) else self.rng.choice(column.frequent), True)
        valid, invalid = (
            [f"{name} = {name} {sign} {amount}", f"{name} {sign}= {amount}"],
            [f"{name} = {amount}", f"{name} = {amount} + {name}"],
        )
        return self.rng.choice(valid if self.chance(0.98) else invalid) + (
            ", " + self.assignment(column) if self.chance(0.1) else ""
        )

    def write(self):
        key, columns = self.target(1)
        using = self.rng.choice([" USING TTL 5", " USING TIMESTAMP 5"]) * self.chance(0.02)
        where = self.where(self.equalities(key)) + " IF EXISTS" * self.chance(0.01)
        if not columns or self.chance(0.01):
            return self.insert()
        if not self.deletes:
            return f"UPDATE t{using} SET {', '.join(map(self.assignment, columns))}{where}"
        if self.chance(0.7):
            return f"DELETE {columns[0].name} FROM t{using}{where}"
        return f"DELETE FROM t{using}{self.where(self.equalities(self.table.partition_key) + self.row_range())}"

    def write_step(self):
        if self.chance(0.8):
            return self.step(self.write)
        indexes, kind = range(self.rng.randint(1, 4)), self.rng.choice(["", *["COUNTER", "UNLOGGED"] * 5])
        if self.chance(0.5):
            return {"batch": [self.step(self.write) for _ in indexes], "logged": not kind, "counter": kind == "COUNTER"}
        return self.step(lambda: f"BEGIN {kind} BATCH {'; '.join(self.write() for _ in indexes)}; APPLY BATCH")

    def script(self, length):
        steps, self.deletes = super().script(length), True
        for _ in range(length // 50):
            steps += [self.write_step(), {"cql": "SELECT * FROM t"}]
        return steps
