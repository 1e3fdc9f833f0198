#!/usr/bin/env bash
# Apache Cassandra 5.0.9 (Maven Central; needs Maven and Java 17) and cassandra-driver 3.30.1 (PyPI)
#
# Expected: after ALTER TYPE ... ADD, every column of that type has the new field, and the output of DESCRIBE can be
#   executed again.
# What happens: a list of the type gets the field, but a vector of it does not. And if the new field is a collection, a
#   column that is not frozen is left with a definition that CREATE TABLE rejects.
# Why it matters: schemas are copied and restored by executing their descriptions.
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

from cassandra import InvalidRequest
from cassandra.cluster import Cluster

with Cluster([sys.argv[1]], protocol_version=4, connect_timeout=60, schema_metadata_enabled=False) as cluster:
    session = cluster.connect()
    session.default_timeout = 60

    def is_accepted(statement):
        try:
            session.execute(statement)
        except InvalidRequest as error:
            print(f"{statement.split(' WITH')[0]}\n  rejected: {error}")
            return False
        return True

    session.execute("CREATE KEYSPACE altered WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}")
    session.execute("USE altered")
    session.execute("CREATE TYPE item (a int)")
    session.execute("CREATE TABLE t (k int PRIMARY KEY, u item, l list<frozen<item>>, v vector<frozen<item>, 1>)")
    session.execute("ALTER TYPE item ADD b list<int>")
    described = session.execute("DESCRIBE TABLE t").one().create_statement
    results = [is_accepted(f"UPDATE t SET {column} = [{{a: 1, b: [2]}}] WHERE k = 1") for column in "lv"]
    results.append(is_accepted(described.replace("altered.t", "altered.t2")))
if results != [True, False, False]:
    sys.exit("CHANGED: expected the write to the vector and the described table to be rejected")
PY
