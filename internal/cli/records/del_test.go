package records_test

import (
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

func TestScanBounds(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testScanBounds)
}

func testScanBounds(t *testing.T, f *clitest.Cluster) {
	f.PutAll("a", "b/1", "b/2", "b/3", "b/4", "b/5", "c")
	for args, want := range map[string]string{
		"b/": "b/1 b/2 b/3 b/4 b/5", "b/ --end b/3": "b/1 b/2", "--end b/5": "a b/1 b/2 b/3 b/4", "--start b/2 --end b/4": "b/2 b/3", "b/ --start b/4": "b/4 b/5", "x": "",
	} {
		if got := f.Keys(strings.Fields(args)...); got != want {
			t.Errorf("scan %s: %q, want %q", args, got, want)
		}
	}
	f.Run("scan", "b/", "--prefix", "c").Want(t, 2, `PREFIX is given twice: as the argument "b/" and with --prefix "c"`)
	f.Run("scan", "--start", "b", "--end", "a").Want(t, 2, `--end "a" is not after --start "b"`)
	f.Run("scan", "b/*").Want(t, 0, "a * has no special meaning")
	f.Run("scan", "a", "b").Want(t, 2, `unexpected argument "b"`)
}

func TestDelSeveral(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testDelSeveral)
}

func testDelSeveral(t *testing.T, f *clitest.Cluster) {
	f.PutAll("a", "b", "c", "d")
	f.Run("del", "a", "b").Want(t, 0, "2 of 2 keys now have no value")
	long := strings.Repeat("x", 5000)
	r := f.Run("del", "c", long, "d", "-w", "all").Want(t, 2, "2 of 3 keys now have no value", "was not deleted: ", "4096")
	if !strings.HasPrefix(r.Stdout, "2 of 3") || f.Keys() != "" {
		t.Errorf("%s%s, left %q", r.Stdout, r.Stderr, f.Keys())
	}
	doc := clitest.Decode(t, f.Run("del", "c", long, "-o", "json").Want(t, 2).Stdout)
	if failed := doc["failed"].([]any); doc["deleted"] != 1.0 || failed[0].(map[string]any)["error"].(map[string]any)["code"] != "InvalidArgument" {
		t.Errorf("document %v", doc)
	}
	f.Run("del", "a", "b", "--trace").Want(t, 2, "give one KEY")
	f.Run("del").Want(t, 2, "KEY is missing")
}

// Words that mean a thing to other tools do not become keys by mistake, and scripts can delete keys with such names.
func TestDelThings(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testDelThings)
}

func testDelThings(t *testing.T, f *clitest.Cluster) {
	f.Run("namespace", "create", "orders").Want(t, 0)
	f.Run("user", "add", "alice").Want(t, 0)
	answer := func(text string) func(*cli.App) {
		return func(a *cli.App) { a.InTerminal, a.ErrTerminal, a.Stdin = true, true, strings.NewReader(text) }
	}
	script := func(*cli.App) {}
	for _, tc := range []struct {
		args string
		in   func(*cli.App)
		code int
		want string
	}{
		{"delete namespace orders", script, 2, "to remove the namespace, type `kvctl namespace drop orders`; to delete the keys, put -- before them"},
		{"delete ns other orders --yes", script, 2, "can be keys or the namespace \"orders\""},
		{"delete table orders", script, 2, "type `kvctl namespace drop orders`"},
		{"remove node node1", script, 2, "type `kvctl node decommission node1`"},
		{"rm user alice", script, 2, "type `kvctl user rm alice`"},
		{"del backup s3://company/kvasir", script, 2, "type `kvctl backup delete s3://company/kvasir`"},
		{"del namespace orders", answer("\n"), 1, "kvctl del deletes keys. To remove a namespace, type `kvctl namespace drop orders`."},
		{"delete namespace nosuch", answer("n\n"), 1, "Do you want to delete the keys"},

		{"delete namespace orders", answer("y\n"), 0, "2 of 2 keys now have no value"},
		{"delete -- namespace orders", answer(""), 0, "2 of 2 keys now have no value"},
		{"delete namespace ordrs", script, 0, "are taken for keys, and deleted: to remove a namespace instead"},
		{"delete -- namespace orders", script, 0, "2 of 2 keys now have no value"},
		{"del namespace nosuch", script, 0, "2 of 2 keys now have no value"},
		{"del user session", script, 0, "2 of 2 keys now have no value"},
		{"del backup /no/such/directory", script, 0, "2 of 2 keys now have no value"},
		{"del orders namespace", script, 0, "2 of 2 keys now have no value"},
		{"del operation 3", answer(""), 0, "2 of 2 keys now have no value"}, // there is no command that deletes operations
		{"del namespace", script, 0, ""},
	} {
		words := strings.Fields(tc.args)
		f.PutAll("namespace", "orders", "user", "alice")
		f.RunWith(tc.in, words...).Want(t, tc.code, tc.want)
		if got := f.Keys(); tc.code != 0 && got != "alice namespace orders user" {
			t.Errorf("%s left %s", tc.args, got)
		}
	}
}

// A setting does not become a record by mistake.
func TestSetSetting(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testSetSetting)
}

func testSetSetting(t *testing.T, f *clitest.Cluster) {
	answer := func(text string) func(*cli.App) {
		return func(a *cli.App) { a.InTerminal, a.ErrTerminal, a.Stdin = true, true, strings.NewReader(text) }
	}
	f.RunWith(answer("\n"), "set", "config", "replace_after=5m").Want(t, 1, "type `kvctl config set replace_after=5m`", "nothing was changed")
	if got := f.Keys(); got != "" {
		t.Errorf("stored %s", got)
	}
	f.RunWith(answer("y\n"), "set", "config", "replace_after=5m").Want(t, 0)
	f.RunWith(answer(""), "set", "config", "colour=red").Want(t, 0)
	f.RunWith(answer(""), "set", "--", "config", "replace_after=5m").Want(t, 0)
	f.Run("set", "config", "replace_after=5m").Want(t, 0)
}

func TestDelPrefix(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testDelPrefix)
}

func testDelPrefix(t *testing.T, f *clitest.Cluster) {
	all := []string{"a", "b/1", "b/2", "b/3", "b/4", "b/5", "c"}
	f.PutAll(all...)
	terminal := func(answer string) func(*cli.App) {
		return func(a *cli.App) { a.InTerminal, a.ErrTerminal, a.Stdin = true, true, strings.NewReader(answer) }
	}
	for _, tc := range []struct {
		args, want string
		change     func(*cli.App)
		code       int
	}{
		{"--prefix b/", "--yes is missing", func(*cli.App) {}, 2},
		{"--all", "--yes is missing", func(*cli.App) {}, 2},
		{"--prefix= --yes", "--prefix is empty: to delete every record of the namespace, use --all", func(*cli.App) {}, 2},
		{"--prefix b/ --all --yes", "cannot be combined", func(*cli.App) {}, 2},
		{"a --prefix b/ --yes", "cannot be combined", func(*cli.App) {}, 2},
		{"--prefix b/", `Do you want to delete the 5 records whose keys begin with "b/" from namespace default?`, terminal("n\n"), 1},
		{"--all", "Do you want to delete everything in namespace default, 7 records?", terminal("\n"), 1},
	} {
		f.RunWith(tc.change, append([]string{"del"}, strings.Fields(tc.args)...)...).Want(t, tc.code, tc.want)
		if got := f.Keys(); got != strings.Join(all, " ") {
			t.Fatalf("del %s left %s", tc.args, got)
		}
	}
	f.RunWith(terminal("y\n"), "del", "--prefix", "b/").Want(t, 0, "deleted 5 records")
	if got := f.Keys(); got != "a c" {
		t.Errorf("left %q", got)
	}
	f.Run("del", "--prefix", "b/", "--yes").Want(t, 0, "deleted 0 records")
	if doc := clitest.Decode(t, f.Run("del", "--all", "--yes", "-o", "json").Want(t, 0).Stdout); doc["deleted"] != 2.0 || f.Keys() != "" {
		t.Errorf("%v, left %q", doc, f.Keys())
	}
	f.Run("del", "--all", "--yes", "-n", "nope").Want(t, 3, "there is no namespace")
}
