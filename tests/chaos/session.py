"""A client for either protocol that never retries, so that its caller knows the outcome of every attempt."""

import re
import socket
import struct
import time

from tests.support import protocol
from tests.support.cluster import Failed

PAGE_ROWS = 100
RESPONSE_TIMEOUT = 30
# A session changes its node after this many statements.
STATEMENTS_MAX = 50
# A schema change that cannot be saved fails with INTERNAL (docs/reference/errors.md). These are the causes that a full
# disk or a failed fsync explains.
NOT_SAVED = re.compile(
    "(cannot write the schema|failed to create tables).*(No space left on device|the disk is full|Input/output error)"
)


class Temporary(OSError):
    """An error that a fault can explain."""

    def __init__(self, message, maybe_applied):
        super().__init__(message)
        self.maybe_applied = maybe_applied


class TextConnection:
    TEMPORARY = {
        "UNAVAILABLE",
        "OVERLOADED",
        "NOT_READY",
        "DISK_FULL",
        "STALE",
        "READ_TIMEOUT",
        "READ_FAILURE",
        "WRITE_TIMEOUT",
        "WRITE_FAILURE",
    }

    def __init__(self, ip):
        self.socket = socket.create_connection((ip, 9041), RESPONSE_TIMEOUT)
        self.input = self.socket.makefile()
        # The fields of the last successful reply.
        self.fields = {}
        self.page(f"PAGING {PAGE_ROWS}", None)

    def page(self, cql, state):
        """Returns the rows of one page, and the state from which the next one continues."""
        if state:
            cql += f" {'AND' if ' USING ' in cql else 'USING'} PAGE '{state}'"
        self.socket.sendall(f"{cql};\n".encode())
        rows = []
        while (line := self.input.readline()).endswith("\n"):
            tag, *fields = line[:-1].split("\t")
            if tag == "ROW":
                rows.append([None if cell == r"\N" else cell for cell in fields])
            elif tag == "ERROR":
                is_temporary = fields[0] in self.TEMPORARY or (fields[0] == "INTERNAL" and NOT_SAVED.search(line))
                raise Temporary(line, "applied=no" not in fields) if is_temporary else Failed(f"{cql}: {line}")
            elif tag in ("OK", "END"):
                self.fields = dict(field.split("=", 1) for field in fields)
                return rows, self.fields.get("page")
        raise ConnectionError("the server closed the connection")


class NativeConnection(protocol.Connection):
    # Unavailable, Overloaded and IsBootstrapping; the timeouts and failures.
    NOT_APPLIED, MAYBE_APPLIED = {"0x1000", "0x1001", "0x1002"}, {"0x1100", "0x1200", "ReadFailure", "0x1500"}

    def request(self, opcode, body):
        self.socket.settimeout(RESPONSE_TIMEOUT)
        try:
            return super().request(opcode, body)
        except protocol.Rejected as error:
            if error.args[0] in self.NOT_APPLIED | self.MAYBE_APPLIED:
                raise Temporary(str(error), error.args[0] in self.MAYBE_APPLIED) from None
            if error.args[0] == "Server" and NOT_SAVED.search(error.args[1]):
                raise Temporary(str(error), maybe_applied=True) from None
            raise Failed(f"{body}: {error}") from None

    def page(self, cql, state):
        options = struct.pack(">Bi", 0x0C if state else 0x04, PAGE_ROWS) + (protocol.sized(state) if state else b"")
        reader = self.request(protocol.QUERY, protocol.sized(cql.encode()) + protocol.QUORUM + options)
        if reader.int() != protocol.ROWS:
            return [], None
        flags, count = reader.int(), reader.int()
        state = reader.bytes() if flags & 2 else None
        columns = reader.columns(flags, count)
        return [[as_text(kind, reader.bytes()) for _, kind in columns] for _ in range(reader.int())], state


def as_text(kind, cell):
    """Formats text, a boolean or an integer as the text protocol does."""
    if cell is None:
        return None
    if kind == "boolean":
        return "true" if cell[0] else "false"
    return cell.decode() if kind == "text" else str(int.from_bytes(cell, "big", signed=True))


PROTOCOLS = {"text": TextConnection, "native": NativeConnection}


class Session:
    """Executes statements at QUORUM on random nodes."""

    def __init__(self, cluster, protocol_name, random):
        self.cluster, self.connect, self.random = cluster, PROTOCOLS[protocol_name], random
        self.connection, self.node, self.statements, self.failed_at = None, None, 0, 0

    def execute(self, cql):
        """Returns the rows of all pages, or of one poll. Raises Temporary, or Failed for any other error."""
        self.statements += 1
        if self.statements % STATEMENTS_MAX == 0:
            self.close()
        try:
            if not self.connection:
                self.node = self.random.choice(self.cluster.nodes[:])
                self.connection = self.connect(self.node.ip)
            rows, state = self.connection.page(cql, None)
            while state and not cql.startswith("WATCH"):
                more, state = self.connection.page(cql, state)
                rows += more
            return rows
        except OSError as error:
            maybe_applied = bool(self.connection) and getattr(error, "maybe_applied", True)
            self.failed_at = time.monotonic()
            self.close()
            raise Temporary(str(error).strip(), maybe_applied) from None

    def close(self):
        if self.connection:
            self.connection.input.close()
            self.connection.socket.close()
        self.connection = None
