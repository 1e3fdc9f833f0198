#!/usr/bin/env bash
# Apache Cassandra 5.0.9 (Maven Central; needs Maven and Java 17) and cassandra-driver 3.30.1 (PyPI)
#
# Expected: a consistency level that is invalid for a write is also invalid for a batch of that write.
# What happens: an increment of a counter is rejected at ANY and at SERIAL. In a batch it is applied at both.
# Why it matters: a batch that succeeds at SERIAL looks linearizable, although it has no condition. A compatible store
#   has to accept it all the same.
set -euo pipefail
dir=$(mktemp -d)
server=
trap '[ -z "$server" ] || { kill -9 "$server"; wait "$server"; } 2>/dev/null || true; rm -rf "$dir"' EXIT
cd "$dir"
cat >pom.xml <<'XML'
<project><modelVersion>4.0.0</modelVersion><groupId>local</groupId><artifactId>finding</artifactId><version>1</version>
<dependencies><dependency><groupId>org.apache.cassandra</groupId><artifactId>cassandra-all</artifactId>
<version>5.0.9</version></dependency></dependencies></project>
XML
{ mvn -q -B dependency:copy-dependencies -DoutputDirectory=jars &&
  python3 -m pip install --quiet --disable-pip-version-check --no-deps --target lib cassandra-driver==3.30.1 \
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

PYTHONPATH=lib python3 - "$ip" <<'PY'
import sys

from cassandra import ConsistencyLevel, InvalidRequest
from cassandra.cluster import Cluster
from cassandra.query import SimpleStatement

with Cluster([sys.argv[1]], protocol_version=4, connect_timeout=60, control_connection_timeout=60) as cluster:
    session = cluster.connect()
    for statement in [
        "CREATE KEYSPACE ks WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}",
        "CREATE TABLE ks.t (k int PRIMARY KEY, n counter)",
    ]:
        session.execute(statement, timeout=60)
    update, results = "UPDATE ks.t SET n = n + 1 WHERE k = 1", []
    for level in ["ANY", "SERIAL"]:
        for query in [update, f"BEGIN COUNTER BATCH {update} APPLY BATCH"]:
            try:
                session.execute(SimpleStatement(query, consistency_level=getattr(ConsistencyLevel, level)), timeout=60)
                results.append("accepted")
            except InvalidRequest:
                results.append("rejected")
            print(f"{query} at {level}: {results[-1]}")
if results != ["rejected", "accepted"] * 2:
    sys.exit("CHANGED: expected that only the batches are accepted")
PY
