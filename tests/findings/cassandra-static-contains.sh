#!/usr/bin/env bash
# Apache Cassandra 5.0.9 (Maven Central; needs Maven and Java 17) and cassandra-driver 3.30.1 (PyPI)
#
# Expected: after an element is removed from a set, CONTAINS no longer finds it.
# What happens: on a static set, and with the partition key in the query, CONTAINS 2 returns a row whose set is {1}.
#   Without the partition key, or on a regular column, it returns nothing.
# Why it matters: the result contradicts its own filter, so a compatible store cannot use it as a reference.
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

from cassandra.cluster import Cluster

with Cluster([sys.argv[1]], protocol_version=4, connect_timeout=60, control_connection_timeout=60) as cluster:
    session = cluster.connect()
    for statement in [
        "CREATE KEYSPACE ks WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
        "CREATE TABLE ks.t (k int, c int, s set<int> STATIC, r set<int>, PRIMARY KEY (k, c))",
        "INSERT INTO ks.t (k, c, s, r) VALUES (1, 1, {1, 2}, {1, 2})",
        "UPDATE ks.t SET s = s - {2}, r = r - {2} WHERE k = 1 AND c = 1",
    ]:
        session.execute(statement, timeout=60)
    results = []
    for where in ["k = 1 AND s CONTAINS 2", "s CONTAINS 2", "k = 1 AND r CONTAINS 2"]:
        results.append([list(row.s) for row in session.execute(f"SELECT s FROM ks.t WHERE {where} ALLOW FILTERING", timeout=60)])
        print(f"{where}: {results[-1]}")
if results != [[[1]], [], []]:
    sys.exit("CHANGED: expected a row from the first query only")
PY
