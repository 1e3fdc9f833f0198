package main

import (
	"maps"
	"time"

	"github.com/gocql/gocql"
)

// follow applies changes until the mirror is as expected at the end of a page, and returns that page's token.
func follow(rows *gocql.Iter, mirror, expected map[int]string) string {
	var change, value, token string
	var key int
	for end := time.Now().Add(timeout); time.Now().Before(end) && rows.Scan(&change, &key, &value, &token); {
		switch {
		case change == "reset":
			clear(mirror)
		case change == "row":
			mirror[key] = value
		case change == "delete":
			delete(mirror, key)
		case change == "caught_up" && maps.Equal(mirror, expected):
			return token
		}
	}
	fail("the mirror is %v, expected %v: %v", mirror, expected, rows.Close())
	return ""
}

func watchByPaging(session client) {
	const insert = "INSERT INTO gocql.watched (k, v) VALUES (?, ?)"
	session.run("CREATE TABLE gocql.watched (k int PRIMARY KEY, v text)")
	for key := range 3 {
		session.run(insert, key, "old")
	}
	rows := session.Query("WATCH * FROM gocql.watched").PageSize(2).Iter()
	mirror := map[int]string{-1: "removed by the reset"}
	follow(rows, mirror, map[int]string{0: "old", 1: "old", 2: "old"})
	// A page without changes must not end the iteration.
	follow(rows, mirror, maps.Clone(mirror))
	session.run(insert, 1, "new")
	token := follow(rows, mirror, map[int]string{0: "old", 1: "new", 2: "old"})
	check(rows.Close())

	// The poll that the driver has prefetched may receive this deletion. The token must still deliver it.
	session.run("DELETE FROM gocql.watched WHERE k = 0")
	mirror[-1] = "kept"
	// The driver sends no bound values with a statement whose verb it does not know.
	if session.Query("WATCH * FROM gocql.watched USING SINCE ?", token).Exec() == nil {
		fail("a marker without a value was accepted")
	}
	rows = session.Query("WATCH * FROM gocql.watched USING SINCE '" + token + "'").Iter()
	follow(rows, mirror, map[int]string{-1: "kept", 1: "new", 2: "old"})
	check(rows.Close())
}
