package importexport_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/xuri/excelize/v2"
	"golang.org/x/text/encoding/unicode"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

func TestImport(t *testing.T) {
	for name, c := range map[string]struct {
		args    string
		in      string
		code    int
		want    map[string]string
		talk    []string
		summary string
	}{
		"tsv": {
			"--format tsv", "a\t1\t2\nb\t\nc", 0,
			map[string]string{"a": "1\t2", "b": "", "c": ""}, nil, "imported 3 rows",
		},
		"third column": {
			"--format tsv --key-column 3", "1\t2\ta\tx\n", 0, map[string]string{"a": "1\t2\tx"}, nil, "1 key stored",
		},
		"csv by name": {
			"--format csv --header --key-column email", "name,email\r\n\"A, B\",a@x\r\n", 0, map[string]string{"a@x": "A, B"}, nil, "1 key stored",
		},
		"csv by number, with header": {
			"--format csv --header --key-column 2", "name,email\nA,a@x\n", 0, map[string]string{"a@x": "A"}, nil, "imported 1 row ",
		},
		"columns named by numbers": {
			"--format csv --header", ",0,1\na,x,y\n", 0, map[string]string{"a": "x,y"}, nil, "1 key stored",
		},
		"keys that are objects": {
			"--format tsv", "{\"id\":1}\t\n[{\"id\":2}]\ty\n", 0, map[string]string{`{"id":1}`: "", `[{"id":2}]`: "y"}, nil, "2 keys stored",
		},
		"a value longer than what is read first": {
			"--key-field id --value-field n", "{\"id\":\"a\",\"x\":\"" + strings.Repeat("x, ", 600_000) + "\",\"n\":1}\n{\"id\":\"b\",\"n\":2}\n", 0,
			map[string]string{"a": "1", "b": "2"}, nil, "2 keys stored",
		},
		"a column named key": {
			"--format csv --header", "Value,Key\n1,a\n2,b\n", 0, map[string]string{"a": "1", "b": "2"}, nil, "2 keys stored",
		},
		"jsonl": {
			"--format jsonl", "{\"key\":\"a\",\"value\":\"1\"}\n{\"key_base64\":\"/w==\",\"value_base64\":\"/g==\"}\n", 0,
			map[string]string{"a": "1", "\xff": "\xfe"}, nil, "2 keys stored",
		},
		"last row wins": {
			"--format tsv", "a\t1\nb\t1\na\t2\na\t3\n", 0, map[string]string{"a": "3", "b": "1"}, nil, "2 keys stored, 2 duplicates, 0 refused",
		},
		"a guessed key that is not unique": {
			"--format csv --header", "customer,order\nann,1\nann,2\n", 1, map[string]string{"ann": "2"}, []string{"later rows have replaced 1 row"}, "1 duplicate",
		},
		"a guessed key without a header": {
			"--format tsv", "ann\t1\tlamp\nann\t2\tbook\n", 1, map[string]string{"ann": "2\tbook"}, []string{"--key-column"}, "1 duplicate",
		},
		"a chosen key that is not unique": {
			"--format csv --header --key-column 1", "customer,order\nann,1\nann,2\n", 0, map[string]string{"ann": "2"}, nil, "1 duplicate",
		},
		"a column named key that is not unique": {
			"--format csv --header", "key,order\nann,1\nann,2\n", 0, map[string]string{"ann": "2"}, nil, "1 duplicate",
		},
		"refused": {
			"--format tsv", "a\t1\n\t2\n" + strings.Repeat("k", 5000) + "\t3\nb\t4\nc\t" + strings.Repeat("v", 2<<20) + "\n", 1,
			map[string]string{"a": "1", "b": "4"},
			[]string{"line 2: the key is empty", "line 3: the key has 5000 bytes: the limit is 4096", "line 5: the value has 2097152 bytes: the limit is 1048576"},
			"imported 5 rows in", // and so on
		},
		"refused csv": {
			"--format csv --key-column 2", "1,a\n1\n\"x\"y,b\n2,c\n", 1, map[string]string{"a": "1", "c": "2"},
			[]string{"line 2: the row has 1 columns, but the key is in column 2", "line 3: malformed row"}, "2 keys stored, 0 duplicates, 2 refused",
		},
		"refused jsonl": {
			"--format jsonl", "nonsense\n{\"key\":\"a\",\"value\":\"1\"}\n", 1, map[string]string{"a": "1"}, []string{"line 1: malformed JSON"}, "1 refused",
		},
		"nothing": {"--format tsv", "", 0, map[string]string{}, nil, "imported 0 rows"},
	} {
		t.Run(name, func(t *testing.T) {
			clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
				args := strings.Fields(c.args)
				r := f.Run(append([]string{"import", clitest.File(t, c.in)}, args...)...).Want(t, c.code, append(c.talk, c.summary)...)
				if got := f.Values("default"); !maps.Equal(got, c.want) {
					t.Errorf("stored %q, want %q", got, c.want)
				}
				if r.Stdout != "" {
					t.Errorf("stdout is %q", r.Stdout)
				}
				// Again, from stdin, into the same records.
				f.RunWith(func(a *cli.App) { a.Stdin = strings.NewReader(c.in) }, append([]string{"import", "-"}, args...)...).Want(t, c.code, c.talk...)
				if got := f.Values("default"); !maps.Equal(got, c.want) {
					t.Errorf("run again, stored %q, want %q", got, c.want)
				}
			})
		})
	}
}

func TestImportForPrograms(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testImportForPrograms)
}

func testImportForPrograms(t *testing.T, f *clitest.Cluster) {
	r := f.Run("import", clitest.File(t, "a\t1\n\t2\na\t3\n"), "--format", "tsv", "-o", "json").Want(t, 1)
	if got := clitest.Decode(t, r.Stdout); got["rows"] != 3.0 || got["stored"] != 1.0 || got["duplicates"] != 1.0 || got["refused"] != 1.0 {
		t.Errorf("summary %v", got)
	}
	line, _, _ := strings.Cut(r.Stderr, "\n")
	if got := clitest.Decode(t, line); got["code"] != "InvalidArgument" || got["details"].(map[string]any)["line"] != "2" {
		t.Errorf("refused row: %v", got)
	}
}

// A table gives the same records however it was saved, or stores nothing and names the flag that reads it.
func TestImportAsSaved(t *testing.T) {
	const clean = "key,value\nzoë,Łódź\nann,Rome\n"
	inUTF16 := func(order unicode.Endianness, mark unicode.BOMPolicy) string {
		text, err := unicode.UTF16(order, mark).NewEncoder().String(clean)
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		for _, c := range []struct{ name, text, flag string }{
			{"clean", clean, ""},
			{"semicolons", strings.ReplaceAll(clean, ",", ";"), ""},
			{"UTF-8 with a mark", "\ufeff" + clean, ""},
			{"UTF-16LE with a mark", inUTF16(unicode.LittleEndian, unicode.UseBOM), ""},
			{"UTF-16BE with a mark", inUTF16(unicode.BigEndian, unicode.UseBOM), ""},
			{"blank rows", strings.ReplaceAll(clean, "\n", "\n\n,\n"), ""},
			{"a title", "Customers\n" + clean, "--skip-lines 1"},
			{"UTF-16LE without a mark", inUTF16(unicode.LittleEndian, unicode.IgnoreBOM), "--encoding utf-16le"},
			{"UTF-16BE without a mark", inUTF16(unicode.BigEndian, unicode.IgnoreBOM), "--encoding utf-16be"},
		} {
			exported := func() string { return f.Run("export", "--format", "jsonl").Want(t, 0).Stdout }
			args, flag := []string{"import", clitest.File(t, c.text)}, strings.Fields(c.flag)
			if len(flag) > 0 {
				f.Run(args...).Want(t, 2, flag...)
				if got := exported(); got != "" {
					t.Errorf("%s: the refused import stored %s", c.name, got)
				}
			}
			f.Run(append(args, flag...)...).Want(t, 0, "2 keys stored")
			for key, want := range map[string]string{"zoë": "Łódź", "ann": "Rome"} {
				if got := f.Run("get", key).Want(t, 0).Stdout; got != want {
					t.Errorf("%s: %s is %q, want %q", c.name, key, got, want)
				}
				f.Run("del", key).Want(t, 0)
			}
		}
	})
}

// Files as people write them are imported without a flag, or the import says what it has not understood.
func TestImportAsTyped(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		for i, c := range []struct{ format, text string }{
			{"tsv", "key\tvalue\n%d\ton\n"}, {"csv", "\ufeffKey;VALUE\r\n%d;on\r\n"}, {"csv", "value,key\non,%d\n"},
			{"csv", "\"key\",\"value\"\n%d,on"}, {"csv", "key, value\n%d, on\n"}, {"csv", "key,value,\n%d,on,\n"},
		} {
			f.Run("import", clitest.File(t, fmt.Sprintf(c.text, i)), "--format", c.format).Want(t, 0, "line 1 is taken as the header", "1 key stored")
			if got := f.Run("get", fmt.Sprint(i)).Want(t, 0).Stdout; got != "on" {
				t.Errorf("%q is stored as %q", c.text, got)
			}
		}
		f.Run("import", clitest.File(t, "Flags,\nkey,value\na,b\n")).Want(t, 2, "--skip-lines 1")
		f.Run("get", "key").Want(t, 3)
		f.Run("import", clitest.File(t, "// exported today\n[\n{\"key\": \"a\", \"value\": 1}\n]\n"), "--format", "json").Want(t, 2, "begins with a comment")
		f.Run("import", clitest.File(t, `{"key": "a", "value": {"x": 1, "x": 2}}`), "--format", "json").Want(t, 0, "1 key stored")
		f.Run("import", clitest.File(t, "id;price\na;12,5\nb;1 234,75\n"), "--header", "--value-as", "json-numbers").Want(t, 0, `line 3 has "1 234,75"`)
		f.Run("import", clitest.File(t, "key,value\na,b\n"), "--header=false").Want(t, 0, "2 keys stored")
		f.Run("import", clitest.File(t, "key,value\n")).Want(t, 0, "0 keys stored", "the input has no rows")
		f.Run("import", clitest.File(t, "key\tvalue")).Want(t, 0, "0 keys stored", "the input has no rows")

		for _, format := range []string{"csv", "tsv", "jsonl", "json"} {
			for _, text := range []string{"", "\n\n", "\ufeff"} {
				f.Run("import", clitest.File(t, text), "--format", format).Want(t, 0, "the input has no rows")
			}
		}

		r := f.Run("import", clitest.File(t, "id,name,mass,price,stock,size\na,Ann,2.5,$3,1,4\nb,Bo,1.250E+01,$4,n/a,5\nc,7,3,$5,2,6\n"), "--header", "--value-as", "json-numbers").
			Want(t, 0, "numbers in size", `column mass stays text, because line 3 has "1.250E+01"`, `column price stays text, because line 2 has "$3"`,
				`column stock stays text, because line 3 has "n/a"`)
		if strings.Contains(r.Stderr, "column name") {
			t.Errorf("a column of texts is reported: %s", r.Stderr)
		}
	})
}

func TestImportProblems(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testImportProblems)
}

func testImportProblems(t *testing.T, f *clitest.Cluster) {
	f.Run("import", "/nowhere/rows", "--format", "tsv").Want(t, 1, "no such file")
	f.Run("import", t.TempDir(), "--format", "tsv").Want(t, 1, "is a directory")
	f.Run("import", clitest.File(t, ""), "--format", "csv", "--header").Want(t, 1, "no header row")
	f.Run("import", clitest.File(t, "a,b\n"), "--format", "csv", "--header", "--key-column", "c").Want(t, 2, "--key-column", "a, b")
	f.Run("import", clitest.File(t, "a,a\n"), "--format", "csv", "--header", "--key-column", "a").Want(t, 2, "several columns")
	f.Run("import", clitest.File(t, "a\tb\n"), "--format", "tsv", "-n", "nope").Want(t, 3, "nope", "run it again")
	f.Run("import", clitest.File(t, "{\"key\":\"a\",\"value\":\"b\"}"), "--format", "jsonl", "--key-column", "1").Want(t, 0, "has no effect with jsonl")
	f.Run("import", clitest.File(t, "a\tb\n"), "--format", "tsv", "-w", "40%").Want(t, 0)
}

// TestImportLimits: what the cluster refuses although kvctl did not is one row's
// problem; what it cannot do now is everybody's.
func TestImportLimits(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testImportLimits)
}

func testImportLimits(t *testing.T, f *clitest.Cluster) {
	clitest.Intercept(f, func(r *kvv1.BatchRequest) error {
		for i, op := range r.GetOperations() {
			if strings.HasPrefix(string(op.GetValue()), "bad") {
				return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "I do not like it").With("operation", i)
			}
		}
		return nil
	})
	f.Run("import", clitest.File(t, "a\t1\nb\tbad\nc\t3\nd\tbad\n"), "--format", "tsv").Want(t, 1, "line 2: I do not like it", "line 4: I do not like it", "2 keys stored, 0 duplicates, 2 refused")

	clitest.Intercept(f, func(*kvv1.BatchRequest) error {
		return kverror.Errorf(codes.Unavailable, kverror.ReasonNotEnoughReplicas, "1 of 3 slots are live")
	})
	f.Run("import", clitest.File(t, "a\t1\n"), "--format", "tsv", "--timeout", "1s").Want(t, 4, "1 of 3 slots are live", "run it again", "0 keys stored")
}

// TestImportSmallBatches: a batch is never above the cluster's limit.
func TestImportSmallBatches(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testImportSmallBatches)
}

func testImportSmallBatches(t *testing.T, f *clitest.Cluster) {
	f.Run("config", "set", "max_value_bytes", "100").Want(t, 0)
	f.Run("config", "set", "max_batch_bytes", "100").Want(t, 0)
	var in strings.Builder
	for i := range 300 {
		fmt.Fprintf(&in, "%03d\t%s\n", i, strings.Repeat("v", i%90))
	}
	in.WriteString("abcd\t" + strings.Repeat("v", 100) + "\n") // fits only as a batch of its own
	f.Run("import", clitest.File(t, in.String()), "--format", "tsv").Want(t, 0, "301 keys stored, 0 duplicates, 0 refused")
}

// TestImportOrder: batches are in flight at once, and yet the last row of each key
// wins. The cluster gives later batches greater versions, and batches overtake each other on their way.
func TestImportOrder(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testImportOrder)
}

func testImportOrder(t *testing.T, f *clitest.Cluster) {
	var inFlight atomic.Int32
	var overlapped atomic.Bool
	clitest.Intercept(f, func(*kvv1.BatchRequest) error {
		if inFlight.Add(1) > 1 {
			overlapped.Store(true)
		}
		defer inFlight.Add(-1)
		time.Sleep(time.Millisecond + rand.N(time.Millisecond))
		return nil
	})
	seed := rand.Uint64()
	rng := rand.New(rand.NewPCG(seed, 0))
	want := map[string]string{}
	var in strings.Builder
	const n = 20_000
	for i := range n {
		key := fmt.Sprintf("key-%d", rng.IntN(3000))
		want[key] = fmt.Sprint(i)
		fmt.Fprintf(&in, "%s\t%d\n", key, i)
	}
	f.Run("import", clitest.File(t, in.String()), "--format", "tsv").Want(t, 0, fmt.Sprintf("%s stored, %s", display.Plural(len(want), "key"), display.Plural(n-len(want), "duplicate")))
	if got := f.Values("default"); !maps.Equal(got, want) {
		t.Errorf("seed %d: some key has not its last row", seed)
	}
	if !overlapped.Load() {
		t.Error("at most one batch was in flight")
	}
}

// endless is an input that never ends.
type endless struct{ n int }

func (e *endless) Read(p []byte) (int, error) {
	e.n++
	return copy(p, fmt.Sprintf("key-%d\tvalue\n", e.n)), nil
}

func TestImportStopsAtFailure(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testImportStopsAtFailure)
}

func testImportStopsAtFailure(t *testing.T, f *clitest.Cluster) {
	var batches atomic.Int32
	clitest.Intercept(f, func(*kvv1.BatchRequest) error {
		if batches.Add(1) > 20 {
			return kverror.Errorf(codes.FailedPrecondition, "BROKEN", "the cluster is broken")
		}
		return nil
	})
	f.RunWith(func(a *cli.App) { a.Stdin = &endless{} }, "import", "-", "--format", "tsv").Want(t, 4, "the cluster is broken") // the outcome of what was under way is unknown
}

// blocked is an input that stops giving after its first rows, as a terminal does.
type blocked struct {
	first io.Reader
	stop  func()
	hold  chan struct{}
}

func (b *blocked) Read(p []byte) (int, error) {
	if n, err := b.first.Read(p); err == nil {
		return n, nil
	}
	b.stop()
	<-b.hold
	return 0, io.EOF
}

// TestImportInterrupted: an interrupt ends an import that waits for input.
func TestImportInterrupted(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testImportInterrupted)
}

func testImportInterrupted(t *testing.T, f *clitest.Cluster) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	in := &blocked{strings.NewReader("a\t1\nb\t2\n"), cancel, make(chan struct{})}
	defer close(in.hold)
	var out bytes.Buffer
	a := &cli.App{Stdin: in, Stdout: &out, Stderr: &out, Getenv: f.Getenv, Dial: f.Dial, ConfigDir: t.TempDir()}
	if code := a.Run(ctx, []string{"import", "-", "--format", "tsv"}); code != 1 || !strings.Contains(out.String(), "run the import again") {
		t.Errorf("exit code %d: %s", code, out.String())
	}
}

func TestExport(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testExport)
}

func testExport(t *testing.T, f *clitest.Cluster) {
	for _, r := range [][2]string{{"a", "1\t2"}, {"b", "x\ty"}, {"c", "two\nlines"}, {"d", "\xff"}} {
		f.Run("put", r[0], r[1]).Want(t, 0)
	}
	for _, c := range []struct {
		args, want string
		code       int
		talk       string
	}{
		{"--format tsv", "a\t1\t2\nb\tx\ty\nd\t\xff\n", 1, "key c: the value contains a line break: write it as csv or jsonl"},
		{"--format tsv --key-column 3", "1\t2\ta\nx\ty\tb\n", 1, "key d: the value has 1 columns, too few to make the key column 3"},
		{"--format tsv --prefix b --header k\tx\ty --key-column x", "k\tx\ty\nx\tb\ty\n", 0, "exported 1 row in"},
		{"--format jsonl", "{\"key\":\"a\",\"value\":\"1\\t2\"}\n{\"key\":\"b\",\"value\":\"x\\ty\"}\n{\"key\":\"c\",\"value\":\"two\\nlines\"}\n{\"key\":\"d\",\"value_base64\":\"/w==\"}\n", 0, "4 rows"},
		{"--format csv --prefix z", "", 0, "exported 0 rows"},
	} {
		r := f.Run(append([]string{"export"}, strings.Split(c.args, " ")...)...).Want(t, c.code, c.talk)
		if r.Stdout != c.want {
			t.Errorf("%s: %q, want %q", c.args, r.Stdout, c.want)
		}
	}
	f.Run("export", "--format", "tsv", "-n", "nope").Want(t, 3, "nope")
	r := f.RunWith(func(a *cli.App) { a.Stdout = brokenWriter{} }, "export", "--format", "tsv")
	r.Want(t, 1, "cannot write the output: the disk is full")
}

type brokenWriter struct{}

func (brokenWriter) Write([]byte) (int, error) { return 0, errors.New("the disk is full") }

// An import of an export gives the same records, whatever they hold and without a word on how
// the file is written.
func TestExportIsImported(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testExportIsImported)
}

func testExportIsImported(t *testing.T, f *clitest.Cluster) {
	want := map[string]string{"a": "Smith, Ann", "b": `{"city":"Rome","zip":"1"}`, "c": "hello\n", "d": "", "e": "x;y\tz", " f": `say "hi"`, "g": "\xff\x00"}
	for k, v := range want {
		f.Run("put", k, v).Want(t, 0)
	}
	for _, name := range []string{"all.csv", "all.jsonl", "all.parquet"} {
		format := strings.TrimPrefix(filepath.Ext(name), ".")
		file := filepath.Join(t.TempDir(), name)
		r := f.Run("export", "--format", format).Want(t, 0)
		if err := os.WriteFile(file, []byte(r.Stdout), 0o600); err != nil {
			t.Fatal(err)
		}
		f.Clear()
		f.Run("import", file).Want(t, 0, "reading "+name, "7 keys stored")
		if got := f.Values("default"); !maps.Equal(got, want) {
			t.Errorf("%s: %q came back as %q", name, r.Stdout, got)
		}
	}
	f.Clear()
	f.Run("put", "a", "Zo\xeb").Want(t, 0)
	r := f.Run("export", "--format", "csv").Want(t, 0, "import this file with --encoding bytes")
	f.Clear()
	f.Run("import", clitest.File(t, r.Stdout), "--encoding", "bytes").Want(t, 0)
	if got := f.Values("default"); got["a"] != "Zo\xeb" {
		t.Errorf("bytes came back as %q", got)
	}
	f.Clear()
	want = map[string]string{"nail": `5"`, "screw": "M4\tsteel"}
	for key, value := range want {
		f.Run("put", key, value).Want(t, 0)
	}
	r = f.Run("export", "--format", "tsv").Want(t, 0, "import this file with --quotes off")
	f.Clear()
	f.Run("import", clitest.File(t, r.Stdout), "--format", "tsv", "--quotes", "off").Want(t, 0)
	if got := f.Values("default"); !maps.Equal(got, want) {
		t.Errorf("%q came back as %q", r.Stdout, got)
	}
}

// Values that are rows of several columns are written as such where the flags name them.
func TestExportOfColumns(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testExportOfColumns)
}

func testExportOfColumns(t *testing.T, f *clitest.Cluster) {
	const people = "name,email,city\nZoe,z@x,\"Rome, Italy\"\nAnn,a@x,\n"
	f.Run("import", clitest.File(t, people), "--format", "csv", "--header", "--key-column", "email").Want(t, 0, "2 keys stored")
	if got := f.Values("default"); got["z@x"] != `Zoe,"Rome, Italy"` {
		t.Errorf("stored %q", got)
	}
	const want = "name,email,city\nAnn,a@x,\nZoe,z@x,\"Rome, Italy\"\n"
	if r := f.Run("export", "--format", "csv", "--header", "name,email,city", "--key-column", "email").Want(t, 0); r.Stdout != want {
		t.Errorf("came back as %q, want %q", r.Stdout, want)
	}
	// The header as "$(head -1 people.csv)" gives it, of a file that a spreadsheet saved.
	for header, want := range map[string]string{
		"\ufeffname;email;city\r": "\ufeffname;email;city\nAnn;a@x;\nZoe;z@x;\"Rome, Italy\"\n",
		"\ufeffname,email,city\r": "\ufeffname,email,city\nAnn,a@x,\nZoe,z@x,\"Rome, Italy\"\n",
		"\ufeffemail,name,city\r": "\ufeffemail,name,city\na@x,Ann,\nz@x,Zoe,\"Rome, Italy\"\n",
	} {
		if r := f.Run("export", "--format", "csv", "--header", header, "--key-column", "email").Want(t, 0); r.Stdout != want {
			t.Errorf("with the header %q the export is %q, want %q", header, r.Stdout, want)
		}
	}
	if r := f.Run("export", "--format", "csv", "--value-as", "row").Want(t, 0); r.Stdout != "a@x,Ann,\nz@x,Zoe,\"Rome, Italy\"\n" {
		t.Errorf("as rows: %q", r.Stdout)
	}
}

func TestJSONLEqualsImport(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testJSONLEqualsImport)
}

func testJSONLEqualsImport(t *testing.T, f *clitest.Cluster) {
	var in bytes.Buffer
	enc := json.NewEncoder(&in)
	enc.SetEscapeHTML(false)
	for i := range 500 {
		if err := enc.Encode(struct {
			Key   string `json:"key"`
			Value string `json:"value"`
		}{fmt.Sprintf("key-%03d <&>", i), strings.Repeat("\"\\\n\u2028é", i%7)}); err != nil {
			t.Fatal(err)
		}
	}
	f.RunWith(func(a *cli.App) { a.Stdin = bytes.NewReader(in.Bytes()) }, "import", "-", "--format", "jsonl").Want(t, 0, "500 keys stored")
	if r := f.Run("export", "--format", "jsonl").Want(t, 0); r.Stdout != in.String() {
		t.Errorf("came back as %q", r.Stdout)
	}
}

// What is to expire does so, too, where an export of it is imported; what does not hold that
// says so.
func TestExpiryIsImported(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testExpiryIsImported)
}

func testExpiryIsImported(t *testing.T, f *clitest.Cluster) {
	end := time.Now().Add(time.Hour)
	in := fmt.Sprintf(`{"key":"session","value":"v","expires_at":%q}`+"\n"+`{"key":"old","value":"v","expires_at":"1999-01-01T00:00:00Z"}`+"\n", end.Format(time.RFC3339Nano))
	f.RunWith(func(a *cli.App) { a.Stdin = strings.NewReader(in) }, "import", "-", "--format", "jsonl").Want(t, 0, "1 key stored", "not stored: 1 row that had already expired")
	for _, c := range []struct{ export, load string }{
		{"--format jsonl", "--format jsonl"},
		{"--format csv --expires", "--format csv --expires-column 3"},
		{"--format parquet", "--format parquet"},
	} {
		r := f.Run(append([]string{"export"}, strings.Fields(c.export)...)...).Want(t, 0)
		f.Clear()
		f.RunWith(func(a *cli.App) { a.Stdin = strings.NewReader(r.Stdout) }, append([]string{"import", "-"}, strings.Fields(c.load)...)...).Want(t, 0, "1 key stored")
		at := f.Records("default")["session"].ExpiresAt
		if at.Before(end.Add(-time.Second)) || at.After(end.Add(time.Minute)) {
			t.Errorf("%s: expires at %s, want %s", c.export, at, end)
		}
	}
	f.Run("export", "--format", "csv").Want(t, 1, "1 record will expire", "--expires")
	f.Run("export", "--format", "tsv", "--expires=false").Want(t, 0)
	f.Run("export", "--format", "csv", "--expires").Want(t, 0, "with --expires-column 3")
}

// What is kept for ever in a namespace whose records usually expire is kept for ever again.
func TestNeverIsImported(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testNeverIsImported)
}

func testNeverIsImported(t *testing.T, f *clitest.Cluster) {
	f.Run("namespace", "set", "default", "--ttl", "1m").Want(t, 0)
	f.Run("put", "kept", "v", "--ttl", "never").Want(t, 0)
	r := f.Run("export", "--format", "jsonl").Want(t, 0)
	if r.Stdout != `{"key":"kept","value":"v","expires_at":null}`+"\n" {
		t.Fatalf("exported %s", r.Stdout)
	}
	clitest.Intercept(f, func(r *kvv1.BatchRequest) error {
		if ttl := r.GetOperations()[0].GetTtlMs(); ttl != record.NeverExpires {
			return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, "the TTL is %d", ttl)
		}
		return nil
	})
	f.RunWith(func(a *cli.App) { a.Stdin = strings.NewReader(r.Stdout) }, "import", "-").Want(t, 0, "1 key stored")
}

// A thousand bad rows are summed up for people; programs get each.
func TestRefusalsAreSummedUp(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 3}, testRefusalsAreSummedUp)
}

func testRefusalsAreSummedUp(t *testing.T, f *clitest.Cluster) {
	in := clitest.File(t, "a\t1\n"+strings.Repeat("\t2\n", 1000)+"b\t3\n")
	r := f.Run("import", in, "--format", "tsv").Want(t, 1, "line 2: the key is empty", "995 more rows up to line 1001 were refused for the same reason: the key is empty", "2 keys stored", "1,000 refused")
	if n := strings.Count(r.Stderr, "\n"); n > 10 {
		t.Errorf("%d lines on stderr", n)
	}
	if r := f.Run("import", in, "--format", "tsv", "-o", "json").Want(t, 1); strings.Count(r.Stderr, `"line"`) != 1000 {
		t.Errorf("programs are told %.500q", r.Stderr)
	}
}

// Nothing is stored of a file that is something else, or can be read in several ways.
func TestImportRefusesFiles(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testImportRefusesFiles)
}

func testImportRefusesFiles(t *testing.T, f *clitest.Cluster) {
	for _, c := range []struct {
		content, args string
		code          int
		want          string
	}{
		{"PK\x03\x04 xl/workbook.xml", "", 1, "cannot read the Excel workbook"},
		{"a,Zo\xeb\n", "", 2, "--encoding windows-1252"},
		{`{"id":"a","name":"Zoe"}`, "--format jsonl", 2, "--key-field"},
		{`{"id":"a","name":"Zoe"}`, "--format csv", 2, "--format jsonl"},
		{"a;1,5\nb;2,5\n", "--format csv", 2, "--separator"},
		{"a,1\n", "--encoding klingon", 2, "--encoding"},
		{"a,1\n", "--key-column name", 2, "--header"},
		{"id,name\n1,Zoe\n", "--key-field name", 2, "--key-column"},
		{"id,name,name\n1,Zoe,Ann\n", "--header --value-as json", 2, "several columns are named \"name\""},
		{"{\"key\":\"a\",\"value\":\"1\"}\n", "--skip-lines 1", 2, "--skip-lines cannot be used with json"},
		{"{\"key\":\"a\",\"value\":\"1\"}\n", "--header --value-as json", 2, "--header cannot be used with json"},
	} {
		f.Run(append([]string{"import", clitest.File(t, c.content)}, strings.Fields(c.args)...)...).Want(t, c.code, c.want)
	}
	if got := f.Values("default"); len(got) > 0 {
		t.Errorf("stored %q", got)
	}
	named := filepath.Join(t.TempDir(), "rows.parquet")
	if err := os.WriteFile(named, []byte("a,1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	f.Run("import", named).Want(t, 1, "is not a parquet file")
	// With the flag that the message names, it is stored.
	f.Run("import", clitest.File(t, "a,Zo\xeb\n"), "--encoding", "windows-1252").Want(t, 0, "in windows-1252")
	f.Run("import", clitest.File(t, `{"id":"b","name":"Zoe"}`), "--key-field", "id", "--value-field", "name").Want(t, 0)
	f.Run("import", clitest.File(t, "c;1,5\nd;2,5\n"), "--format", "csv", "--separator", ";").Want(t, 0)
	if got, want := f.Values("default"), map[string]string{"a": "Zoë", "b": "Zoe", "c": "1,5", "d": "2,5"}; !maps.Equal(got, want) {
		t.Errorf("stored %q, want %q", got, want)
	}
}

// Whatever the rows came from, a plain export gives their columns back, and importing that gives the same records.
func TestPlainExport(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testPlainExport)
}

func testPlainExport(t *testing.T, f *clitest.Cluster) {
	for _, tc := range []struct{ imported, flags, exported, again string }{
		{"email,name,age\na@x,Ann,36\nb@x,\"Bob, Jr\",41\n", "--header", "a@x,Ann,36\nb@x,\"Bob, Jr\",41\n", ""},
		{"email,name,age\na@x,Ann,36\nb@x,\"Bob, Jr\",41\n", "--header --value-as json", "key,name,age\na@x,Ann,36\nb@x,\"Bob, Jr\",41\n", "--header --value-as json"},
		{"id;x\na;1,5\nb;2\n", "--header --value-as json-numbers", "key,x\na,1.5\nb,2\n", "--header --value-as json-numbers"},
		{"a\tLampe, rot\t0\nb\tLampe\t2\n", "--format tsv", "a\tLampe, rot\t0\nb\tLampe\t2\n", "--format tsv"},
		{`{"id":"a","tags":["x","y"],"n":null}` + "\n" + `{"id":"b","city":"Rome"}` + "\n", "--format jsonl --key-field id", "key,id,tags,n,city\na,a,\"[\"\"x\"\",\"\"y\"\"]\",,\nb,b,,,Rome\n", "-"},
		{"a,\"Smith, Ann\"\nb,x\n", "--format csv", "a,\"Smith, Ann\"\nb,x\n", ""},
	} {
		f.Clear()
		f.Run(append([]string{"import", clitest.File(t, tc.imported)}, strings.Fields(tc.flags)...)...).Want(t, 0)
		stored := f.Values("default")
		out := f.Run("export").Want(t, 0).Stdout
		if out != tc.exported {
			t.Errorf("%q with %s is exported as %q, want %q", tc.imported, tc.flags, out, tc.exported)
		}
		if tc.again == "-" {
			continue
		}
		f.Clear()
		f.Run(append([]string{"import", clitest.File(t, out)}, strings.Fields(tc.again)...)...).Want(t, 0)
		if again := f.Values("default"); !maps.Equal(again, stored) {
			t.Errorf("%q is imported as %q, want %q", out, again, stored)
		}
	}
}

// The columns of a table with tabs are those of csv, too: under a header row, and where a cell needs quotes.
func TestTabsAsCSV(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testTabsAsCSV)
}

func testTabsAsCSV(t *testing.T, f *clitest.Cluster) {
	const header = "id\tname\tcity\r\n"
	for _, tc := range []struct{ imported, flags, exported string }{
		{"1\tLampe, rot\tRome\n", "--format csv --header id,name,city", "id,name,city\n1,\"Lampe, rot\",Rome\n"},
		{"1\t\"Zoe\nsecond\"\tRome\r\n2\tBob\tParis\r\n", "", "1,\"Zoe\nsecond\",Rome\n2,Bob,Paris\n"},
		{"1\t\"Zoe\nsecond\tmore\"\tRome\r\n2\tBob\tParis\r\n", "", "1,\"Zoe\nsecond\tmore\",Rome\n2,Bob,Paris\n"},
		{"1\t\"Zoe\tmore\nsecond\"\tRome\r\n2\tBob\tParis\r\n", "", "1,\"Zoe\tmore\nsecond\",Rome\n2,Bob,Paris\n"},
		{"1\t\"Zoe\tRome\n2\tBob\"\tParis\n", "--header id,name,city", "id,name,city\n1,\"\"\"Zoe\",Rome\n2,\"Bob\"\"\",Paris\n"},
	} {
		f.Clear()
		f.Run("import", clitest.File(t, header+tc.imported), "--format", "tsv", "--header").Want(t, 0)
		if out := f.Run(append([]string{"export"}, strings.Fields(tc.flags)...)...).Want(t, 0).Stdout; out != tc.exported {
			t.Errorf("%q is exported with %q as %q, want %q", tc.imported, tc.flags, out, tc.exported)
		}
	}
}

// The first records decide which columns there are. What does not have them is not written as something else.
func TestLateRecords(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testLateRecords)
}

func testLateRecords(t *testing.T, f *clitest.Cluster) {
	for _, c := range []struct{ value, late, flags string }{
		{"Ann,36", `"Bob"`, ""},
		{"Ann,36", "Bob,41,Rome", ""},
		{"Ann,36", "one\ntwo", ""},
		{`{"x":"1","y":"a"}`, "1,a", "--header --value-as json"},
	} {
		f.Clear()
		var in strings.Builder
		for i := range 1000 {
			line, _ := json.Marshal(map[string]string{"key": fmt.Sprintf("k%04d", i), "value": c.value})
			in.Write(append(line, '\n'))
		}
		f.RunWith(func(a *cli.App) { a.Stdin = strings.NewReader(in.String()) }, "import", "-", "--format", "jsonl").Want(t, 0)
		want := f.Values("default")
		f.Run("put", "late", c.late).Want(t, 0)
		out := f.Run("export").Want(t, 1, "key late: the value does not have the same", "--format jsonl", "1 refused").Stdout
		f.Clear()
		f.Run(append([]string{"import", clitest.File(t, out)}, strings.Fields(c.flags)...)...).Want(t, 0)
		if got := f.Values("default"); !maps.Equal(got, want) {
			t.Errorf("beside %q, %d records %q came back as %d, such as %q", c.late, len(want), c.value, len(got), got["k0000"])
		}
	}
}

// Values with tabs are one column for those who ask for rows, as in all versions.
func TestRowsWithTabs(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testRowsWithTabs)
}

func testRowsWithTabs(t *testing.T, f *clitest.Cluster) {
	f.Run("put", "a", "1\t2").Want(t, 0)
	if out := f.Run("export", "--format", "csv", "--value-as", "row").Want(t, 0).Stdout; out != "a,\"1\t2\"\n" {
		t.Errorf("exported %q", out)
	}
	f.Run("export", "--expires").Want(t, 0, "tabs separate the columns", "--expires-column 4")
}

// All of a column decides whether it contains numbers, also if the table comes from a pipe.
func TestNumbersOfStream(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testNumbersOfStream)
}

func testNumbersOfStream(t *testing.T, f *clitest.Cluster) {
	f.RunWith(func(a *cli.App) { a.Stdin = strings.NewReader("id,x,y\na,1,2\nb,2,n/a") }, "import", "-", "--header", "--value-as", "json-numbers").Want(t, 0)
	if got, want := f.Values("default"), map[string]string{"a": `{"x":1,"y":"2"}`, "b": `{"x":2,"y":"n/a"}`}; !maps.Equal(got, want) {
		t.Errorf("stored %q, want %q", got, want)
	}
}

// A sheet of a workbook is read like the CSV file that Excel would save.
func TestImportOfAWorkbook(t *testing.T) {
	clitest.Simulate(t, sim.Config{Nodes: 1}, testImportOfAWorkbook)
}

func testImportOfAWorkbook(t *testing.T, f *clitest.Cluster) {
	book := excelize.NewFile()
	for i, row := range [][]any{{"id", "price", "plz"}, {"a", 1234.5, "01067"}, {"b", 7, "80331"}} {
		if err := book.SetSheetRow("Sheet1", fmt.Sprint("A", i+1), &row); err != nil {
			t.Fatal(err)
		}
	}
	var out bytes.Buffer
	if _, err := book.WriteTo(&out); err != nil {
		t.Fatal(err)
	}
	f.Run("import", clitest.File(t, out.String()), "--header", "--value-as", "json-numbers").Want(t, 0, "as xlsx, keys from column 1, id", "2 keys stored", "numbers in price")
	if got := f.Values("default"); got["a"] != `{"price":1234.5,"plz":"01067"}` || got["b"] != `{"price":7,"plz":"80331"}` {
		t.Errorf("stored %q", got)
	}
	f.Run("import", clitest.File(t, "a,1\n"), "--sheet", "x").Want(t, terminal.ExitUsage, "--sheet needs an Excel workbook")
}
