"""The expected rows of a table that has one writer, and the rows that a watch of it has delivered.

Rows are dictionaries as `SELECT JSON` returns them, by primary key (p, c). They are replaced, never modified.
"""

import json
import operator
import time

from tests.support.cluster import Failed

# A row with a TTL has the earliest time of its expiry in `expires`. A delayed write expires up to this many seconds
# later.
EXPIRY_DELAY_MAX = 60
BOUNDS = {"clear_from": operator.ge, "clear_after": operator.gt, "clear_to": operator.le, "clear_before": operator.lt}


def key_of(row):
    return row["p"], row["c"]


def is_live(row, at):
    return row["expires"] is None or at < row["expires"]


class Model:
    def __init__(self, rows=()):
        self.rows = dict(rows)
        # The changes of each write whose outcome is unknown. Its partitions are neither written nor checked meanwhile.
        self.unknown = []

    def apply(self, changes):
        """`changes` has the new row of each key, or None to delete it."""
        for key, row in changes.items():
            if row:
                self.rows[key] = row
            else:
                self.rows.pop(key, None)

    def unknown_partitions(self):
        return {p for changes in self.unknown for p, _ in changes}

    def differences(self, found, started, selects):
        """Compares the result of a read that began at time `started` with the rows that `selects` accepts."""
        now, unknown = time.time(), self.unknown_partitions()
        found = [row for row in found if row["p"] not in unknown]
        keys = set(map(key_of, found))
        if len(keys) < len(found):
            yield "a key is returned more than once"
        for row in found:
            if row != self.rows.get(key_of(row)):
                yield f"found {row}, expected {self.rows.get(key_of(row))}"
            elif not selects(row) or not is_live(row, started - EXPIRY_DELAY_MAX):
                yield f"found {row}, which does not match or has expired"
        for key, row in self.rows.items():
            if selects(row) and key not in keys and row["p"] not in unknown and is_live(row, now):
                yield f"missing {row}"

    def check(self, what, found, started, selects=lambda row: True):
        if differences := list(self.differences(found, started, selects)):
            raise Failed("\n  ".join([f"{what}: {len(differences)} differences", *differences[:10]]))

    def resolve(self, found, started):
        """Given all rows, applies each unknown write that they show in full. A partial one fails the next check."""
        for changes in self.unknown:
            applied = Model({key: row for key, row in changes.items() if row})
            if not any(
                applied.differences([row for row in found if key_of(row) in changes], started, lambda row: True)
            ):
                self.apply(changes)
        self.unknown = []


class Watcher:
    def __init__(self, session, table):
        self.session, self.table = session, table
        self.rows, self.token, self.resets = {}, None, 0

    def poll(self, wait_ms):
        """Applies one page of changes, and returns whether it has caught up."""
        since = f" AND SINCE '{self.token}'" if self.token else ""
        *changes, last = self.session.execute(f"WATCH JSON * FROM {self.table} USING WAIT {wait_ms}ms{since}")
        cleared = set()
        for change, *_, text, _token in changes:
            row = text and json.loads(text)
            if change == "reset":
                self.rows.clear()
                self.resets += bool(self.token)
            elif change == "row":
                self.rows[key_of(row)] = row
            elif change == "delete":
                self.rows.pop(key_of(row), None)
            else:
                within = {
                    (p, c) for p, c in self.rows if p == row["p"] and (row["c"] is None or BOUNDS[change](c, row["c"]))
                }
                if change in ("clear_from", "clear_after"):
                    cleared = within
                else:
                    for key in cleared & within:
                        del self.rows[key]
        self.token = last[-1]
        return last[0] == "caught_up"

    def current_rows(self):
        while not self.poll(0):
            pass
        # Expiry is not a change.
        now = time.time()
        self.rows = {key: row for key, row in self.rows.items() if is_live(row, now)}
        return list(self.rows.values())
