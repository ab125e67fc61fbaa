package lint

import (
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/kvasirdb/kvasir"

// levels are the packages below internal, from the bottom up. A package imports those of lower levels
// only, and those of its own level only where siblings allows it.
var levels = [][]string{
	{"hlc", "record", "changelog", "caspaxos", "txn", "ring", "topology", "clusterstate", "placement", "capacity", "quorum", "invariant", "report", "mutant", "parse", "glob"},
	{"kverror"},
	{"request"},
	{"storage", "secure", "rpc", "access", "gossip", "raftgroup", "boottime", "cgroup", "topowatch", "atomicfile", "authority", "backup", "resolver", "witness", "admin", "script", "pubsub", "port"},
	{"replica", "coordinator", "handoff", "antientropy", "feed", "keyspace", "redis", "jsondoc", "httpkv"},
	{"node", "orchestrator", "provision"},
	{"cli", "devcluster", "bench"},
}

// siblings are the imports allowed within a level.
var siblings = map[string][]string{
	"topology":     {"hlc", "quorum", "ring", "capacity", "mutant", "parse"},
	"clusterstate": {"topology", "quorum", "mutant"},
	"placement":    {"topology", "clusterstate"},
	"record":       {"hlc", "mutant"},
	"caspaxos":     {"hlc", "quorum", "record", "changelog", "mutant"},
	"changelog":    {"hlc", "record", "mutant"},
	"txn":          {"caspaxos", "record", "mutant"},
	"quorum":       {"mutant", "parse"},
	"report":       {"record", "hlc", "parse"},
	"access":       {"rpc", "secure"},
	"admin":        {"rpc", "secure", "port"},
	"port":         {"secure"},
	"secure":       {"resolver"},
	"rpc":          {"resolver", "secure", "port"},
	"gossip":       {"resolver"},
	"raftgroup":    {"resolver"},
	"topowatch":    {"rpc"},
	"pubsub":       {"rpc"},
	"script":       {"rpc"},
	"witness":      {"rpc"},
	"authority":    {"atomicfile", "secure"},
	"backup":       {"atomicfile"},
	"coordinator":  {"replica"},
	"orchestrator": {"provision"},
	"redis":        {"keyspace", "jsondoc"},
	"httpkv":       {"jsondoc"},
	"feed":         {"replica"},
	"handoff":      {"replica"},
	"antientropy":  {"replica"},
	"cli":          {"devcluster", "bench"},
}

// kvctl are the packages below internal/cli that know commands, from the bottom up. A package imports those of lower
// levels only.
var kvctl = [][]string{
	{"terminal"},
	{"connect"},
	{"habits", "events"},
	{"operation", "playground", "reports"},
	{"records", "ring", "nodes", "access", "settings", "backups", "dev", "recovery", "watch", "importexport", "bench"},
}

// forTests is a package that only tests import.
const forTests = module + "/internal/test/clitest"

// unreachable are packages that a package must not depend on, directly or indirectly.
var unreachable = map[string][]string{
	// Programs that use the client library get no paths on their HTTP servers, metrics or profiles from it. gRPC links net/http itself.
	module + "/client":                        {"github.com/cockroachdb/pebble/v2", "github.com/hashicorp/raft", "github.com/hashicorp/memberlist", "github.com/prometheus/client_golang/prometheus", "net/http/pprof", "expvar", module + "/internal/transport/admin", module + "/internal/control/clusterstate"},
	module + "/cmd/kvctl":                     {"github.com/cockroachdb/pebble/v2", "github.com/hashicorp/raft", "github.com/hashicorp/memberlist"},
	module + "/internal/control/orchestrator": {module + "/internal/node/storage", module + "/internal/node/replica", module + "/internal/node/coordinator"},
	module + "/internal/node":                 {"github.com/hashicorp/raft", module + "/internal/control/raftgroup", module + "/internal/control/clusterstate"},
}

type pkg struct {
	ImportPath, Dir string
	GoFiles         []string
	Imports, Deps   []string
}

func packages(t *testing.T) []pkg {
	t.Helper()
	out, err := exec.Command("go", "list", "-json=ImportPath,Dir,GoFiles,Imports,Deps", module+"/...").Output()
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

// below returns the name by which levels knows a package below internal, in whatever folder it is, or "".
func below(path string) string {
	rest, ok := strings.CutPrefix(path, module+"/internal/")
	if !ok {
		return ""
	}
	names := strings.Split(rest, "/")
	switch names[0] {
	case "sim", "test":
		return "sim"
	case "cli", "terminal", "bulk":
		return "cli"
	}
	for _, name := range slices.Backward(names) {
		if level(name) >= 0 {
			return name
		}
	}
	return names[0]
}

func level(name string) int {
	return slices.IndexFunc(levels, func(names []string) bool { return slices.Contains(names, name) })
}

// pure reports whether a package does no I/O, starts no goroutine and reads no clock.
func pure(name string) bool { return level(name) == 0 || name == "request" }

func TestImportsPointDownward(t *testing.T) {
	for _, p := range packages(t) {
		from := below(p.ImportPath)
		for _, imp := range p.Imports {
			to := below(imp)
			if to == "sim" && p.ImportPath == forTests {
				continue
			}
			if to == "sim" && from != "sim" {
				t.Errorf("%s imports %s: the simulation is for tests only", p.ImportPath, imp)
			}
			if from == "" || to == "" || from == to || from == "sim" {
				continue
			}
			lf, lt := level(from), level(to)
			switch {
			case lf < 0 || lt < 0:
				t.Errorf("%s imports %s: one of them is missing in levels", p.ImportPath, imp)
			case lt > lf, lt == lf && !slices.Contains(siblings[from], to):
				t.Errorf("%s imports %s: imports point downward", p.ImportPath, imp)
			}
		}
		if pure(from) {
			for _, imp := range p.Imports {
				if slices.Contains([]string{"os", "net", "io/fs", "log/slog", "context"}, imp) {
					t.Errorf("%s imports %s: a pure package does no I/O", p.ImportPath, imp)
				}
			}
		}
		for _, bad := range unreachable[p.ImportPath] {
			if slices.Contains(p.Deps, bad) {
				t.Errorf("%s reaches %s", p.ImportPath, bad)
			}
		}
	}
}

func TestRoomsOfKvctl(t *testing.T) {
	level := func(path string) int {
		name, ok := strings.CutPrefix(path, module+"/internal/cli/")
		if !ok {
			return -1
		}
		return slices.IndexFunc(kvctl, func(names []string) bool { return slices.Contains(names, name) })
	}
	for _, p := range packages(t) {
		for _, imp := range p.Imports {
			if imp == forTests {
				t.Errorf("%s imports %s, which is for tests only", p.ImportPath, imp)
			}
			from, to := level(p.ImportPath), level(imp)
			if to < 0 || p.ImportPath == module+"/internal/cli" || p.ImportPath == forTests || p.ImportPath == module+"/cmd/kvctl" {
				continue
			}
			if mountsConsole := strings.HasPrefix(p.ImportPath, module+"/cmd/") && imp == module+"/internal/console"; from <= to && !mountsConsole {
				t.Errorf("%s imports %s: imports point downward", p.ImportPath, imp)
			}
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
			if pure(below(p.ImportPath)) {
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
