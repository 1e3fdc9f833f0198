#!/usr/bin/env bash
# java-driver-core 4.19.4 (Maven, Java 17)
#
# Expected: all attempts of one request carry the same client timestamp, as with the Python and Node.js drivers, so
#   that a late duplicate cannot overwrite a newer write.
# What happens: each retry and each speculative execution gets a new timestamp, unless the statement has its own.
# Why it matters: a server cannot recognise the second attempt, and that attempt wins over another client's write
#   that was made after the first.
#
# Two small servers on loopback speak enough of the native protocol v4. The first to get an UPDATE replies that it is
# overloaded, or does not reply.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
cat >pom.xml <<'POM'
<project><modelVersion>4.0.0</modelVersion><groupId>local</groupId><artifactId>probe</artifactId><version>1</version>
<dependencies><dependency>
<groupId>org.apache.cassandra</groupId><artifactId>java-driver-core</artifactId><version>4.19.4</version>
</dependency></dependencies></project>
POM
mvn --quiet --batch-mode dependency:copy-dependencies -DoutputDirectory=lib || { echo "could not install the driver"; exit 2; }

cat >Probe.java <<'JAVA'
import com.datastax.oss.driver.api.core.CqlSession;
import com.datastax.oss.driver.api.core.config.DriverConfigLoader;
import com.datastax.oss.driver.api.core.cql.SimpleStatement;
import java.net.InetSocketAddress;

public class Probe {
    public static void main(String[] arguments) {
        var settings = DriverConfigLoader.fromString("""
            datastax-java-driver {
              basic.request { timeout = 30s, default-idempotence = true }
              advanced { connection.init-query-timeout = 30s, protocol.version = V4, metadata.schema.enabled = false }
              advanced.speculative-execution-policy { class = ConstantSpeculativeExecutionPolicy, max-executions = 2, delay = 2s }
            }""");
        var contact = new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0]));
        var session = CqlSession.builder().addContactPoint(contact).withLocalDatacenter("dc1").withConfigLoader(settings).build();
        for (var table : new String[] {"retry", "speculation"}) {
            session.execute("UPDATE " + table + " SET v = 1 WHERE k = 1");
            session.execute(SimpleStatement.newInstance("UPDATE fixed_" + table + " SET v = 1 WHERE k = 1").setQueryTimestamp(5));
        }
        System.exit(0);
    }
}
JAVA

python3 - <<'PY'
import socket
import struct
import subprocess
import sys
import threading
import uuid

ERROR, STARTUP, READY, OPTIONS, SUPPORTED, QUERY, RESULT, REGISTER = 0, 1, 2, 5, 6, 7, 8, 11
TEXT, UUID, INET, SET = b"\0\x0d", b"\0\x0c", b"\0\x10", b"\0\x22\0\x0d"
HOSTS = ["127.0.0.1", "127.0.0.2"]
timestamps = {}  # by table, in order of arrival


def string(text):
    return struct.pack(">H", len(text)) + text.encode()


def cell(value):
    return struct.pack(">i", len(value)) + value


def rows(columns, table):
    body = struct.pack(">iii", 2, 1, len(columns)) + string("system") + string(table)
    for name, kind, _ in columns:
        body += string(name) + kind
    return body + struct.pack(">i", 1) + b"".join(cell(value) for _, _, value in columns)


def node(host, table):
    number = HOSTS.index(host)
    token = str((number * 2 - 1) * 2**61).encode()
    address = "rpc_address" if table == "local" else "peer"
    columns = [
        (address, INET, socket.inet_aton(host)),
        ("data_center", TEXT, b"dc1"),
        ("rack", TEXT, b"r1"),
        ("host_id", UUID, uuid.UUID(int=number + 1).bytes),
        ("release_version", TEXT, b"3.11.0"),
        ("schema_version", UUID, uuid.UUID(int=9).bytes),
        ("tokens", SET, struct.pack(">i", 1) + cell(token)),
    ]
    if table == "local":
        columns += [
            ("key", TEXT, b"local"),
            ("cluster_name", TEXT, b"stub"),
            ("partitioner", TEXT, b"org.apache.cassandra.dht.Murmur3Partitioner"),
        ]
    else:
        columns += [("rpc_address", INET, socket.inet_aton(host))]
    return rows(columns, table)


def answer(host, text, body):
    """The opcode and body for a statement; None to leave it unanswered."""
    if text.startswith("SELECT cluster_name FROM"):
        return RESULT, rows([("cluster_name", TEXT, b"stub")], "local")
    if "system.local" in text:
        return RESULT, node(host, "local")
    if "system.peers_v2" in text:
        return ERROR, struct.pack(">i", 0x2200) + string("no such table")
    if "system.peers" in text:
        return RESULT, node(HOSTS[1 - HOSTS.index(host)], "peers")
    if text.startswith("UPDATE"):
        seen = timestamps.setdefault(text.split()[1], [])
        seen.append(struct.unpack(">q", body[-8:])[0])
        if len(seen) == 1:
            return (ERROR, struct.pack(">i", 0x1001) + string("overloaded")) if "retry" in text else None
    return RESULT, struct.pack(">i", 1)


def read(stream, count):
    data = stream.read(count)
    if len(data) < count:
        raise EOFError
    return data


def serve(connection, host):
    stream = connection.makefile("rb")
    try:
        while True:
            version, _, number, opcode, length = struct.unpack(">BBhBi", read(stream, 9))
            body = read(stream, length)
            if version != 4:
                text = "Invalid or unsupported protocol version; the lowest supported version is 4 and the greatest is 4"
                reply = ERROR, struct.pack(">i", 0x0A) + string(text)
            elif opcode == OPTIONS:
                reply = SUPPORTED, struct.pack(">H", 2) + string("CQL_VERSION") + struct.pack(">H", 1) + string(
                    "3.4.5") + string("COMPRESSION") + struct.pack(">H", 0)
            elif opcode == QUERY:
                size = struct.unpack(">i", body[:4])[0]
                reply = answer(host, body[4:4 + size].decode(), body)
            else:
                reply = READY, b""
            if reply is None:
                continue
            connection.sendall(struct.pack(">BBhBi", 0x84, 0, number, reply[0], len(reply[1])) + reply[1])
    except (EOFError, OSError):
        pass
    finally:
        connection.close()


def listen(host, port):
    listener = socket.create_server((host, port))

    def accept():
        while True:
            connection, _ = listener.accept()
            threading.Thread(target=serve, args=(connection, host), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return listener.getsockname()[1]


port = listen(HOSTS[0], 0)
listen(HOSTS[1], port)
subprocess.run(["java", "-cp", "lib/*", "Probe.java", str(port)], check=True, timeout=200)
for table, seen in timestamps.items():
    print(table, seen)
if [(len(seen), len(set(seen))) for seen in timestamps.values()] != [(2, 2), (2, 1)] * 2:
    sys.exit("CHANGED: expected two different timestamps unless the statement has its own")
PY
echo "as stated"
