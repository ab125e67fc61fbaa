package redis

import "testing"

func TestEventsFor(t *testing.T) {
	for _, c := range []struct {
		name     string
		pattern  bool
		database string
		expired  bool
	}{
		{"news", false, "", false},
		{"__key", false, "", false},
		{"__keyspace@0__:a@1__:b", false, "0", true},
		{"__keyevent@my_shop__:expired", false, "my_shop", true},
		{"__keyevent@1__:del", false, "1", false},
		{"*", true, "", false},
		{"__keyboard*", true, "", false},
		{"__key*__:*", true, "own", true},
		{"__key*@1__:*", true, "1", true},
		{"__keyevent@*", true, "own", true},
		{"__keyevent@2__*", true, "2", true},
		{"__keyevent@*__:del", true, "own", false},
		{"__keyspace@*__:a@1__:*", true, "own", true},
	} {
		if database, expired := eventsFor([]byte(c.name), c.pattern, "own"); database != c.database || expired != c.expired {
			t.Errorf("%s is for database %q, and for expired: %t", c.name, database, expired)
		}
	}
}
