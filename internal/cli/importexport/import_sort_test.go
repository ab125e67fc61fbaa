package importexport_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/importexport"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/sim"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// shuffledRows returns JSON rows whose keys repeat, and the last value of each key.
func shuffledRows(rows int) (string, map[string]string) {
	var text strings.Builder
	r, last := rand.New(rand.NewPCG(1, 2)), map[string]string{}
	for i := range rows {
		key := fmt.Sprint("k", r.IntN(rows/2))
		last[key] = fmt.Sprintf("%0*d", r.IntN(300), i)
		fmt.Fprintf(&text, "{\"key\":%q,\"value\":%q}\n", key, last[key])
	}
	return text.String(), last
}

func TestTheLastRowOfASortedFileWins(t *testing.T) {
	const rows = 2000
	text, want := shuffledRows(rows)
	file := clitest.File(t, text)
	for name, dir := range map[string]string{"in runs": "", "without temporary files": filepath.Join(t.TempDir(), "missing")} {
		t.Run(name, func(t *testing.T) {
			importexport.SortIn(t, 32<<10)
			t.Setenv("GOTMPDIR", os.TempDir()) // for the test's own files
			t.Setenv("TMPDIR", dir)
			clitest.Simulate(t, sim.Config{Nodes: 6, Zones: 3}, func(t *testing.T, f *clitest.Cluster) {
				sent := clitest.Requests[*kvv1.BatchRequest](f)
				ran := f.Run("import", file)
				ran.Want(t, 0, fmt.Sprintf("%d keys stored, %s", len(want), display.Plural(rows-len(want), "duplicate")))
				if hinted := strings.Count(ran.Stderr, "sorted in parts"); hinted != min(len(dir), 1) {
					t.Errorf("TMPDIR is %q: %s", dir, ran.Stderr)
				}
				if got := f.Values("default"); !maps.Equal(got, want) {
					t.Errorf("%d keys are stored, and not the last rows of %d", len(got), len(want))
				}
				top := f.Topology()
				ns := top.Namespace("default")
				for _, batch := range sent() {
					ops := batch.GetOperations()
					for i := 1; i < len(ops); i++ {
						a, b := ops[i-1].GetKey(), ops[i].GetKey()
						if v, w := top.VnodeOf(ns, a), top.VnodeOf(ns, b); v > w || v == w && string(a) >= string(b) || !top.Owns(top.Ring[v].Slots[0].Node, w, ns.N) {
							t.Fatalf("in a batch, %s of vnode %d follows %s of vnode %d", b, w, a, v)
						}
					}
				}
			})
		})
	}
}

func TestSortedRowsKeepTheirExpiriesAndLines(t *testing.T) {
	importexport.SortIn(t, 1)
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		f.Run("namespace", "create", "r", "--redis", "--ttl", "1h").Want(t, 0)
		at := time.Now().Add(48*time.Hour + 250*time.Millisecond)
		f.Run("import", "-n", "r", clitest.File(t, `{"key":"usual","value":"1"}
{"key":"never","value":"2","expires_at":null}
{"key":"later","value":"3","expires_at":"`+at.Format(time.RFC3339Nano)+`"}
{"key":"l","value":"replaced by the list"}
{"key":"","value":"refused"}
{"key":"l","type":"list","members":["a"]}
{"key":"usual","value":"4"}
`)).Want(t, 1, "line 5:", "4 keys stored, 2 duplicates, 1 refused")
		got := f.Records("r")
		if usual := got["usual"]; string(usual.Value) != "4" || time.Until(usual.ExpiresAt) > time.Hour || usual.ExpiresAt.IsZero() {
			t.Errorf("usual: %+v", usual)
		}
		if !got["never"].ExpiresAt.IsZero() || got["later"].ExpiresAt.Sub(at).Abs() > 100*time.Millisecond {
			t.Errorf("never: %v; later: %v, want %v", got["never"].ExpiresAt, got["later"].ExpiresAt, at)
		}
		f.Run("export", "-n", "r", "--format", "jsonl").Want(t, 0, `"type":"list"`)
	})
}

func TestARefusalComesBeforeTheFileIsSorted(t *testing.T) {
	importexport.SortIn(t, 32<<10)
	t.Setenv("TMPDIR", "")
	text, _ := shuffledRows(2000)
	clitest.Simulate(t, sim.Config{Nodes: 1}, func(t *testing.T, f *clitest.Cluster) {
		clitest.Intercept(f, func(*kvv1.BatchRequest) error { return kverror.Errorf(codes.PermissionDenied, "", "may not write") })
		if ran := f.Run("import", clitest.File(t, text)); ran.Code == 0 || !strings.Contains(ran.Stderr, "may not write") || strings.Contains(ran.Stderr, "2,000 rows") {
			t.Errorf("exit code %d: %s", ran.Code, ran.Stderr)
		} else if strings.Contains(ran.Stderr, "imported") {
			t.Errorf("nothing is stored: %s", ran.Stderr)
		}
	})
}

func TestABatchOfUnsortedRowsHasKeysOfFewVnodes(t *testing.T) {
	text, want := shuffledRows(2000)
	file := clitest.File(t, text)
	clitest.Simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, f *clitest.Cluster) {
		sent := clitest.Requests[*kvv1.BatchRequest](f)
		f.Run("import", file).Want(t, 0)
		if got := f.Values("default"); !maps.Equal(got, want) {
			t.Errorf("%d keys are stored, and not the last rows of %d", len(got), len(want))
		}
		top := f.Topology()
		ns := top.Namespace("default")
		for _, batch := range sent() {
			vnodes := map[uint32]bool{}
			for _, op := range batch.GetOperations() {
				vnodes[top.VnodeOf(ns, op.GetKey())] = true
			}
			if lanes := top.LoadOrder(ns).Batches(); len(vnodes) > (len(top.Ring)+lanes-1)/lanes {
				t.Errorf("a batch has keys of %d of %d vnodes, although there are %d lanes", len(vnodes), len(top.Ring), lanes)
			}
		}
	})
}
