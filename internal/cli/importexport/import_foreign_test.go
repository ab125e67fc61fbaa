package importexport_test

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/parquet-go/parquet-go"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/importexport"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// Files of other databases are stored as a whole and exactly, from a file, a packed one or a pipe, or not at all.
func TestImportOfOtherDatabases(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testImportOfOtherDatabases)
}

func testImportOfOtherDatabases(t *testing.T, f *clitest.Cluster) {
	const etcd = `{"header":{"cluster_id":1,"revision":5},"kvs":[{"key":"YQ==","value":"/wA="},{"key":"Yg==","value":"dg==","lease":7587862094717370135}],"count":2}` + "\n"
	const dynamo = `{"Items":[{"p":{"S":"u"},"s":{"N":"9007199254740993"},"gone":{"NULL":true}},{"p":{"S":"u"},"s":{"N":"2"},"in":{"M":{"x":{"L":[{"N":"1"}]}}}}],"Count":2}` + "\n"
	const consul = "[\n\t{\n\t\t\"key\": \"a/é\",\n\t\t\"flags\": 7,\n\t\t\"value\": \"/wA=\"\n\t}\n]\n"
	items := map[string]string{"u/9007199254740993": `{"p":"u","s":9007199254740993,"gone":null}`, "u/2": `{"p":"u","s":2,"in":{"x":[1]}}`}
	for _, c := range []struct {
		in, args string
		code     int
		say      string
		want     map[string]string
	}{
		{etcd, "", 2, "nothing was stored", nil},
		{etcd, "--format jsonl", 2, "--lease-ttl 60s", nil},
		{etcd, "--lease-ttl 60s", 0, "as data of etcd", map[string]string{"a": "\xff\x00", "b": "v"}},
		{etcd, "--expires-field ttl --lease-ttl 60s", 2, "--expires-field needs a DynamoDB file", nil},
		{dynamo, "", 2, "--key-field PARTITION,SORT", nil},
		{dynamo, "--key-field p", 2, `several items have the key "u"`, nil},
		{dynamo, "--key-field p,s", 0, "as data of DynamoDB", items},
		{dynamo, "--key-field p,s", 0, "with 10 before 9", items},
		{dynamo, "--key-field p,s --sort-digits 3", 2, "cannot keep its order", nil},
		{dynamo, "--key-field p,s --sort-digits 16 --value-field p", 0, "", map[string]string{"u/9007199254740993": "u", "u/0000000000000002": "u"}},
		{dynamo[:len(dynamo)-30], "--key-field p,s", 1, "cannot read the input: malformed JSON", nil},
		{strings.Replace(dynamo, `"Count"`, `"NextToken"`, 1), "--key-field p,s", 1, "there are further records", items},
		{consul, "", 1, "use --partial", map[string]string{"a/é": "\xff\x00"}},
		{consul, "--partial", 0, "the flags of Consul are not stored", map[string]string{"a/é": "\xff\x00"}},
		{`{"key":"a","value":"1"}`, "--lease-ttl 60s", 2, "--lease-ttl needs the output of etcdctl get -w json", nil},
		{"a,1\n", "--lease-ttl 60s", 2, "--lease-ttl needs the output of etcdctl get -w json", nil},
		{"\"a\"\n\"\\x01\\xff\"\n-1\n", "--format redis", 0, "1 key stored", map[string]string{"a": "\x01\xff"}},
		{"\"a\"\n\"v\"\n-1\n", "--format redis --key-field a", 2, "cannot be used with redis", nil},
	} {
		var packed bytes.Buffer
		z := gzip.NewWriter(&packed)
		_, _ = io.WriteString(z, c.in)
		_ = z.Close()
		args := strings.Fields(c.args)
		for name, run := range map[string]func() clitest.Ran{
			"file": func() clitest.Ran { return f.Run(append([]string{"import", clitest.File(t, c.in)}, args...)...) },
			"packed": func() clitest.Ran {
				return f.Run(append([]string{"import", clitest.File(t, packed.String())}, args...)...)
			},
			"pipe": func() clitest.Ran {
				return f.RunWith(func(a *cli.App) { a.Stdin = strings.NewReader(c.in) }, append([]string{"import", "-"}, args...)...)
			},
		} {
			f.Clear()
			run().Want(t, c.code, c.say)
			if got := f.Values("default"); !maps.Equal(got, c.want) {
				t.Errorf("%s, %s: stored %q, want %q", name, c.args, got, c.want)
			}
		}
	}
	f.Clear()
	f.Run("import", clitest.File(t, etcd), "--lease-ttl", "1h").Want(t, 0)
	records := f.Records("default")
	kept, leased := records["a"], records["b"]
	if left := time.Until(leased.ExpiresAt); !kept.ExpiresAt.IsZero() || left <= 0 || left > time.Hour {
		t.Errorf("a expires at %s, b in %s", kept.ExpiresAt, left)
	}
}

// What etcdctl get prints without -w json is no table, whatever the values look like.
func TestImportOfKeysInTurn(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testImportOfKeysInTurn)
}

func testImportOfKeysInTurn(t *testing.T, f *clitest.Cluster) {
	for _, in := range []string{"user/1\nZoe, Rome\nuser/2\nAnn\n", "/a/1\n{\"x\": 1, \"y\": 2}\n/a/2\n\n/b/1\nv\n"} {
		if !importexport.KeysInTurn([]byte(in)) {
			t.Errorf("%q is not recognised", in)
		}
	}
	dump := "user/1\nZoe, Rome\nuser/2\nAnn\n"
	f.Run("import", clitest.File(t, dump)).Want(t, 2, "nothing was stored", "etcdctl get -w json")
	if got := f.Values("default"); len(got) > 0 {
		t.Errorf("stored %q", got)
	}
	f.Run("import", clitest.File(t, dump), "--format", "csv").Want(t, 0, "4 keys stored")
	for _, list := range []string{"user/1\nuser/2\nuser/3\nuser/4\n", "user/1,Zoe\nuser/2,Ann\n", "a\nb\na/1\nc\n", "a/1\nb\n", "\n\n\n\n", ""} {
		if importexport.KeysInTurn([]byte(list)) {
			t.Errorf("%q is taken for keys and values in turn", list)
		}
	}
}

// A record of a parquet file expires when its time has come in the zone of the file, which the file may not name.
func TestImportAsksForTheTimeZone(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testImportAsksForTheTimeZone)
}

func testImportAsksForTheTimeZone(t *testing.T, f *clitest.Cluster) {
	var out bytes.Buffer
	w := parquet.NewWriter(&out, parquet.NewSchema("x", parquet.Group{"expires": parquet.TimestampAdjusted(parquet.Millisecond, false), "key": parquet.String(), "value": parquet.String()}))
	noon := time.Date(2050, 7, 1, 12, 0, 0, 0, time.UTC)
	_, err := w.WriteRows([]parquet.Row{{parquet.Int64Value(noon.UnixMilli()).Level(0, 0, 0), parquet.ValueOf("a").Level(0, 0, 1), parquet.ValueOf("v").Level(0, 0, 2)}})
	if err := errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
	in := clitest.File(t, out.String())
	f.Run("import", in).Want(t, 2, "nothing was stored", "--time-zone")
	f.Run("import", in, "--time-zone", "Atlantis").Want(t, 2, "want the name of a time zone")
	f.Run("import", clitest.File(t, "a,1\n"), "--time-zone", "UTC").Want(t, 2, "--time-zone needs a parquet file")
	if got := f.Values("default"); len(got) > 0 {
		t.Errorf("stored %q", got)
	}
	f.Run("import", in, "--time-zone", "-05:00").Want(t, 0, "1 key stored")
	at := f.Records("default")["a"].ExpiresAt
	if !at.Round(time.Hour).Equal(noon.Add(5 * time.Hour)) {
		t.Errorf("expires at %s", at.UTC())
	}
}
