// Shopping carts that keep concurrent additions: `go run . [HOST]`. See README.md.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"slices"
	"sync"

	gocql "github.com/apache/cassandra-gocql-driver/v2"
)

const carts, writers, itemsPerWriter = 10, 4, 5

// read returns the items of all siblings, and their context. Both are empty for a new cart.
func read(session *gocql.Session, cart string) (items []string, context string, err error) {
	rows := session.Query("SELECT value, CONTEXT(value) FROM kv WHERE key = ?", cart).Iter()
	var value []byte
	for rows.Scan(&value, &context) {
		var sibling []string
		if err := json.Unmarshal(value, &sibling); err != nil {
			return nil, "", errors.Join(err, rows.Close())
		}
		items = append(items, sibling...)
	}

	slices.Sort(items)
	return slices.Compact(items), context, rows.Close()
}

// add adds an item. The write replaces only the siblings that were read.
func add(session *gocql.Session, cart, item string) error {
	items, context, err := read(session, cart)
	if err != nil {
		return err
	}
	value, err := json.Marshal(append(items, item))
	if err != nil {
		return err
	}
	return session.Query("INSERT INTO kv (key, value) VALUES (?, ?) USING CONTEXT ?", cart, value, context).Exec()
}

// race lets all writers fill a new cart at once, and returns the number of items in it.
func race(session *gocql.Session) int {
	cart := "cart-" + gocql.TimeUUID().String()
	var running sync.WaitGroup
	for writer := range writers {
		running.Go(func() {
			for number := range itemsPerWriter {
				if err := add(session, cart, fmt.Sprintf("item-%d-%d", writer, number)); err != nil {
					log.Fatal(err)
				}
			}
		})
	}
	running.Wait()

	items, _, err := read(session, cart)
	if err != nil {
		log.Fatal(err)
	}
	return len(items)
}

func main() {
	cluster := gocql.NewCluster("127.0.0.1")
	if len(os.Args) > 1 {
		cluster.Hosts = os.Args[1:]
	}
	cluster.Keyspace = "dunlin"
	cluster.Consistency = gocql.Quorum
	session, err := cluster.CreateSession()
	if err != nil {
		log.Fatal(err)
	}
	defer session.Close()

	kept := 0
	for range carts {
		kept += race(session)
	}
	fmt.Printf("kept %d of %d items\n", kept, carts*writers*itemsPerWriter)
}
