package main

import "strings"

func rejected(err error, words string) {
	if err == nil || !strings.Contains(err.Error(), words) {
		fail("expected %q, found %v", words, err)
	}
}

func readAs(node, user, password string) error {
	session, err := connect(node, login(user, password))
	if err != nil {
		return err
	}
	defer session.Close()
	return session.Query("SELECT * FROM dunlin.kv").Exec()
}

// roles is ../roles.py in Go.
func roles(nodes []string, superuser string) {
	const password = "a long 'one'"
	var admin client
	step("the superuser creates a role", func() string {
		var err error
		admin, err = connect(nodes[1], login("admin", superuser))
		check(err)
		admin.run("DROP ROLE IF EXISTS gocql")
		admin.run("CREATE ROLE gocql WITH PASSWORD = 'a long ''one''' AND LOGIN = true")
		admin.run("LIST ROLES")
		return ""
	})
	step("wrong credentials are rejected", func() string {
		rejected(readAs(nodes[0], "gocql", "wrong"), "Provided username and/or password are incorrect")
		return ""
	})
	step("a role is limited to its permissions", func() string {
		rejected(readAs(nodes[0], "gocql", password), "User gocql has no SELECT permission on <table dunlin.kv>")
		admin.run("GRANT SELECT ON dunlin.kv TO gocql")
		admin.run("LIST ALL PERMISSIONS OF gocql")
		check(readAs(nodes[0], "gocql", password))
		return ""
	})
}
