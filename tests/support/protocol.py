"""A minimal client for version 4 of the native protocol. Unlike a driver, it hides no difference between the bytes of
cells."""

import hashlib
import re
import socket
import struct

ERROR, STARTUP, QUERY, PREPARE, EXECUTE, BATCH = 0x00, 0x01, 0x07, 0x09, 0x0A, 0x0D
ROWS = 2
QUORUM = struct.pack(">H", 4)
LEVELS = {"ONE": struct.pack(">H", 1), "QUORUM": QUORUM, "ALL": struct.pack(">H", 5)}
ERRORS = {
    0: "Server",
    0x1300: "ReadFailure",
    0x1400: "FunctionFailure",
    0x2000: "Syntax",
    0x2200: "Invalid",
    0x2300: "Config",
    0x2400: "AlreadyExists",
    0x2500: "Unprepared",
    0x100: "BadCredentials",
    0x2100: "Unauthorized",
}
TYPES = dict(
    enumerate(
        "ascii bigint blob boolean counter decimal double float int text timestamp uuid text varint timeuuid inet "
        "date time smallint tinyint".split(),
        1,
    )
)
CUSTOM_TYPES = {"DurationType": "duration", "LegacyTimeUUIDType": "timeuuid"}
INTEGER_BYTES = {"tinyint": 1, "smallint": 2, "int": 4, "bigint": 8, "timestamp": 8, "time": 8}
PAGES_MAX = 10_000
# Longer blobs are compared by their hash.
SHOWN_BYTES_MAX = 4096
# Times to live are multiples of this many seconds. Rounding the columns with this alias hides the time that passes
# during a run.
TTL_UNIT, ROUNDED_TTL = 10_000, "rounded_ttl"


class Rejected(Exception):
    """An error response. The arguments are its kind and its message."""


class Reader:
    def __init__(self, data):
        self.data, self.at = data, 0

    def take(self, size):
        self.at += size
        return self.data[self.at - size : self.at]

    def int(self):
        return int.from_bytes(self.take(4), "big", signed=True)

    def short(self):
        return int.from_bytes(self.take(2), "big")

    def string(self):
        return self.take(self.short()).decode()

    def bytes(self):
        size = self.int()
        return None if size < 0 else self.take(size)

    def type(self):
        code = self.short()
        if code == 0:
            name = self.string().replace("org.apache.cassandra.db.marshal.", "")
            return CUSTOM_TYPES.get(name, name)
        if code in TYPES:
            return TYPES[code]
        if code == 0x30:
            _keyspace, name = self.string(), self.string()
            return f"{name}<{', '.join(f'{self.string()} {self.type()}' for _ in range(self.short()))}>"
        name, count = {0x20: ("list", 1), 0x21: ("map", 2), 0x22: ("set", 1), 0x31: ("tuple", None)}[code]
        return f"{name}<{', '.join(self.type() for _ in range(count or self.short()))}>"

    def columns(self, flags, count):
        """Reads column specifications, and returns their names and types."""
        columns = []
        for index in range(count):
            if index == 0 or not flags & 1:
                self.string(), self.string()
            columns.append((self.string(), self.type()))
        return columns


def sized(data):
    return struct.pack(">i", len(data)) + data


def value_bytes(value):
    """Decodes hex digits, which `*N` repeats N times."""
    digits, _, times = value.partition("*")
    return bytes.fromhex(digits) * int(times or 1)


def pack_values(values):
    special = {"null": struct.pack(">i", -1), "unset": struct.pack(">i", -2)}
    return struct.pack(">H", len(values)) + b"".join(
        special.get(value) or sized(value_bytes(value)) for value in values
    )


def show(kind, cell):
    """Formats a cell so that different bytes give different text."""
    if cell is None:
        return "null"
    if kind in ("text", "ascii"):
        return ascii(cell.decode(errors="surrogateescape"))
    if INTEGER_BYTES.get(kind) == len(cell):
        return str(int.from_bytes(cell, "big", signed=True))
    if (kind, len(cell)) in (("float", 4), ("double", 8)):
        return repr(struct.unpack(">" + kind[0], cell)[0])
    if kind == "blob" and len(cell) > SHOWN_BYTES_MAX:
        return f"{len(cell)} bytes with hash {hashlib.sha256(cell).hexdigest()[:16]}"
    return "0x" + cell.hex()


def show_ttl(kind, cell):
    if cell and kind == "list<int>":
        reader = Reader(cell)
        return f"[{', '.join(show_ttl('int', reader.bytes()) for _ in range(reader.int()))}]"
    return str(round(int.from_bytes(cell, "big") / TTL_UNIT)) if cell else show(kind, cell)


def heading(columns):
    return " | ".join(f"{name} {kind}" for name, kind in columns)


def read_page(reader, step, page, lines):
    """Appends the rows of a result to `lines`, and returns its paging state, if any."""
    if reader.int() != ROWS:
        return None
    flags, count = reader.int(), reader.int()
    paging_state = reader.bytes() if flags & 2 else None
    columns, rows = reader.columns(flags, count), reader.int()
    if page == 0:
        lines.append(f"columns {heading(columns)}")
    # Full pages and a shorter last one need no line: equal rows then imply equal pages.
    size = step.get("page", rows)
    if rows > size or rows < size and paging_state is not None:
        lines.append(f"a page of {rows} rows")
    lines += [
        " | ".join([(show_ttl if name == ROUNDED_TTL else show)(kind, reader.bytes()) for name, kind in columns])
        for _ in range(rows)
    ]
    return paging_state


class Connection:
    def __init__(self, address):
        host, _, port = address.partition(":")
        self.socket = socket.create_connection((host, int(port or 9042)), timeout=120)
        self.input = self.socket.makefile("rb")
        self.keyspace = None
        self.request(STARTUP, b"\0\1\0\x0bCQL_VERSION\0\x053.0.0")

    def close(self):
        self.input.close()
        self.socket.close()

    def request(self, opcode, body):
        self.socket.sendall(struct.pack(">BBhB", 4, 0, 0, opcode) + sized(body))
        header = self.input.read(9)
        if len(header) < 9:
            raise ConnectionError("the server closed the connection")
        _, flags, _, opcode, size = struct.unpack(">BBhBi", header)
        reader = Reader(self.input.read(size))
        if len(reader.data) < size:
            raise ConnectionError("the server closed the connection within a response")
        for _warning in range(reader.short() if flags & 8 else 0):
            reader.string()
        for _payload in range(reader.short() if flags & 4 else 0):
            reader.string(), reader.bytes()
        if opcode == ERROR:
            code = reader.int()
            raise Rejected(ERRORS.get(code, hex(code)), reader.string())
        return reader

    def execute(self, cql):
        """Executes a statement that must succeed."""
        self.request(QUERY, sized(cql.encode()) + QUORUM + b"\0")

    def use(self, keyspace):
        self.execute(f"USE {keyspace}")
        self.keyspace = keyspace

    def prepare(self, cql, lines):
        """Returns the id of the statement as it is sent, and appends a description of its markers to `lines`."""
        reader = self.request(PREPARE, sized(cql.encode()))
        reader.int()
        statement_id = reader.take(reader.short())
        flags, count = reader.int(), reader.int()
        routing = [reader.short() for _ in range(reader.int())]
        markers = heading(reader.columns(flags, count))
        # With several markers for one key column, it is arbitrary which of them drivers are told to route by.
        # Cassandra also names a marker that is only the bound of a filter.
        lines.append(f"markers {markers}" + ("" if re.search(" IN |BATCH|FILTERING", cql) else f"; routing {routing}"))
        return struct.pack(">H", len(statement_id)) + statement_id

    def response(self, step):
        """Executes a step of a script. Returns the lines to compare, and the message if there was an error."""
        lines = []
        try:
            (self.batch if "batch" in step else self.statement)(step, lines)
            return lines, ""
        except Rejected as error:
            return [f"error {error.args[0]}"], error.args[1]

    def batch(self, step, lines):
        body = struct.pack(">BH", 2 if step.get("counter") else not step["logged"], len(step["batch"]))
        for member in step["batch"]:
            body += (
                b"\1" + self.prepare(member["cql"], lines)
                if "values" in member
                else b"\0" + sized(member["cql"].encode())
            )
            body += pack_values(member.get("values", []))
        options = struct.pack(">Bq", 0x20, step["timestamp"]) if "timestamp" in step else b"\0"
        read_page(self.request(BATCH, body + QUORUM + options), step, 0, lines)

    def statement(self, step, lines):
        opcode, start = (
            (EXECUTE, self.prepare(step["cql"], lines)) if "values" in step else (QUERY, sized(step["cql"].encode()))
        )
        parts = {
            0x01: pack_values(step["values"]) if step.get("values") else b"",
            0x04: struct.pack(">i", step["page"]) if "page" in step else b"",
            0x08: b"",
            0x20: struct.pack(">q", step["timestamp"]) if "timestamp" in step else b"",
        }
        start += LEVELS[step.get("level", "QUORUM")]
        for page in range(PAGES_MAX):
            reader = self.request(
                opcode, start + bytes([sum(flag for flag in parts if parts[flag])]) + b"".join(parts.values())
            )
            paging_state = read_page(reader, step, page, lines)
            if paging_state is None:
                return
            parts[0x08] = sized(paging_state)
        lines.append("the pages do not end")
