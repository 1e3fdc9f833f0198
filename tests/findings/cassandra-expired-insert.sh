#!/usr/bin/env bash
# Apache Cassandra 5.0.9 (Maven Central; needs Maven and Java 17) and cassandra-driver 3.30.1 (PyPI)
#
# Expected: which rows a SELECT returns does not depend on which columns it names.
# What happens: a row has a cell without a TTL, and later gets an INSERT with a TTL that leaves that cell alone. After
#   the TTL, `SELECT k, a` returns the row but `SELECT k, b` does not. A row with the same cells and no such INSERT is
#   returned by both.
# Why it matters: an application that checks whether a row exists by reading one of its columns misses live rows. A
#   differential test reports the correct store as the one with a row too many.
set -euo pipefail
dir=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill -9 "$server"; wait "$server"; } 2>/dev/null || true; rm -rf "$dir"' EXIT
# Chosen here, where .python-version applies: the driver has no wheel for Python 3.15.
python=$(python3 -c 'import sys; print(sys.executable)')
cd "$dir"
cat >pom.xml <<'XML'
<project><modelVersion>4.0.0</modelVersion><groupId>local</groupId><artifactId>finding</artifactId><version>1</version>
<dependencies><dependency><groupId>org.apache.cassandra</groupId><artifactId>cassandra-all</artifactId>
<version>5.0.9</version></dependency></dependencies></project>
XML
{ mvn -q -B dependency:copy-dependencies -DoutputDirectory=jars &&
  "$python" -m pip install --quiet --disable-pip-version-check --no-deps --target lib cassandra-driver==3.30.1 \
    geomet==1.1.0 click==8.5.1 Deprecated==1.3.1 wrapt==2.5.2; } >install.log 2>&1 \
  || { cat install.log; echo "could not install the packages"; exit 2; }

ip=127.77.$((RANDOM % 250)).1
cat >cassandra.yaml <<YAML
partitioner: Murmur3Partitioner
endpoint_snitch: SimpleSnitch
commitlog_sync: batch
listen_address: $ip
rpc_address: $ip
seed_provider: [{class_name: org.apache.cassandra.locator.SimpleSeedProvider, parameters: [{seeds: $ip}]}]
YAML
echo '<configuration><root level="OFF"/></configuration>' >logback.xml
java=$(compgen -G '/usr/lib/jvm/java-17-*/bin/java' | head -1) || java=java
"$java" --add-opens=java.base/{java.{io,lang,lang.reflect,math,net,nio,util,util.concurrent,util.concurrent.atomic},jdk.internal.{misc,ref},sun.nio.ch}=ALL-UNNAMED \
  -javaagent:"$(echo jars/jamm-*.jar)" -Xmx512m -XX:TieredStopAtLevel=1 -Dcassandra-foreground=yes -Dcassandra.storagedir="$dir" \
  -Dcassandra.skip_wait_for_gossip_to_settle=0 -cp '.:jars/*' org.apache.cassandra.service.CassandraDaemon >server.log 2>&1 &
server=$!
deadline=$((SECONDS + 300))
until (: <"/dev/tcp/$ip/9042") 2>/dev/null; do
  kill -0 "$server" && ((SECONDS < deadline)) || { tail server.log; echo "Cassandra did not start"; exit 2; }
  sleep 1
done

PYTHONPATH=lib "$python" - "$ip" <<'PY'
import sys
import time

from cassandra.cluster import Cluster

with Cluster([sys.argv[1]], protocol_version=4, connect_timeout=60, control_connection_timeout=60) as cluster:
    session = cluster.connect()
    for statement in [
        "CREATE KEYSPACE ks WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
        "CREATE TABLE ks.t (k int PRIMARY KEY, a int, b int)",
        "UPDATE ks.t SET a = 1 WHERE k IN (1, 2)",
        "INSERT INTO ks.t (k) VALUES (1) USING TTL 1",
    ]:
        session.execute(statement, timeout=60)
    time.sleep(2)
    keys = {column: sorted(row.k for row in session.execute(f"SELECT k, {column} FROM ks.t", timeout=60)) for column in "ab"}
for column, found in keys.items():
    print(f"SELECT k, {column} returns the rows {found}")
if keys != {"a": [1, 2], "b": [2]}:
    sys.exit("CHANGED: expected [1, 2] and [2]")
PY
