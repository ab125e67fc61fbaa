package released

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// A way copies namespace $FROM to $TO. Each cell, named SOURCE/VALUE/lasting or /expiring, is equal to its source unless it is refused.
type way struct {
	// script has commands of kvctl, with ; or | between them. One may be a GET, or cat of a file.
	name, script string
	refusals     []refusal
}

// A refusal makes a way fail with a cause, if its pattern matches some cells.
type refusal struct {
	cells, cause string
	loss         loss
}

// loss is what a copy lacks after a refusal.
type loss int

const (
	theCells loss = iota
	// anyCells: the way stops, so other cells may be missing, too.
	anyCells
	theExpiries
)

const (
	create   = "namespace create $TO $KIND; "
	imported = " | import - -n $TO"
	restored = "backup restore $BACKUP -n $FROM --as $TO"
	readOnly = restored + "; namespace set $TO --read-only; "
	swapped  = "; namespace swap $TO $TO-new; namespace drop $TO-new --yes"
)

func ways() (all []way) {
	add := func(name, script string, refusals ...refusal) { all = append(all, way{name, script, refusals}) }
	var (
		needsJSONL = refusal{"collection", "needs --format jsonl", theCells}
		noMembers  = refusal{"collection", "lacks its members", theCells}
		doesNotFit = refusal{"collection", "only into a conditional namespace with a partition rule", anyCells}
		untyped    = refusal{"lookalike", "--labels-as-text", theCells}
		labels     = refusal{"collection", "--labels-as-text", theCells}
		noExpiries = refusal{"expiring|-ttl/", "the file does not say when", theExpiries}
	)
	add("jsonl", create+"export -n $FROM --format jsonl"+imported)
	add("jsonl to ordinary", "namespace create $TO; export -n $FROM --format jsonl"+imported, refusal{"collection", "--redis", theCells})
	add("parquet", create+"export -n $FROM --format parquet"+imported, needsJSONL)
	add("csv", create+"export -n $FROM --format csv --expires"+imported+" --format csv --expires-column 3", needsJSONL, untyped)
	add("tsv", create+"export -n $FROM --format tsv"+imported+" --format tsv", needsJSONL, untyped, noExpiries, refusal{"binary|lines", "line break", theCells})
	add("plain export", create+"export -n $FROM"+imported, needsJSONL, untyped, noExpiries)
	add("scan", create+"scan -n $FROM -o json"+imported, noMembers)
	add("scan as text", create+"scan -n $FROM"+imported, refusal{"binary|lines", "as kvctl scan prints them for people", anyCells})
	add("scan by HTTP", create+"GET /v1/scan/$FROM"+imported, noMembers)
	add("restore", restored)
	add("restore to one partition", restored+" --conditional --partition none")
	add("restore to tags", restored+" --partition tag")
	add("restore to conditional keys", restored+" --conditional --partition key", doesNotFit)
	add("restore to a file", create+"backup restore $BACKUP -n $FROM --file -"+imported, doesNotFit)
	add("move by backup", readOnly+"backup create $DIR -n $TO; backup restore $DIR -n $TO --as $TO-new --conditional --partition prefix:-:1"+swapped)
	add("move by export", readOnly+"namespace create $TO-new --redis; export -n $TO --format jsonl | import - -n $TO-new"+swapped)
	add("link", "link add other -n $FROM --one-way; link rm other -n $FROM", refusal{"^redis", "partitions or collections", theCells})
	// The one silent loss: this kvctl wrote no expiries, and nothing in the file shows that.
	add("export by 242c3a7", create+"cat $OLD/242c3a7/$FROM/export.jsonl"+imported, labels, untyped, refusal{noExpiries.cells, "", theExpiries})
	for _, old := range []string{"859895d", "019388e"} {
		add("export by "+old, create+"cat $OLD/"+old+"/$FROM/export.jsonl"+imported, labels, untyped)
	}
	add("export by dae2509", create+"cat $OLD/dae2509/$FROM/export.jsonl"+imported, untyped)
	for _, old := range []string{"242c3a7", "859895d", "019388e", "dae2509"} {
		add("scan by "+old, create+"cat $OLD/"+old+"/$FROM/scan.jsonl"+imported, labels, untyped)
	}
	for _, old := range []string{"859895d", "019388e"} {
		add("backup by "+old, "backup restore $OLD/"+old+"/$FROM/backup -n $FROM --as $TO", refusal{"collection|^redis.*lookalike", "--labels keep", anyCells})
	}
	add("backup by dae2509", "backup restore $OLD/dae2509/$FROM/backup -n $FROM --as $TO")
	// It is the last, because changes are archived once a minute.
	return append(all, way{name: "archive", script: "backup restore $ARCHIVE -n $FROM --at latest --as $TO"})
}

// Whatever copies records is complete, or fails and says why. It never stores anything else.
//
// testdata/copies.tar.xz has what the kvctl of earlier commits made of the sources: COMMIT/SOURCE/export.jsonl from export --format jsonl,
// scan.jsonl from scan -o json, and backup from backup create. So the values of the sources must not change.
func TestCopies(t *testing.T) {
	slow.Long(t)
	here, other := startSite(t, 3), startSite(t, 1)
	here.kvctl("context", "add", "other", "--endpoints", other.address(0))
	old := unpack(t, "testdata", "copies.tar.xz")
	backup, archive := t.TempDir(), filepath.Join(here.home, "archive")
	for _, s := range sources {
		here.kvctl(strings.Fields("namespace create " + s.name + " --feed 1h " + s.flags)...)
	}
	here.kvctl("backup", "schedule", archive, "--continuous")
	here.await(t, "backup", "verify", archive) // that backup is empty, so all records come from the archive
	want := map[source]map[string]content{}
	for _, s := range sources {
		s.fill(t, here.client)
		want[s] = contents(t, here.client, s.name)
	}
	filled := time.Now().Format(time.RFC3339Nano)
	here.kvctl("backup", "create", backup)
	for i, w := range ways() {
		var copies sync.WaitGroup // backups and links mostly wait, so all sources run at once, however few cores there are
		for _, s := range sources {
			test := func(t *testing.T) {
				at, to := here, fmt.Sprint(s.name, i)
				if w.name == "link" {
					at, to = other, s.name
				}
				if w.name == "archive" {
					here.await(t, "backup", "restore", archive, "-n", s.name, "--at", filled, "--prefix", "nothing", "--file", "-")
				}
				vars := map[string]string{"FROM": s.name, "TO": to, "KIND": s.flags, "DIR": t.TempDir(), "BACKUP": backup, "ARCHIVE": archive, "OLD": old}
				err := here.script(os.Expand(w.script, func(name string) string { return vars[name] }))
				w.check(t, s, err, want[s], contents(t, at.client, to))
				_, _ = at.run(at.bin, "", "namespace", "drop", to, "--yes") // after a refusal there may be none
			}
			copies.Go(func() { t.Run(w.name+"/"+s.name, test) })
		}
		copies.Wait()
	}
}

func (w way) check(t *testing.T, s source, err error, want, got map[string]content) {
	refused, anyExpiry, stopped := map[string]bool{}, map[string]bool{}, false
	fails := false
	for _, r := range w.refusals {
		applies, cells := false, regexp.MustCompile(r.cells)
		for key := range want {
			if cells.MatchString(s.name + "/" + key) {
				applies, fails, stopped = true, fails || r.cause != "", stopped || r.loss == anyCells
				refused[key], anyExpiry[key] = refused[key] || r.loss != theExpiries, anyExpiry[key] || r.loss == theExpiries
			}
		}
		if applies && r.cause != "" && (err == nil || !strings.Contains(err.Error(), r.cause)) {
			t.Errorf("want a refusal of %s with %q, got: %v", r.cells, r.cause, err)
		}
	}
	if err != nil && !fails {
		t.Fatal(err)
	}
	for key, is := range got {
		if was := want[key]; refused[key] || is.value != was.value || !anyExpiry[key] && !is.expiresAt.Equal(was.expiresAt) {
			t.Errorf("%s is %s until %v, and was %s until %v; to be refused: %t", key, is.value, is.expiresAt, was.value, was.expiresAt, refused[key])
		}
	}
	for key := range want {
		if _, copied := got[key]; !copied && !refused[key] && !stopped {
			t.Errorf("%s is missing", key)
		}
	}
}

// A site is a cluster of today's programs, with a client.
type site struct {
	*cluster
	port   int
	client *client.Client
}

func startSite(t *testing.T, nodes int) *site {
	s := &site{port: loopback.Middle(t), cluster: newCluster(t, buildToday(t), t.TempDir())}
	s.start("--nodes", strconv.Itoa(nodes), "--port", strconv.Itoa(s.port), "--playground=false")
	var err error
	if s.client, err = client.New(t.Context(), []string{s.address(0)}, client.WithTimeout(time.Minute)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.client.Close() })
	return s
}

func (s *site) address(offset int) string { return fmt.Sprint("127.0.0.1:", s.port+offset) }

// await repeats a command until it succeeds.
func (s *site) await(t *testing.T, args ...string) {
	for end := time.Now().Add(3 * time.Minute); ; time.Sleep(250 * time.Millisecond) {
		if _, err := s.run(s.bin, "", args...); err == nil {
			return
		} else if time.Now().After(end) {
			t.Fatal(err)
		}
	}
}

// script runs that of a way as a shell with errexit and pipefail would: an import also gets the output of a command that has failed.
func (s *site) script(script string) (failure error) {
	for pipe := range strings.SplitSeq(script, ";") {
		out := ""
		for command := range strings.SplitSeq(pipe, "|") {
			var err error
			switch args := strings.Fields(command); {
			case args[0] == "GET":
				out, err = httpGet("http://" + s.address(5) + args[1])
			case args[0] == "cat":
				var content []byte
				content, err = os.ReadFile(args[1])
				out = string(content)
			default:
				out, err = s.run(s.bin, out, args...)
			}
			failure = errors.Join(failure, err)
		}
		if failure != nil {
			break
		}
	}
	return failure
}

func httpGet(url string) (string, error) {
	resp, err := (&http.Client{Timeout: time.Minute}).Get(url)
	if err != nil {
		return "", err
	}
	body, err := io.ReadAll(resp.Body)
	return string(body), cmp.Or(err, resp.Body.Close())
}
