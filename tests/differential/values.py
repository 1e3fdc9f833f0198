"""Random values of every scalar type, with a bias towards the edges of their order and their encodings."""

import ipaddress
import json
import struct
import uuid
from datetime import datetime, timedelta
from decimal import Decimal
from typing import NamedTuple

INTEGER_BITS = {"tinyint": 8, "smallint": 16, "int": 32, "bigint": 64, "varint": 100}
NUMBERS = [*INTEGER_BITS, "float", "double", "decimal"]
KEY_TYPES = [*NUMBERS, "text", "ascii", "blob", "boolean", "uuid", "timeuuid", "inet", "timestamp", "date", "time"]
TYPES = [*KEY_TYPES, "duration"]
WITH_EMPTY_VALUE = ["int", "bigint", "varint", "float", "double", "decimal", "boolean", "uuid", "inet", "timestamp"]
EPOCH = datetime(1970, 1, 1)


class Value(NamedTuple):
    literal: str
    # The native protocol's encoding.
    data: bytes
    json: str


def quoted(text):
    return "'" + text.replace("'", "''") + "'"


def string(text, data):
    return Value(quoted(text), data, json.dumps(text))


def bare(text, data):
    return Value(text, data, json.dumps(text))


def varint(n):
    return n.to_bytes((n + (n < 0)).bit_length() // 8 + 1, "big", signed=True)


def vint(n):
    zigzag = (n << 1) ^ (n >> 63)
    extra = min(max(zigzag.bit_length() - 1, 0) // 7, 8)
    return (zigzag | (0xFF00 >> extra & 0xFF) << 8 * extra).to_bytes(extra + 1, "big")


def integer(kind, n):
    return Value(
        str(n), varint(n) if kind == "varint" else n.to_bytes(INTEGER_BITS[kind] // 8, "big", signed=True), str(n)
    )


def edge_bytes(rng, size):
    return bytes(rng.choice([0, 0, 1, 0x7F, 0x80, 0xFF]) for _ in range(size))


def number(rng, kind):
    if kind in INTEGER_BITS:
        edge = 1 << rng.choice([7, INTEGER_BITS[kind] - 1])
        return integer(
            kind, rng.choice([rng.randint(-3, 9), rng.randint(-3, 9), -edge, edge - 1, rng.randrange(-edge, edge)])
        )
    if kind == "decimal":
        digits, scale = rng.choice([0, 10, rng.randint(-200, 200), rng.randint(-(10**12), 10**12)]), rng.randint(-3, 9)
        return bare(str(Decimal(f"{digits}e{-scale}")), struct.pack(">i", scale) + varint(digits))
    text = rng.choice(
        ["NaN", "Infinity", "-Infinity", "0.0", "-0.0", "1e-5", "0.1", "1.5e7", *[str(rng.randint(-99, 99) / 4)] * 8]
    )
    return bare(text, struct.pack(">" + kind[0], float(text)))


def temporal(rng, kind):
    if kind == "duration":
        sign, months, days, ms = (
            rng.choice([1, 1, -1]),
            rng.choice([0, 1, 14]),
            rng.choice([0, 1, 45]),
            rng.choice([0, 0, 7, 5_400_000]),
        )
        return bare(
            f"{'-' * (sign < 0)}{months}mo{days}d{ms}ms", b"".join(vint(sign * n) for n in (months, days, ms * 10**6))
        )
    if kind == "time":
        seconds, nanos = rng.choice([0, 86399, rng.randrange(86400)]), rng.choice([0, 999_999_999, 5_000_000])
        return string(
            f"{EPOCH + timedelta(seconds=seconds):%H:%M:%S}.{nanos:09}", struct.pack(">q", seconds * 10**9 + nanos)
        )
    days = rng.choice([0, -1, 19753, 19782, rng.randint(-9000, 40000)])
    if kind == "date":
        return string(f"{EPOCH + timedelta(days):%Y-%m-%d}", struct.pack(">I", days + 2**31))
    # Cassandra converts a time before 1970 to the following date, unless it is midnight.
    ms = days * 86_400_000 + (rng.randrange(86_400_000) if days >= 0 else 0)
    zone, minutes = rng.choice([("Z", 0), (" UTC", 0), ("+0530", 330), ("-08:00", -480), ("+01", 60)])
    text = (EPOCH + timedelta(milliseconds=ms, minutes=minutes)).isoformat(rng.choice("T "), "milliseconds") + zone
    return rng.choice([string(text, struct.pack(">q", ms)), bare(str(ms), struct.pack(">q", ms))])


def random_value(rng, kind):
    if kind in WITH_EMPTY_VALUE and rng.random() < 0.03:
        return Value(f"blob_as_{kind}(0x)", b"", '""')
    if kind in NUMBERS:
        return number(rng, kind)
    if kind in ("text", "ascii"):
        text = "".join(rng.choices("aaabZ '\"\\\n\0\x1f" + ("é\uffee" if kind == "text" else ""), k=rng.randrange(4)))
        return string(text, text.encode())
    if kind == "blob":
        data = edge_bytes(rng, rng.randrange(4))
        return bare("0x" + data.hex(), data)
    if kind == "boolean":
        return rng.choice([Value("false", b"\0", "false"), Value("true", b"\1", "true")])
    if kind == "inet":
        data = edge_bytes(rng, rng.choice([4, 16]))
        return string(str(ipaddress.ip_address(data)), data)
    if kind in ("uuid", "timeuuid"):
        version = 1 if kind == "timeuuid" else rng.choice([1, 1, 4, 7])
        data = (
            rng.choice([bytes(6), edge_bytes(rng, 6)])
            + bytes([version << 4 | 1, rng.choice([0xEE, 0xEF])])
            + edge_bytes(rng, 8)
        )
        return bare(str(uuid.UUID(bytes=data)), data)
    return temporal(rng, kind)
