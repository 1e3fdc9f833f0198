// Tests gocql, as ../steps.py tests the Python drivers; started by ../run.py. The nodes' addresses are in DUNLIN_NODES.
// With a superuser's password in DUNLIN_SUPERUSER it tests authentication instead, as ../roles.py does.
package main

import (
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/gocql/gocql"
)

// Maximum duration of a schema change. A driver that sees no schema agreement waits for a minute.
const ddlWithin = 5 * time.Second

func definitions(session client) {
	for _, text := range []string{
		// Another version of the driver may have run before.
		"DROP KEYSPACE IF EXISTS gocql",
		"CREATE KEYSPACE gocql WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}",
		"CREATE TABLE gocql.plain (k text PRIMARY KEY, v text) WITH conflicts = 'siblings'",
		"CREATE TABLE gocql.many (k bigint PRIMARY KEY, v text)",
		"ALTER TABLE gocql.many WITH comment = 'rows'",
	} {
		began := time.Now()
		session.run(text)
		if took := time.Since(began); took > ddlWithin {
			fail("%s for %s", took, text)
		}
	}
	until("the driver knows the new tables", timeout, func() bool { return session.knows("plain") && session.knows("many") })
}

// statements are all prepared by the driver, also those without values.
func statements(session client) {
	session.run("INSERT INTO gocql.plain (k, v) VALUES ('a', 'simple')")
	session.run("INSERT INTO gocql.plain (k, v) VALUES (?, ?) USING TTL ?", "b", "it's bound", 1000)
	same(session.rows("SELECT v, TTL(v) AS left FROM gocql.plain WHERE k = ?", "a"), []string{"simple|0"})
	same(session.rows("SELECT v FROM gocql.plain WHERE k = ?", "b"), []string{"it's bound"})
	among := session.rows("SELECT k FROM gocql.plain WHERE k IN ?", []string{"a", "b", "none"})
	slices.Sort(among)
	same(among, []string{"a", "b"})
	session.run("DELETE FROM gocql.plain WHERE k = 'a'")
	same(session.rows("SELECT v FROM gocql.plain WHERE k = ?", "a"), []string{})
	if err := session.Query("SELECT * FROM gocql.none").Exec(); err == nil || !strings.Contains(err.Error(), "none") {
		fail("reading a missing table: %v", err)
	}
}

func everyType(session client) {
	for name, values := range types {
		table := "gocql.t_" + name
		session.run(fmt.Sprintf("CREATE TABLE %s (k %s PRIMARY KEY, v %s)", table, name, name))
		for _, key := range values {
			// No key is empty.
			if of := reflect.ValueOf(key); (of.Kind() == reflect.String || of.Kind() == reflect.Slice) && of.Len() == 0 {
				continue
			}
			for _, value := range values {
				session.run("INSERT INTO "+table+" (k, v) VALUES (?, ?)", key, value)
				same(session.rows("SELECT k, v FROM "+table+" WHERE k = ?", key), []string{fmt.Sprintf("%v|%v", key, value)})
			}
		}
		session.run("DROP TABLE " + table)
	}
}

func columns(session client) {
	session.run("CREATE TABLE gocql.wide (k text PRIMARY KEY, a text, b int, at timestamp)")
	// The zero value, as in a struct whose field was never set.
	session.run("INSERT INTO gocql.wide (k, a, at) VALUES ('x', 'one', ?)", time.Time{})
	session.run("UPDATE gocql.wide SET b = ? WHERE k = 'x'", 2)
	same(session.rows("SELECT * FROM gocql.wide"), []string{fmt.Sprintf("x|one|%v|2", time.Time{})})
}

func partitions(session client) {
	const partition = "FROM gocql.chat WHERE room = 'a' AND day = 1"
	const insert = "INSERT INTO gocql.chat (room, day, seq) VALUES ('a', 1, ?);"
	session.run("CREATE TABLE gocql.chat (room text, day int, seq int, PRIMARY KEY ((room, day), seq))")
	// The driver prepares the text of a batch as one statement, here over two tables.
	other := "DELETE FROM gocql.many WHERE k = ?;"
	session.run("BEGIN BATCH "+strings.Repeat(insert, 4)+other+" APPLY BATCH", 1, 2, 3, 4, -1)
	session.run("DELETE "+partition+" AND seq < ?", 2)
	found, err := read(session.Query("SELECT seq " + partition + " ORDER BY seq DESC").PageSize(2).Iter())
	check(err)
	same(found, []string{"4", "3", "2"})
}

// pages reads with both clients, one of which uses compression.
func pages(sessions ...client) {
	const total = 5000
	expected := []string{}
	for n := range total {
		expected = append(expected, fmt.Sprintf("%d|row %d", n, n))
	}
	slices.Sort(expected)
	for start := 0; start < total; start += 50 {
		written := make(chan error)
		for n := start; n < start+50; n++ {
			insert := sessions[n%len(sessions)].Query("INSERT INTO gocql.many (k, v) VALUES (?, ?)", n, fmt.Sprintf("row %d", n))
			go func() { written <- insert.Exec() }()
		}
		for range 50 {
			check(<-written)
		}
	}
	for _, session := range sessions {
		found, err := read(session.Query("SELECT k, v FROM gocql.many").PageSize(300).Iter())
		check(err)
		slices.Sort(found)
		same(found, expected)
	}
}

func batch(session client) {
	all := session.NewBatch(gocql.UnloggedBatch)
	keys, expected := []string{}, []string{}
	for n := range 20 {
		keys = append(keys, fmt.Sprintf("batch %02d", n))
		expected = append(expected, fmt.Sprintf("%s|value %d", keys[n], n))
		all.Query("INSERT INTO gocql.plain (k, v) VALUES (?, ?)", keys[n], fmt.Sprintf("value %d", n))
	}
	check(session.ExecuteBatch(all))
	found := session.rows("SELECT k, v FROM gocql.plain WHERE k IN ?", keys)
	slices.Sort(found)
	same(found, expected)
}

func collections(session client) {
	type place struct {
		City string `cql:"city"`
	}
	session.run("CREATE TYPE gocql.place (city text)")
	session.run("CREATE TABLE gocql.carts (k int PRIMARY KEY, l list<frozen<place>>)")
	// With a fixed timestamp, a repeated append is applied once.
	add := session.Query("UPDATE gocql.carts SET l = l + ? WHERE k = 1", []place{{"Oslo"}}).WithTimestamp(time.Now().UnixMicro())
	check(add.Exec())
	check(add.Exec())
	var found []place
	check(session.Query("SELECT l FROM gocql.carts WHERE l CONTAINS ? ALLOW FILTERING", place{"Oslo"}).Scan(&found))
	same(found, []place{{"Oslo"}})
	same(session.rows("SELECT sum(k) FROM gocql.carts"), []string{"1"})
}

func conditions(session client) {
	const insert = "INSERT INTO gocql.seats (k, seat, owner) VALUES (1, ?, ?) IF NOT EXISTS"
	session.run("CREATE TABLE gocql.seats (k int, seat int, owner text, PRIMARY KEY (k, seat))")
	// The columns of one prepared statement's result depend on its outcome.
	for _, expected := range []map[string]any{{}, {"k": 1, "seat": 7, "owner": "ann"}} {
		found := map[string]any{}
		applied, err := session.Query(insert, 7, "ann").SerialConsistency(gocql.LocalSerial).MapScanCAS(found)
		check(err)
		same([]any{applied, found}, []any{len(expected) == 0, expected})
	}
	session.run(insert, 7, "bob")
	both, found := session.NewBatch(gocql.LoggedBatch), map[string]any{}
	both.Query(insert, 7, "bob")
	both.Query(insert, 8, "bob")
	applied, _, err := session.MapExecuteBatchCAS(both, found)
	check(err)
	same([]any{applied, found["owner"]}, []any{false, "ann"})
}

func counters(session client) {
	const add = "UPDATE gocql.views SET n = n + ? WHERE k = ?"
	session.run("CREATE TABLE gocql.views (k int PRIMARY KEY, n counter)")
	session.run(add, 5, 1)
	both := session.NewBatch(gocql.CounterBatch)
	both.Query(add, -2, 1)
	both.Query(add, 7, 2)
	check(session.ExecuteBatch(both))
	same(session.rows("SELECT n FROM gocql.views WHERE k IN (1, 2)"), []string{"3", "7"})
}

func siblings(session client) {
	const write = "INSERT INTO gocql.plain (k, v) VALUES (?, ?) USING CONTEXT ?"
	var context, value string
	check(session.Query("SELECT CONTEXT(v) FROM gocql.plain WHERE k = 'cart'").Scan(&context))
	for _, value := range []string{"milk", "bread"} {
		same(len(session.rows(write, "cart", value, context)), 1)
	}
	same(len(session.rows("SELECT v, CONTEXT(v) FROM gocql.plain WHERE k = 'cart'")), 2)
	same(session.rows("SELECT v FROM gocql.plain WHERE k = 'cart'"), []string{"bread"})
	check(session.Query("SELECT v, CONTEXT(v) FROM gocql.plain WHERE k = 'cart'").Scan(&value, &context))
	session.run(write, "cart", "milk, bread", context)
	same(session.rows("SELECT v FROM gocql.plain WHERE k = 'cart'"), []string{"milk, bread"})
}

// changedTable has another client drop and recreate a table that prepared statements refer to.
func changedTable(session, other client) {
	const read, write = "SELECT * FROM gocql.changing WHERE k = ?", "INSERT INTO gocql.changing (k, v) VALUES (?, ?)"
	session.run("CREATE TABLE gocql.changing (k text PRIMARY KEY, v text)")
	session.run(write, "a", "eight888")
	// On each node.
	for range 6 {
		same(session.rows(read, "a"), []string{"a|eight888"})
	}
	other.run("DROP TABLE gocql.changing")
	other.run("CREATE TABLE gocql.changing (k text PRIMARY KEY, number bigint)")
	other.run("INSERT INTO gocql.changing (k, number) VALUES ('a', 7)")
	for range 6 {
		same(session.rows(read, "a"), []string{"a|7"})
	}
	if session.Query(write, "a", "no number").Exec() == nil {
		fail("a write to a dropped column was accepted")
	}
	same(session.rows(read, "a"), []string{"a|7"})
	// Another type of the same width, which the other client prepares first on each node.
	other.run("DROP TABLE gocql.changing")
	other.run("CREATE TABLE gocql.changing (k text PRIMARY KEY, number double)")
	other.run("INSERT INTO gocql.changing (k, number) VALUES ('a', 0.5)")
	for _, reader := range []client{other, session} {
		for range 6 {
			same(reader.rows(read, "a"), []string{"a|0.5"})
		}
	}
}

func events(session, other client) {
	other.run("CREATE TABLE gocql.told (k text PRIMARY KEY, v text)")
	until("a table that another client created is known", timeout, func() bool { return session.knows("told") })
	other.run("DROP TABLE gocql.told")
	until("a table that another client dropped is gone", timeout, func() bool { return !session.knows("told") })
}

func killedNode(session client, nodes []string) string {
	session.run("CREATE TABLE gocql.load (k text PRIMARY KEY, v bigint) WITH conflicts = 'siblings'")
	load := startLoad(session)
	time.Sleep(time.Second)
	// Kill the contact point, which has the driver's control connection.
	ask("kill 2")
	until("the killed node is down for the driver", timeout, func() bool { return !slices.Contains(session.up(), nodes[1]) })
	time.Sleep(time.Second)
	ask("start 2")
	until("the node is up again for the driver", 2*timeout, func() bool { return len(session.up()) == len(nodes) })
	time.Sleep(time.Second)
	return load.end()
}

func main() {
	nodes := strings.Split(os.Getenv("DUNLIN_NODES"), ",")
	if password := os.Getenv("DUNLIN_SUPERUSER"); password != "" {
		roles(nodes, password)
		return
	}
	var session, other client
	quiet := func(run func()) func() string { return func() string { run(); return "" } }
	// Not for old versions, whose default timeout of 0.6 s is too short for a busy machine.
	if slices.Contains(os.Args, "--defaults") {
		step("connect with default settings", quiet(func() {
			plain, err := gocql.NewCluster(nodes[0]).CreateSession()
			check(err)
			defer plain.Close()
			check(plain.Query("SELECT * FROM dunlin.kv").Exec())
		}))
	}
	step("connect through one node, see three", quiet(func() {
		var err error
		session, err = connect(nodes[1], asItIs)
		check(err)
		other, err = connect(nodes[2], compressed)
		check(err)
		until("the driver sees all nodes up", timeout, func() bool { return slices.Equal(session.up(), nodes) })
	}))
	step("schema changes reach agreement immediately", quiet(func() { definitions(session) }))
	step("simple and prepared statements", quiet(func() { statements(session) }))
	step("round trip of every type", quiet(func() { everyType(session) }))
	step("several value columns, partially written", quiet(func() { columns(session) }))
	step("slices and deletions in a partition", quiet(func() { partitions(session) }))
	step("collections, a user type, a filter and an aggregate", quiet(func() { collections(session) }))
	step("5,000 rows in pages", quiet(func() { pages(session, other) }))
	step("a batch", quiet(func() { batch(session) }))
	step("conditional statements and batches", quiet(func() { conditions(session) }))
	step("counters", quiet(func() { counters(session) }))
	step("WATCH by paging, and resumed from a token", quiet(func() { watchByPaging(session) }))
	step("siblings created and resolved", quiet(func() { siblings(session) }))
	step("prepared statements on a recreated table", quiet(func() { changedTable(session, other) }))
	step("schema change events", quiet(func() { events(session, other) }))
	step("a node killed and restarted under load", func() string { return killedNode(session, nodes) })
}
