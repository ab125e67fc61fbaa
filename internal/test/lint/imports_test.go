package lint

import (
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/kvasirdb/kvasir"

// mayImport has the folders of internal, and the client library, with the others that each may import. It is the table of
// docs/internals/architecture.md. No folder may import test.
var mayImport = map[string][]string{
	"core":      {},
	"sys":       {},
	"bulk":      {},
	"redis":     {"core"},
	"transport": {"core", "sys"},
	"client":    {"core", "transport"},
	"backup":    {"core", "sys", "client"},
	"gateway":   {"core", "redis", "transport", "client"},
	"migration": {"core", "sys", "redis", "client", "tools"},
	"control":   {"core", "sys", "transport"},
	"node":      {"core", "sys", "transport", "client", "backup", "redis", "gateway"},
	"tools":     {"core", "sys", "transport", "client"},
	"present":   {"core", "transport", "client"},
	"console":   {"core", "transport", "client", "tools", "present"},
	"cli":       {"core", "sys", "transport", "client", "backup", "bulk", "tools", "present", "console", "migration"},
}

// shared are the exceptions: packages that present, console and cli may import although their folders are closed to them. They show the
// orchestrators' state, plan changes of the ring, print the JSON of the HTTP port, and read the keys and files of Redis.
var shared = []string{"control/clusterstate", "control/placement", "gateway/jsondoc", "redis/database", "redis/rdb"}

// layers has the order within the two largest folders, from the bottom up. A package imports lower layers only, so one protocol does
// not use another, and neither does one group of commands. The package of the folder itself is above all of them.
var layers = map[string][][]string{
	"node": {
		{"storage", "procstat", "labels", "fairshare", "usage", "slownode", "pace"},
		{"snapshot", "admission"},
		{"replica"},
		{"coordinator", "handoff", "antientropy", "feed"},
		{"reporting", "backupjob", "scrub", "partitionsize", "sweeper", "quota", "clusterlink", "copier", "stalecopy", "topocache", "peers"},
	},
	"cli": {
		{"terminal"},
		{"connect"},
		{"habits", "events", "database0"},
		{"operation"},
		{"playground", "reports", "links"},
		{"records", "watch", "importexport", "bench", "ring", "nodes", "access", "settings", "backups", "encryption", "recovery", "dev", "prepare"},
	},
}

// pureOutsideCore are as pure as the packages of core: they do no I/O, start no goroutine and read no clock.
var pureOutsideCore = []string{"control/clusterstate", "control/placement", "node/coordinator/request", "redis/glob",
	"redis/btree", "redis/collection"}

// unreachable are packages that a package must not depend on, directly or indirectly.
var unreachable = map[string][]string{
	// Programs that use the client library get no paths on their HTTP servers, metrics or profiles from it. gRPC links net/http itself.
	module + "/client": {"github.com/cockroachdb/pebble/v2", "github.com/hashicorp/raft", "github.com/hashicorp/memberlist", "github.com/prometheus/client_golang/prometheus", "net/http/pprof", "expvar", "go.opentelemetry.io/otel", module + "/internal/transport/admin", module + "/internal/control/clusterstate"},
	// The example uses every package of the library, but package kvasirtest only in its tests.
	module + "/client/examples/payments": {"github.com/cockroachdb/pebble/v2", "github.com/hashicorp/raft", module + "/internal/node"},
	module + "/internal/redis/engine":    {module + "/client", module + "/internal/transport/kverror"},
	module + "/cmd/kvnode":               {module + "/internal/cli/terminal", "github.com/hashicorp/raft"},
	module + "/cmd/kvorch":               {module + "/internal/cli/terminal", module + "/internal/node/storage"},
	module + "/cmd/kvctl":                {"github.com/cockroachdb/pebble/v2", "github.com/hashicorp/raft", "github.com/hashicorp/memberlist"},
}

type pkg struct {
	ImportPath, Dir                    string
	GoFiles, TestGoFiles, XTestGoFiles []string
	Imports, Deps                      []string
}

func packages(t *testing.T) []pkg {
	t.Helper()
	out, err := exec.Command("go", "list", "-json=ImportPath,Dir,GoFiles,TestGoFiles,XTestGoFiles,Imports,Deps", module+"/...").Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	var all []pkg
	for d := json.NewDecoder(strings.NewReader(string(out))); d.More(); {
		var p pkg
		if err := d.Decode(&p); err != nil {
			t.Fatal(err)
		}
		all = append(all, p)
	}
	return all
}

// short returns the path of a package below internal, "client" for the client library, and "" for all others. So the library and
// internal/client have the same rules.
func short(path string) string {
	if path == module+"/client" {
		return "client"
	}
	if rest, ok := strings.CutPrefix(path, module+"/internal/"); ok {
		return rest
	}
	return ""
}

// split returns the folder of a package and the subfolder within that. Each may be "".
func split(path string) (folder, subfolder string) {
	folder, rest, _ := strings.Cut(short(path), "/")
	subfolder, _, _ = strings.Cut(rest, "/")
	return folder, subfolder
}

func pure(path string) bool {
	return strings.HasPrefix(short(path), "core/") || slices.Contains(pureOutsideCore, short(path))
}

func TestImportsPointDownward(t *testing.T) {
	for _, p := range packages(t) {
		from, _ := split(p.ImportPath)
		for _, imp := range p.Imports {
			switch to, _ := split(imp); {
			case pure(p.ImportPath) && slices.Contains([]string{"os", "net", "io/fs", "log/slog", "context"}, imp):
				t.Errorf("%s imports %s: a pure package does no I/O", p.ImportPath, imp)
			case to == "" || to == from || from == "test":
			case to == "test":
				t.Errorf("%s imports %s, which is for tests only", p.ImportPath, imp)
			case from == "" || slices.Contains(mayImport[from], to):
			case slices.Contains([]string{"present", "console", "cli"}, from) && slices.Contains(shared, short(imp)):
			default:
				t.Errorf("%s imports %s: %s may import only %v", p.ImportPath, imp, from, mayImport[from])
			}
		}
		for _, bad := range unreachable[p.ImportPath] {
			if slices.Contains(p.Deps, bad) {
				t.Errorf("%s reaches %s", p.ImportPath, bad)
			}
		}
	}
}

func TestLayersWithinFolders(t *testing.T) {
	for _, p := range packages(t) {
		folder, from := split(p.ImportPath)
		if layers[folder] == nil || from == "" {
			continue
		}
		layer := func(name string) int {
			return slices.IndexFunc(layers[folder], func(names []string) bool { return slices.Contains(names, name) })
		}
		if layer(from) < 0 {
			t.Errorf("%s is missing in layers", p.ImportPath)
		}
		for _, imp := range p.Imports {
			if other, to := split(imp); other == folder && to != from && (to == "" || layer(to) >= layer(from)) {
				t.Errorf("%s imports %s: imports point downward", p.ImportPath, imp)
			}
		}
	}
}

// The folders of internal are those of the architecture, and the README of each names all its packages.
func TestFolders(t *testing.T) {
	folders, err := os.ReadDir("../..")
	if err != nil {
		t.Fatal(err)
	}
	for _, folder := range folders {
		name := folder.Name()
		if _, known := mayImport[name]; !known && name != "test" && !strings.HasPrefix(name, ".") {
			t.Errorf("internal/%s is no folder of the architecture: put it into one", name)
		}
	}
	for _, p := range packages(t) {
		folder, subfolder := split(p.ImportPath)
		if subfolder == "" {
			continue
		}
		readme, err := os.ReadFile(filepath.Join("../..", folder, "README.md"))
		if err != nil || !strings.Contains(string(readme), "`"+subfolder) {
			t.Errorf("internal/%s/README.md does not name %s (%v)", folder, subfolder, err)
		}
	}
}

func TestPackagesHaveGoodNames(t *testing.T) {
	for _, p := range packages(t) {
		if base := filepath.Base(p.ImportPath); slices.Contains([]string{"util", "utils", "common", "helpers", "manager", "misc"}, base) {
			t.Errorf("%s: name a package after one idea", p.ImportPath)
		}
	}
}

// Every package says what it is for, and pure packages neither start goroutines nor
// read the clock.
func TestSources(t *testing.T) {
	for _, p := range packages(t) {
		if strings.HasPrefix(p.ImportPath, module+"/proto/") {
			continue // generated
		}
		documented := len(p.GoFiles) == 0
		for _, name := range p.GoFiles {
			fset := token.NewFileSet()
			f, err := parser.ParseFile(fset, filepath.Join(p.Dir, name), nil, parser.ParseComments)
			if err != nil {
				t.Fatal(err)
			}
			documented = documented || f.Doc != nil
			if pure(p.ImportPath) {
				checkPure(t, fset, f)
			}
		}
		if !documented {
			t.Errorf("%s has no package comment", p.ImportPath)
		}
	}
}

func checkPure(t *testing.T, fset *token.FileSet, f *ast.File) {
	ast.Inspect(f, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.GoStmt:
			t.Errorf("%s: a pure package starts no goroutine", fset.Position(n.Pos()))
		case *ast.SelectorExpr:
			if x, ok := n.X.(*ast.Ident); ok && x.Name == "time" && slices.Contains([]string{"Now", "Since", "Until", "Sleep", "After", "AfterFunc", "NewTimer", "NewTicker", "Tick"}, n.Sel.Name) {
				t.Errorf("%s: a pure package does not read the clock", fset.Position(n.Pos()))
			}
		}
		return true
	})
}
