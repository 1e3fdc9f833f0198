"""Generates the script of a seed: one table, and writes, reads and maintenance on it. See README.md for the form of a
step."""

import json
import random
import re
import struct

from tests.differential.expressions import aggregate, selector
from tests.differential.nested import COLLECTIONS, NULL, collection, contains, kind_of, some_elements, value_of
from tests.differential.schema import Table, names
from tests.differential.values import integer, string
from tests.support.protocol import ROUNDED_TTL, TTL_UNIT, sized


class Generator:
    # Whether writes to a last_write_wins table have client timestamps.
    has_timestamps = True
    # Whether to use BETWEEN, NOT IN and LIKE, which Cassandra 5.0 rejects.
    has_new_operators = False

    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.table = Table(self.rng)
        # Without client timestamps and batches, a siblings table with one client must behave like Cassandra's.
        self.has_siblings = not self.table.is_wide and self.chance(0.15)
        # A long tick spreads range tombstones over several records.
        self.tick, self.clock = self.rng.choice([2, 2, 2**31]), 100
        # No time to live is used twice: a tie between equal ones is decided by each server's clock.
        self.ttls = iter(self.rng.sample(range(1, 10_000), 9_999))
        self.is_prepared, self.expires_soon, self.partition = False, False, {}

    @property
    def is_stamped(self):
        return self.has_timestamps and not self.has_siblings

    def chance(self, probability):
        return self.rng.random() < probability

    def some(self, items, least=1):
        return self.rng.sample(items, self.rng.randint(min(least, len(items)), len(items)))

    def step(self, build):
        """Builds a statement. Until this point, a bound value is written in the text as ‹hex›."""
        self.is_prepared = self.chance(0.4)
        text = build()
        step = {"cql": re.sub("‹.*?›", lambda _: ":named" if self.chance(0.05) else "?", text)}
        return {**step, "values": re.findall("‹(.*?)›", text)} if self.is_prepared else step

    def term(self, value, may_be_unset=False):
        if not self.is_prepared or self.chance(0.15):
            return value.literal
        if value is NULL:
            return "‹null›"
        return "‹unset›" if may_be_unset and not self.expires_soon and self.chance(0.1) else f"‹{value.data.hex()}›"

    def value(self, column):
        if column.pool or self.chance(0.6):
            return self.partition.get(column) or self.rng.choice(column.pool or column.frequent)
        return value_of(self.rng, column.type)

    def cell(self, column):
        if self.chance(0.002 if column.pool else 0.15):
            return "‹null›" if self.is_prepared else "null"
        if kind_of(column.type) in ("tuple", "user") and not column.pool and self.chance(0.2):
            return value_of(self.rng, column.type, self.term).literal
        value = self.value(column)
        if self.chance(0.03):
            return f"from_json({self.term(string(value.json, value.json.encode()))})"
        return f"({column.declared_type}) " * self.chance(0.02) + self.term(value, may_be_unset=not column.pool)

    def element(self, column):
        """Returns an element or a field of a column, and the values that it takes."""
        nested = column.type
        if nested.kind == "user":
            index = self.rng.randrange(len(nested.fields))
            return f"{column.name}.{nested.fields[index]}", nested.pools[index]
        key = (
            integer("int", self.rng.choice([0, 0, 0, 0, 1, 1, 2, -1]))
            if nested.kind == "list"
            else self.rng.choice(nested.pools[0])
        )
        return f"{column.name}[{self.term(NULL if self.chance(0.01) else key, self.chance(0.1))}]", nested.pools[-1]

    def names_elements(self, column):
        """Decides whether a write changes a part of a column. For a frozen one, that is invalid."""
        return kind_of(column.type) in (*COLLECTIONS, "user") and self.chance(0.8 if column.is_multi_cell else 0.02)

    def assignment(self, column):
        name, kind = column.name, kind_of(column.type)
        if not self.names_elements(column):
            return f"{name} = {self.cell(column)}"
        more = ", " + self.assignment(column) if self.chance(0.15) else ""
        if self.chance({"user": 1, "map": 0.4, "list": 0.15, "set": 0.01}[kind]):
            target, pool = self.element(column)
            return f"{target} = {self.term(NULL if self.chance(0.15) else self.rng.choice(pool), True)}{more}"
        sign = self.rng.choice("++-")
        value = (
            collection("set", some_elements(self.rng, column.type))
            if (kind, sign) == ("map", "-")
            else self.value(column)
        )
        operand = self.term(NULL if self.chance(0.02) else value, True)
        if sign == "+" and self.chance(0.35 if kind == "list" else 0.01):
            return f"{name} = {operand} + {name}{more}"
        return self.rng.choice([f"{name} = {name} {sign} {operand}", f"{name} {sign}= {operand}"]) + more

    def operand(self, columns, as_tuple):
        """Returns values for one column or a tuple of columns, as text and as bytes."""
        values = [self.value(column) for column in columns]
        if not as_tuple:
            return self.term(values[0]), values[0].data
        data = b"".join(sized(value.data) for value in values)
        return f"({', '.join(map(self.term, values))})", data

    def relation(self, columns, operator, as_tuple=False):
        left = f"({names(columns)})" if as_tuple else names(columns)
        is_one_marker = self.is_prepared and self.chance(0.4)
        if operator == "BETWEEN":
            return f"{left} BETWEEN " + " AND ".join(self.operand(columns, as_tuple)[0] for _ in range(2))
        if operator in ("IN", "NOT IN"):
            items = [self.operand(columns, as_tuple) for _ in range(self.rng.choice([0, 1, 1, *[2, 3, 4] * 4]))]
            # Cassandra takes an empty value in a bound list for null.
            is_one_marker = is_one_marker and all(data for _, data in items)
            text, data = (
                f"({', '.join(text for text, _ in items)})",
                struct.pack(">i", len(items)) + b"".join(sized(data) for _, data in items),
            )
        else:
            text, data = self.operand(columns, as_tuple)
        return f"{left} {operator} " + (f"‹{data.hex()}›" if is_one_marker else text)

    def equalities(self, columns, allows_in=True):
        relations = []
        while columns:
            as_tuple = columns[0] in self.table.clustering and self.chance(0.12)
            count = self.rng.randint(1, len(columns)) if as_tuple else 1
            relations.append(self.relation(columns[:count], "IN" if allows_in and self.chance(0.18) else "=", as_tuple))
            columns = columns[count:]
        return relations

    def row_range(self):
        """Returns equalities on a prefix of the clustering columns, and bounds on those that follow."""
        depth = self.rng.randint(0, len(self.table.clustering))
        relations, rest = self.equalities(self.table.clustering[:depth]), self.table.clustering[depth:]
        if rest and self.has_new_operators and self.chance(0.2):
            as_tuple = self.chance(0.3)
            columns = rest[: self.rng.randint(1, len(rest)) if as_tuple else 1]
            return [*relations, self.relation(columns, self.rng.choice(["BETWEEN", "BETWEEN", "NOT IN"]), as_tuple)]
        lengths = set()
        for operator in self.some(["<", ">"], 0) if rest else []:
            # Beside a multi-column bound, Cassandra misreads a single-column bound that is a tuple.
            as_tuple = self.chance(0.4) and kind_of(rest[0].type) != "tuple"
            columns = rest[: self.rng.randint(1, len(rest)) if as_tuple else 1]
            lengths.add(len(columns))
            relations.append(self.relation(columns, operator + "=" * self.chance(0.5), as_tuple))
        # Cassandra may get such a range wrong: see tests/findings/cassandra-in-duplicates.sh.
        return relations[:-1] if len(lengths) > 1 and " IN " in "".join(relations) else relations

    def like(self, column):
        """Returns a LIKE with a part of a value that the column often has, mostly a prefix."""
        text = self.value(column).data.decode() or "a"
        length = self.rng.randint(1, len(text))
        pattern = self.rng.choice([text[:length] + "%"] * 3 + ["%" + text[-length:], f"%{text[length - 1]}%", text])
        return f"{column.name} LIKE {self.term(string(pattern, pattern.encode()))}"

    def uses_like(self, column):
        return self.has_new_operators and column.type in ("text", "ascii") and self.chance(0.4)

    def filter(self, column):
        if self.uses_like(column):
            return self.like(column)
        kind = kind_of(column.type)
        if kind in COLLECTIONS and column.has_parts and self.chance(0.97 if column.is_multi_cell else 0.5):
            key, value = (self.term(self.rng.choice(column.type.pools[index])) for index in (0, -1))
            of_maps = [f" CONTAINS KEY {key}", f"[{key}] = {value}"] * (kind == "map" or self.chance(0.03))
            return column.name + self.rng.choice([f" CONTAINS {value}", *of_maps])
        return self.relation(
            [column],
            self.rng.choice(["=", "=", "IN", "<", "<=", ">", ">=", *["BETWEEN", "NOT IN"] * self.has_new_operators]),
        )

    def filters(self, relations, is_scan):
        """Returns conditions on any columns, mostly on those that `relations` do not restrict."""
        free = [column for column in self.table.columns if column.name not in " ".join(relations) or self.chance(0.05)]
        columns = self.rng.sample(free, min(len(free), self.rng.choice([1, 1, 1, 2, 3])))
        # In a named partition, Cassandra matches removed elements: see tests/findings/cassandra-static-contains.sh.
        if not is_scan or set(columns) & set(self.table.partition_key):
            columns = [column for column in columns if not (column.is_multi_cell and column in self.table.statics)]
        return [self.filter(column) for column in columns + columns[: self.chance(0.15)]]

    def where(self, relations):
        """Joins relations. A few clauses get one too few or too many, which usually makes them invalid."""
        if len(relations) > 1 and self.chance(0.02):
            relations.remove(self.rng.choice(relations))
        elif self.chance(0.02):
            relations.append(self.relation([self.rng.choice(self.table.columns)], self.rng.choice(["=", ">", "IN"])))
        # Beside a named key, Cassandra lets two bounds wrap around (tests/findings/cassandra-token-wrap.sh).
        bounds = [relation for relation in relations if relation.startswith("token(")]
        if len(bounds) == 2 and any(relation.startswith(self.table.partition_key[0].name) for relation in relations):
            relations.remove(bounds[0])
        if self.chance(0.1):
            self.rng.shuffle(relations)
        return " WHERE " + " AND ".join(relations) if relations else ""

    def timestamp_options(self):
        """Sometimes returns a timestamp near the present one, which causes ties and writes that arrive late."""
        # A documented difference: Dunlin orders the elements of a list by their timestamps.
        if (
            not self.is_stamped
            or self.expires_soon
            or self.table.has_default_ttl
            or self.table.may_have_lists
            or self.chance(0.6)
        ):
            return []
        return [
            "TIMESTAMP "
            + self.term(integer("bigint", (self.clock + self.rng.randint(-40, 20)) // 16 * 16 * self.tick), True)
        ]

    def using(self, allows_ttl=True):
        options = self.timestamp_options()
        if allows_ttl and self.expires_soon:
            options.append("TTL 1")
        elif allows_ttl and self.chance(0.2):
            options.append("TTL " + self.term(integer("int", self.chance(0.9) * next(self.ttls, 0) * TTL_UNIT), True))
        return " USING " + " AND ".join(options) if options else ""

    def target(self, least):
        """Returns the key columns and the value columns of a write."""
        # No older cell may outlive an INSERT: see tests/findings/cassandra-expired-insert.sh.
        columns = (
            self.table.value_columns if self.expires_soon and least == 0 else self.some(self.table.value_columns, least)
        )
        only_statics = columns and all(column in self.table.statics for column in columns)
        return self.table.partition_key if only_statics and self.chance(0.85) else self.table.primary_key, columns

    def insert(self):
        columns = sum(self.target(0), [])
        self.rng.shuffle(columns)
        if self.chance(0.9):
            return f"INSERT INTO t ({names(columns)}) VALUES ({', '.join(map(self.cell, columns))}){self.using()}"
        fields = [
            f"{json.dumps(column.name)}: {self.value(column).json if column.pool or self.chance(0.9) else 'null'}"
            for column in columns
        ]
        text = "{" + ", ".join(fields) + "}"
        default = self.rng.choice(["", " DEFAULT NULL", " DEFAULT UNSET"])
        return f"INSERT INTO t JSON {self.term(string(text, text.encode()))}{default}{self.using()}"

    def write(self):
        choice, (key, columns) = self.rng.random(), self.target(1)
        if choice < 0.1:
            return (
                f"DELETE FROM t{self.using(False)}"
                f"{self.where(self.equalities(self.table.partition_key) + self.row_range())}"
            )
        if choice < (0.3 if any(column.is_multi_cell for column in columns) else 0.65) or not columns:
            return self.insert()
        # Cassandra repeats the change of a static list for every row that IN names.
        has_static_list = any(kind_of(column.type) == "list" and column in self.table.statics for column in columns)
        where = self.where(self.equalities(key, allows_in=not has_static_list))
        if choice > 0.88:
            targets = [self.element(column)[0] if self.names_elements(column) else column.name for column in columns]
            return f"DELETE {', '.join(targets)} FROM t{self.using(False)}{where}"
        assignments = ", ".join(map(self.assignment, columns))
        return f"UPDATE t{self.using()} SET {assignments}{where}"

    def batch(self):
        if self.chance(0.6):
            self.partition = {column: self.value(column) for column in self.table.partition_key}
        count, logged = self.rng.randint(1, 5), self.chance(0.5)
        if self.table.is_wide and self.chance(0.7):
            step = {"batch": [self.step(self.insert) for _ in range(60)], "logged": logged}
        elif self.chance(0.5):
            step = {"batch": [self.step(self.write) for _ in range(count)], "logged": logged}
        else:
            step = self.step(
                lambda: (
                    f"BEGIN {'UNLOGGED ' * (not logged)}BATCH{self.using(False) * self.chance(0.3)} "
                    f"{'; '.join(self.write() for _ in range(count))}; APPLY BATCH"
                )
            )
        self.partition = {}
        return step

    def token_range(self):
        key = self.table.partition_key
        operators = ["="] if self.chance(0.1) else [side + "=" * self.chance(0.5) for side in self.some(["<", ">"], 0)]
        return [f"token({names(key)}) {operator} {self.token_bound(operator)}" for operator in operators]

    def token_bound(self, operator):
        values = [self.value(column) for column in self.table.partition_key]
        # An empty key has the minimum token, which Cassandra takes for the end of the ring if it is an upper bound.
        if self.chance(0.4) or not operator.startswith(">") and [value.data for value in values] == [b""]:
            return self.term(integer("bigint", self.rng.randrange(-(2**63), 2**63)))
        return f"token({', '.join(map(self.term, values))})"

    def order_by(self):
        reverse, clustering = self.chance(0.7), self.table.clustering
        columns = clustering[self.chance(0.1) : self.rng.randint(1, len(clustering))] or clustering
        return " ORDER BY " + ", ".join(
            f"{column.name} {'DESC' if column.descending ^ reverse ^ self.chance(0.02) else 'ASC'}"
            for column in columns
        )

    def group_by(self):
        table = self.table
        columns = table.primary_key[: len(table.partition_key) + self.rng.randint(0, len(table.clustering))]
        *before, last = columns[self.chance(0.15) :] or table.columns[-1:]
        is_rounded = last.type in ("timestamp", "date", "timeuuid") and last in table.clustering and self.chance(0.5)
        return " GROUP BY " + ", ".join(
            [*(column.name for column in before), f"floor({last.name}, 20y)" if is_rounded else last.name]
        )

    def select(self, scans=0.3, filters=0.35):
        """Returns a query. The arguments are the probabilities of a scan and of filters."""
        table, choice, is_scan = self.table, self.rng.random(), self.chance(scans)
        is_distinct, is_filtered = choice < 0.08, self.chance(filters)
        if is_distinct:
            items = "DISTINCT " + names(
                table.partition_key[self.chance(0.1) :] + self.some(table.statics, 0) or table.columns
            )
        elif choice < 0.28:
            items = ", ".join(aggregate(self.rng, table) for _ in range(self.rng.randint(1, 3)))
        elif choice < 0.55:
            items = "*"
        else:
            items = ", ".join(
                selector(self.rng, table, self.is_stamped, self.term) for _ in range(self.rng.randint(1, 4))
            )
            # Unless it reads the whole column, Cassandra can omit elements: see
            # tests/findings/cassandra-two-selections.sh.
            items += "".join(
                f", {column.name}"
                for column in table.columns
                if column.is_multi_cell and items.count(column.name + "[") > 1
            )
        relations = self.token_range() if is_scan else self.equalities(table.partition_key)
        if not is_scan and self.chance(0.03):
            relations += self.token_range()
        if self.chance(0.3 if is_filtered else 0.03 if is_scan or is_distinct else 0.6):
            relations += self.row_range()
        if is_filtered:
            relations += self.filters(relations, is_scan)
        text = (
            f"SELECT {'JSON ' * (self.chance(0.08) and ROUNDED_TTL not in items)}{items} FROM t{self.where(relations)}"
        )
        if self.chance(0.5 if 0.08 <= choice < 0.28 else 0.05):
            text += self.group_by()
        if table.clustering and self.chance(0.02 if is_scan or is_distinct else 0.35):
            # Cassandra merges the partitions of SELECT JSON * in the wrong order.
            text = (text.replace("JSON *", "*") if " IN " in text else text) + self.order_by()
        for clause, probability in (("PER PARTITION LIMIT", 0.15), ("LIMIT", 0.3)):
            if self.chance(probability) and not self.filters_static_elements(text):
                text += (
                    f" {clause} "
                    f"{self.term(integer('int', self.rng.choice([1, 1, 2, 3, 7, 600]) * self.chance(0.99)), True)}"
                )
        return text + " ALLOW FILTERING" * self.chance(0.93 if is_filtered else 0.03)

    def filters_static_elements(self, select):
        """With such a filter, Cassandra loses rows if the result has a limit or pages."""
        return any(
            column.is_multi_cell and column.name in select.partition(" WHERE ")[2] for column in self.table.statics
        )

    def can_be_paged(self, select):
        """Cassandra cannot page groups with DISTINCT or without clustering columns."""
        pages_groups = self.table.clustering and "DISTINCT" not in select
        return ("GROUP BY" not in select or pages_groups) and not self.filters_static_elements(select)

    def stamped(self, step):
        """Adds the protocol's default timestamp. It is odd for writes that expire soon, so that they are in no tie."""
        self.clock += 1
        return step if not self.is_stamped else {**step, "timestamp": self.clock * self.tick + self.expires_soon}

    def expiry(self):
        self.expires_soon = True
        # A documented difference: when an UPDATE expires, Dunlin forgets the scale of a decimal clustering value.
        write = self.insert if any(contains(column.type, "decimal") for column in self.table.clustering) else self.write
        steps = [self.stamped(self.step(write)) for _ in range(15)]
        self.expires_soon = False
        return [*steps, {"sleep": 1.2}]

    def write_step(self):
        return self.stamped(self.batch() if not self.has_siblings and self.chance(0.15) else self.step(self.write))

    def read_step(self):
        page = self.rng.choice([None, 50, 5000] if self.table.is_wide else [None, None, 1, 2, 3, 7, 5000])
        step = self.step(self.select)
        return {**step, "page": page} if page and self.can_be_paged(step["cql"]) else step

    def definitions(self, step):
        return [*({"cql": cql} for cql in self.table.create_types()), step]

    def schema_changes(self):
        """Returns the schema statements before the next read or write; usually none."""
        return self.definitions({"cql": self.table.alter()}) if self.chance(0.002) else []

    def first_steps(self):
        """Returns the statements that create the table."""
        suffix = " AND conflicts = 'siblings'" if self.has_siblings else ""
        return self.definitions({"cql": self.table.create(), "dunlin_suffix": suffix})

    def script(self, length):
        """Returns at least `length` statements, and the maintenance steps among them."""
        steps = self.first_steps()
        for _ in range(length):
            if self.chance(0.008):
                steps.append({"nodetool": self.rng.choice(["flush", "flush", "compact"])})
            steps += self.schema_changes()
            if self.chance(0.0004):
                steps += self.expiry()
            steps.append(self.read_step() if self.chance(0.5) else self.write_step())
        return [*steps, {"cql": "SELECT * FROM t", "page": 100}]
