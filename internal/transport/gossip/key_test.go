package gossip

import "testing"

func TestRequireKey(t *testing.T) {
	for _, c := range []struct {
		hasTLS      bool
		listen, key string
		refused     bool
	}{
		{true, "0.0.0.0:7402", "", true},
		{true, ":7402", "", true},
		{true, "kv1:7402", "", true},
		{true, "0.0.0.0:7402", "a key", false},
		{true, "127.0.0.1:7402", "", false},
		{true, "[::1]:7402", "", false},
		{true, "localhost:7402", "", false},
		{false, "0.0.0.0:7402", "", false},
	} {
		if err := RequireKey(c.hasTLS, c.listen, c.key); (err != nil) != c.refused {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
