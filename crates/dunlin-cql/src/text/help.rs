//! Text of the `HELP` statement: one short page per topic.

/// Returns the help page for a lower-case topic, or the overview if `topic` is `None`. Returns `None` for an
/// unknown topic.
pub fn text(topic: Option<&str>) -> Option<&'static str> {
    let Some(topic) = topic else { return Some(OVERVIEW) };
    TOPICS.iter().find(|(names, _)| names.contains(&topic)).map(|(_, text)| *text)
}

/// Returns the primary name of every help topic.
pub fn topics() -> impl Iterator<Item = &'static str> {
    TOPICS.iter().map(|(names, _)| names[0])
}

const OVERVIEW: &str = "\
Dunlin stores tables of rows. Statements end with ;

  data       INSERT  UPDATE  DELETE  SELECT  BATCH  WATCH
  schema     CREATE KEYSPACE | TABLE | INDEX | TYPE  ALTER  DROP  TRUNCATE  DESCRIBE
  roles      CREATE ROLE  ALTER  DROP  GRANT  REVOKE  LIST
  session    USE  CONSISTENCY  PAGING  TRACING  LOGIN  SHOW  EXPLAIN  QUIT
  reading    PARTITIONS  TYPES  COLLECTIONS  FUNCTIONS  FILTERING  AGGREGATES
             INDEXES  VECTORS  CONDITIONS  COUNTERS  OPTIONS  CONFLICTS  SYSTEM  REPLIES

Type HELP topic for details. To get started, use the default keyspace and table:
  INSERT INTO kv (key, value) VALUES ('alice', '3 apples');
  SELECT * FROM kv WHERE key = 'alice';";

const TOPICS: &[(&[&str], &str)] = &[
    (
        &["insert"],
        "\
INSERT INTO t (column, ...) VALUES (value, ...) [IF NOT EXISTS] [USING option AND ...]
INSERT INTO t JSON 'object' [DEFAULT NULL | UNSET] [IF NOT EXISTS] [USING option AND ...]
  Writes a row, whether or not it exists. Name the whole primary key; for static columns the partition key is enough.
  null deletes a value. VALUES leaves other columns unchanged, and JSON deletes them unless DEFAULT UNSET is given.
  INSERT INTO kv (key, value) VALUES ('alice', '3 apples') USING TTL 3600;",
    ),
    (
        &["update"],
        "\
UPDATE t [USING option AND ...] SET v = value [, ...] WHERE k = key [AND ...] [IF EXISTS | IF condition AND ...]
  Like INSERT, but a row that was only updated disappears with its last value. Give each key column with = or IN.
  HELP COLLECTIONS shows how to change single elements.
  UPDATE kv USING CONSISTENCY ALL SET value = '4 apples' WHERE key = 'alice';",
    ),
    (
        &["delete"],
        "\
DELETE [v, ...] FROM t [USING option AND ...] WHERE k = key [AND ...] [IF EXISTS | IF condition AND ...]
  Removes values, a row, a range of rows (AND c < value), or a whole partition with its static values.
  With USING CONTEXT, removes only the values that the context covers.
  DELETE FROM kv WHERE key = 'alice';",
    ),
    (
        &["select"],
        "\
SELECT [JSON] [DISTINCT] * | item, ... FROM t [WHERE condition AND ...] [GROUP BY k, ...] [ORDER BY c ASC | DESC, ...]
    [PER PARTITION LIMIT n] [LIMIT n] [ALLOW FILTERING] [USING option AND ...]
  items        columns, functions, CONTEXT(v), TTL(v), WRITETIME(v), TOKEN(k), COUNT(*); AS name renames
  partitions   k = key | k IN (key, ...) | TOKEN(k) > n [AND TOKEN(k) <= m] | none: the whole table
  rows         = or IN on the first clustering columns, then a range: c >= value, or (c, d) < (value, value);
               also c BETWEEN a AND b, and c NOT IN (value, ...)
  HELP INDEXES and HELP FILTERING explain other conditions, HELP AGGREGATES GROUP BY, and HELP VECTORS ANN OF.
  Results come in pages: while END has page=..., repeat the statement with USING PAGE '...' for the next page.
  Limits count rows; the siblings of a row count as one and stay together.
  SELECT value, CONTEXT(value) FROM kv WHERE key = 'alice';",
    ),
    (
        &["watch"],
        "\
WATCH [JSON] * | item, ... FROM t [WHERE condition AND ...] [LIMIT n] [USING SINCE 'token' | NOW AND WAIT 30s AND ...]
  Waits for changes of a row, a range of rows, a partition, a token range or a table, and returns a page of them.
  Without SINCE, it begins with all rows; SINCE NOW skips them, and returns a token at once.
  Intermediate versions of a row may be skipped. The first column is one of:
  row, delete              the current state of a row; static values are a row without clustering values
  clear_from, clear_after  rows were deleted, from this bound to the following clear_to or clear_before
  reset                    discard all rows; the current ones follow
  more, caught_up          the end of the page: pass its [token] to SINCE, on any node
  WATCH value FROM kv WHERE key = 'alice';",
    ),
    (
        &["batch", "begin", "apply", "begin batch", "apply batch"],
        "\
BEGIN [UNLOGGED | COUNTER] BATCH [USING option AND ...] statement; ... APPLY BATCH
  INSERT, UPDATE and DELETE. The statements on one partition are applied together. A batch over several partitions
  is eventually applied in full or not at all, but readers may see a part of it. UNLOGGED is faster, and applies
  each partition independently. A batch on one partition can have conditions (HELP CONDITIONS).",
    ),
    (
        &["partitions", "partition", "clustering", "static"],
        "\
PRIMARY KEY ((k, ...), c, ...)
  The partition key (k, ...) decides which nodes store a row. The clustering columns c, ... sort the rows of a
  partition. A STATIC column has one value for the whole partition.
  CREATE TABLE chat (room text, seq int, topic text STATIC, body text, PRIMARY KEY (room, seq));
  SELECT * FROM chat WHERE room = 'lobby' AND seq > 100 ORDER BY seq DESC LIMIT 20;
  DELETE FROM chat WHERE room = 'lobby' AND seq <= 100;",
    ),
    (
        &["collections", "collection", "set", "map", "lists", "frozen"],
        "\
set<TYPE>  map<TYPE, TYPE>  list<TYPE>
  Concurrent changes merge element by element. A collection without elements is null.
  UPDATE ... SET   s = s + {1}        s = s - {1}
                   m = m + {'a': 1}   m = m - {'a'}   m['a'] = 1
                   l = l + [1]        l = l - [1]     l[0] = 1     l = [1] + l
  DELETE           m['a']   l[0]
  SELECT           m['a']   m['a'..'c']   s[1..]
  frozen<...> is a single value that is replaced as a whole. Keys and nested collections must be frozen.
  CREATE TABLE carts (owner text PRIMARY KEY, items set<text>);
  UPDATE carts SET items = items + {'milk'} WHERE owner = 'alice';",
    ),
    (
        &["create type", "alter type", "drop type", "type"],
        "\
CREATE TYPE [IF NOT EXISTS] [ks.]name (field TYPE, ...)
ALTER TYPE name ADD field TYPE | RENAME field TO new_name
DROP TYPE [IF EXISTS] name
  Defines a user type. Select a field as column.field; unless the column is frozen, you can also set or delete it.
  CREATE TYPE address (city text, zip int);",
    ),
    (
        &["filtering", "allow filtering", "filters", "contains"],
        "\
SELECT ... WHERE condition AND ... ALLOW FILTERING
  any column    = < <= > >= | BETWEEN a AND b | IN (...) | NOT IN (...)
  text          c LIKE 'start%' | '%end' | '%part%'
  collections   c CONTAINS value | m CONTAINS KEY key | m[key] = value
  Reads every row of the selected partitions, or of the table, however few match. Pages can be short or empty.
  An index on one of the columns avoids that (HELP INDEXES).
  SELECT owner FROM carts WHERE items CONTAINS 'milk' ALLOW FILTERING;",
    ),
    (
        &["indexes", "index", "create index", "create custom index", "drop index", "sai"],
        "\
CREATE INDEX [IF NOT EXISTS] [name] ON [ks.]t (target) [USING 'sai' [WITH OPTIONS = {'option': value, ...}]]
DROP INDEX [IF EXISTS] [ks.]name
  target           SELECT ... WHERE, without ALLOW FILTERING
  c                c = value; with 'sai' also < <= > >= on numbers and times, and several conditions
  VALUES(c)        c CONTAINS value; the default for a collection
  KEYS(m)          m CONTAINS KEY key
  ENTRIES(m)       m[key] = value
  FULL(c)          c = value, for a frozen collection
  Options for text: 'case_sensitive': false, 'normalize': true, 'ascii': true.
  An index is usable at once, and is built in the background (nodetool indexes, system_views.sai_column_indexes).
  CREATE INDEX ON kv (value) USING 'sai';",
    ),
    (
        &["vectors", "vector", "ann", "ann of"],
        "\
CREATE INDEX ON t (v) USING 'sai' [WITH OPTIONS = {'similarity_function': 'cosine' | 'euclidean' | 'dot_product'}]
SELECT ... FROM t [WHERE condition AND ...] ORDER BY v ANN OF [x, ...] LIMIT n
  Returns the n rows, at most 1000, whose vector<float, d> is most similar to the given one, the best first.
  A search among many rows is approximate. With the index option 'exact': true, it reads every selected row instead.
  SELECT title FROM songs ORDER BY sound ANN OF [0.1, 0.9] LIMIT 10;",
    ),
    (
        &["aggregates", "group by", "group", "count"],
        "\
SELECT COUNT(*) | COUNT(v) | MIN(v) | MAX(v) | SUM(v) | AVG(v), ... FROM t [WHERE ...] [GROUP BY k, c, ...]
  Nulls are ignored. SUM and AVG have the type of their argument: use AVG(CAST(v AS double)) for a fraction.
  GROUP BY takes the first columns of the primary key, and returns a row for each group.
  The shell waits up to an hour for an aggregate, unless --timeout is set. Ctrl-C cancels it.
  SELECT room, COUNT(*), MAX(seq) FROM chat GROUP BY room;",
    ),
    (
        &["conditions", "if", "lwt", "cas"],
        "\
INSERT ... IF NOT EXISTS
UPDATE | DELETE ... IF EXISTS | IF condition AND ...
  v, m[key], l[index], u.field    = != < <= > >= IN      a missing value is null
  collections                     c CONTAINS value | m CONTAINS KEY key
  Writes only if the condition holds, and needs a majority of the replicas. A batch on one partition is applied
  only if all its conditions hold. The first column, [applied], is the outcome; after false come the stored values.
  With IF, SET n = n + 1 works on any number. USING REQUEST makes retries safe.
  UPDATE kv SET value = '5 apples' WHERE key = 'alice' IF value = '4 apples';",
    ),
    (
        &["counters", "counter"],
        "\
UPDATE t SET c = c + n [, d = d - n ...] WHERE k = key [AND ...]
BEGIN COUNTER BATCH statement; ... APPLY BATCH
  Adds to columns of type counter. Their table has no other value columns, and takes no INSERT, TTL, TIMESTAMP or IF.
  An acknowledged increment counts exactly once, and needs a majority of the replicas. USING REQUEST makes retries safe.
  A deleted counter starts again from zero.
  CREATE TABLE pages (url text PRIMARY KEY, views counter);",
    ),
    (
        &["options", "using"],
        "\
USING option AND ...
  CONSISTENCY level     ONE, QUORUM, ALL, ...: overrides the session's level (HELP CONSISTENCY)
  SERIAL CONSISTENCY level   writes with IF: SERIAL or LOCAL_SERIAL
  TTL seconds           INSERT, UPDATE: the value expires after this time; 0 means never
  CONTEXT 'token'       writes: supersede exactly the values that the context covers (HELP CONFLICTS)
  AFTER 'token'         SELECT ... WHERE k = key: return a state that includes the token's write, or fail with STALE
  TIMESTAMP micros      writes in last_write_wins tables: use this timestamp instead of the clock
  TIMEOUT 500ms         time out after this duration
  DURABILITY synced | buffered
  REQUEST 'uuid'        writes: request id that makes retries idempotent
  PAGE 'token'          SELECT: the next page",
    ),
    (
        &["conflicts", "siblings", "context", "last_write_wins"],
        "\
Nodes accept concurrent writes to the same key without coordinating with each other.
  conflicts = 'siblings' keeps concurrent values side by side: SELECT returns one row for each, all with the
    same CONTEXT(v). Write the resolved value USING CONTEXT 'that token' to replace them.
    Every write also returns a context, which the same client can use for its next write.
  conflicts = 'last_write_wins' keeps the value with the latest timestamp.
  Chosen with CREATE TABLE ... WITH conflicts = '...'. Default: siblings, or last_write_wins for tables that have
  clustering columns, unfrozen collections or options that only Cassandra has, or are created through its protocol.",
    ),
    (
        &["consistency", "serial", "serial consistency"],
        "\
CONSISTENCY [level]
  Sets how many replicas must respond in this session; without a level, shows the current one.
  ANY (writes; a hint counts)  ONE  TWO  THREE  QUORUM  ALL  LOCAL_ONE  LOCAL_QUORUM  EACH_QUORUM
  With QUORUM for both reads and writes, a read sees every write acknowledged before it.
  SERIAL and LOCAL_SERIAL are for reads: they are linearizable with the conditional statements of a partition.
SERIAL CONSISTENCY [SERIAL | LOCAL_SERIAL]
  Sets whether conditional statements need a majority of all replicas, or of those in the node's data centre.",
    ),
    (
        &["create keyspace", "alter keyspace", "keyspace", "keyspaces", "create", "alter"],
        "\
CREATE KEYSPACE [IF NOT EXISTS] ks WITH replication = {...} [AND option = value ...]
ALTER KEYSPACE ks WITH option = value [AND ...]
  replication      {'class': 'SimpleStrategy', 'replication_factor': 3}
                   {'class': 'NetworkTopologyStrategy', 'datacenter1': 3, 'datacenter2': 2}
  sloppy_quorum    true: fallback replicas accept writes for replicas that are down (a QUORUM read may miss such a write)
  durable_writes   false: writes default to DURABILITY buffered
  See also HELP TABLE, HELP INDEX, HELP TYPE and HELP ROLE.",
    ),
    (
        &["create table", "alter table", "table", "tables"],
        "\
CREATE TABLE [IF NOT EXISTS] [ks.]t (k TYPE PRIMARY KEY, v TYPE, ...) [WITH option = value [AND ...]]
CREATE TABLE t (column TYPE [STATIC], ..., PRIMARY KEY ((k, ...), c, ...)) [WITH CLUSTERING ORDER BY (c DESC, ...)]
ALTER TABLE t ADD column TYPE [STATIC] | DROP column | RENAME key_column TO name
ALTER TABLE t WITH option = value [AND ...]
  conflicts              'siblings' or 'last_write_wins' (cannot be altered)
  default_time_to_live   seconds; 0 means no expiry
  gc_grace_seconds       minimum age at which a tombstone may be purged
  compaction             'leveled' (reads touch fewer SSTables), 'tiered' (data is rewritten less),
                         'time_window' (a time series with a TTL)
  compression            'lz4' (faster), 'zstd' (smaller) or 'none'
  speculative_retry      '99p', '50ms' or 'none'
  comment                a string
  HELP PARTITIONS explains primary keys, and HELP TYPES lists the types.",
    ),
    (
        &["create role", "alter role", "drop role", "role", "roles", "create user", "alter user", "drop user"],
        "\
CREATE ROLE [IF NOT EXISTS] name [WITH option = value [AND ...]]
ALTER ROLE [IF EXISTS] name WITH option = value [AND ...]
DROP ROLE [IF EXISTS] name
LIST ROLES [OF name] [NORECURSIVE]
  password          a string
  hashed password   a bcrypt hash, as Cassandra stores it
  login             true: the role can log in
  superuser         true: the role has all permissions
  options           limits on each node: {'requests_per_second': n, 'concurrent_scans': n}
  CREATE USER, ALTER USER, DROP USER and LIST USERS are an older spelling for roles that can log in.
  Roles apply when client authentication is enabled. See HELP GRANT for permissions.
  CREATE ROLE shop WITH PASSWORD = 'a long one' AND LOGIN = true;",
    ),
    (
        &["grant", "revoke", "list", "permissions"],
        "\
GRANT ALL | permission, ... ON resource TO role
REVOKE ALL | permission, ... ON resource FROM role
GRANT role TO member
REVOKE role FROM member
LIST ALL | permission, ... PERMISSIONS [ON resource] [OF role] [NORECURSIVE]
  resource    ALL KEYSPACES | KEYSPACE ks | ALL TABLES IN KEYSPACE ks | [TABLE] t | ALL ROLES | ROLE r
  SELECT      read data
  MODIFY      write data and truncate
  CREATE      not on a single table or role
  ALTER  DROP
  AUTHORIZE   GRANT and REVOKE permissions that the role itself has; on a role, also that role
  DESCRIBE    list roles and their permissions
  A member inherits the permissions and the superuser status of its roles.
  GRANT SELECT, MODIFY ON KEYSPACE shop TO shop;",
    ),
    (
        &["types"],
        "\
Key and value types, with example literals
  text (or varchar)  ascii             'it''s' or $$it's$$
  bigint  int  smallint  tinyint       42
  varint  decimal                      42   1.50    arbitrary precision
  double  float                        1.5  1e9  NaN  -Infinity
  boolean                              true  false
  timestamp                            '2026-12-24 10:00:00.123+0100'   or milliseconds since 1970; default zone UTC
  date  time                           '2026-12-24'   '10:00:00.123'
  duration                             1y2mo3d   1h30m   -500ms      not in a primary key
  inet                                 '127.0.0.1'   '::1'
  uuid  timeuuid                       550e8400-e29b-41d4-a716-446655440000
  blob                                 0xCAFE
  counter                              SET c = c + 1                      HELP COUNTERS
  list<int>  set<int>  map<text, int>  [2, 1, 2]   {1, 2}   {'a': 1}      HELP COLLECTIONS
  tuple<int, text>                     (1, 'a')
  vector<float, 3>                     [0.1, 0.5, 2]                      HELP VECTORS
  a user type                          {city: 'Oslo', zip: 150}           HELP CREATE TYPE
HELP FUNCTIONS lists the functions that can replace a literal.",
    ),
    (
        &["functions", "now", "uuid"],
        "\
Functions that can be used as a value or in the items of a SELECT
  uuid()                               a random uuid
  now()                                a timeuuid
  currentTimestamp()  currentDate()  currentTime()
  toTimestamp(x)  toDate(x)  toUnixTimestamp(x)      x: a timeuuid, a timestamp or a date, such as now()
  textAsBlob('a')  blobAsText(0x61)                  likewise for every type
  minTimeuuid(t)  maxTimeuuid(t)       bounds for a range of timeuuids
  toJson(column)  fromJson('text')
  map_keys(m)  map_values(m)  collection_count(c)    also collection_min, _max, _sum and _avg
  similarity_cosine(a, b)              vectors; also similarity_euclidean and similarity_dot_product
  CAST(column AS type)                 in the items of a SELECT
  + - * / %                            numbers; also a timestamp or date plus or minus a duration
All calls in a statement see the same time: the node's clock, in UTC.
  INSERT INTO visits (id, at) VALUES (now(), currentTimestamp());",
    ),
    (
        &["drop", "drop table", "drop keyspace"],
        "\
DROP TABLE [IF EXISTS] t
DROP KEYSPACE [IF EXISTS] ks
  Removes the definition and all data. See also HELP DROP INDEX, HELP DROP TYPE and HELP DROP ROLE.",
    ),
    (
        &["truncate"],
        "\
TRUNCATE [TABLE] t
  Removes all data of a table and keeps its definition.",
    ),
    (
        &["describe", "desc"],
        "\
DESCRIBE KEYSPACES | TABLES | TYPES | CLUSTER | SCHEMA | [ONLY] KEYSPACE [ks] | TABLE t | INDEX i | TYPE name | name
  SCHEMA and the forms after it print CREATE statements; the output of SCHEMA can be replayed on a new cluster.
  DESC is a synonym.",
    ),
    (
        &["use"],
        "\
USE ks
  Sets the keyspace for unqualified table names. A new session uses dunlin.",
    ),
    (
        &["paging"],
        "\
PAGING [n | ON | OFF]
  Sets the maximum number of rows per page of a SELECT; OFF sends everything at once, up to the server's limit.
  ON restores the default. Without an argument, shows the current setting.",
    ),
    (
        &["tracing"],
        "\
TRACING [ON | OFF]
  Adds TRACE lines to every reply: microseconds, node, event. Without an argument, shows the current setting.",
    ),
    (
        &["login"],
        "\
LOGIN 'user' 'password'
  Authenticates the session, if the server requires it.",
    ),
    (
        &["show"],
        "\
SHOW VERSION | SESSION | REPLICAS token [ks]
  Shows the server's version, the settings of this session, or the nodes that store a token that TOKEN(k) returned.",
    ),
    (
        &["explain"],
        "\
EXPLAIN SELECT ... WHERE k = key
  Shows the key's token and virtual node, the layout, its replicas and which of them are up.",
    ),
    (
        &["system"],
        "\
SELECT * | column, ... | COUNT(*) FROM system_keyspace.table [WHERE condition AND ...] [LIMIT n]
  Shows this node's view of the cluster. Read-only. DESCRIBE TABLES lists them all.
  system.nodes, system.local         the members and their state; this node
  system_schema.tables, columns      the schema
  system.size_estimates              the size of each table in this node's primary ranges
  system_views.clients, queries      connections and running statements
  system_views.settings              the configuration in effect",
    ),
    (
        &["replies", "errors"],
        "\
A reply consists of lines of tab-separated fields; its last line starts with OK, END or ERROR.
  OK      [name=value ...]                   success
  COLUMNS name ...   ROW cell ...   END rows=N [page=TOKEN]
  ERROR   CODE  message  [name=value ...]    applied=no: nothing happened; applied=maybe: the write may still take effect
  WARNING text   TRACE micros node text
Inside a field \\t \\n \\r \\\\ are escaped, null is \\N.",
    ),
    (
        &["copy", "copy from", "copy to"],
        "\
COPY [ks.]t [(column, ...)] FROM 'file.csv' | STDIN  [WITH option = value AND ...]
COPY [ks.]t [(column, ...)] TO 'file.csv' | STDOUT   [WITH option = value AND ...]
  Shell command (dunlin shell): imports a CSV file into a table, or exports a table to one.
  header      true: the first line contains the column names
  delimiter   field separator: ','
  quote       quote character: '\"'
  escape      character that escapes a quote in a field; by default quotes are doubled
  encoding    only 'utf-8' is supported
  source      'cqlsh': the file was exported by cqlsh
  rejects     file that receives rejected lines, with line number and reason
  An empty cell is null. The columns CONTEXT(v) and TTL(v) preserve siblings and expiry.
  COPY kv (key, value) FROM 'prices.csv' WITH header = true;",
    ),
    (
        &["source"],
        "\
SOURCE 'file'
  Shell command (dunlin shell): executes the statements of a file.",
    ),
    (
        &["expand"],
        "\
EXPAND [ON | OFF]
  Shell command (dunlin shell): ON prints each column of a row on its own line, even if a table would fit.",
    ),
    (
        &["more"],
        "\
MORE
  Shell command (dunlin shell): shows the next page of the last SELECT. Pressing Enter does the same.",
    ),
    (
        &["quit", "exit"],
        "\
QUIT | EXIT
  Closes the connection after the reply.",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topic_names_are_unique_and_parse() {
        let mut names: Vec<_> = TOPICS.iter().flat_map(|(names, _)| names.iter()).collect();
        let count = names.len();
        names.sort();
        names.dedup();
        assert_eq!(names.len(), count);
        for name in names {
            assert!(text(Some(name)).is_some());
            let statement = crate::parse(&format!("HELP {name};")).unwrap();
            assert_eq!(statement, crate::Statement::Help(Some((*name).to_owned())));
        }
        assert!(text(None).is_some());
        assert_eq!(text(Some("nothing")), None);
    }
}
