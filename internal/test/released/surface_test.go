package released

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
)

// lists are what others rely on, a line for each thing, by the file that keeps them. After recording a release, delete the names that
// its user docs do not promise, such as the environment variables of tests. The docs promise all error reasons and metrics, and a roll
// needs all messages.
var lists = map[string]func(*testing.T) []string{
	"commands.txt": commands,
	"client.txt":   clientAPI,
	"protos.txt":   protos,
	"words.txt":    words,
	"routes.txt":   routes,
	"metrics.txt":  metrics,
}

// changed has the lines of the release that are no longer true on purpose, and why nobody is
// harmed.
var changed = map[string]string{
	`kvnode --admin_tls string "off"`:                autoWithTLS,
	`kvorch --admin_tls string "off"`:                autoWithTLS,
	`kvorch --bootstrap.access string "off"`:         autoWithTLS,
	`kvnode admin_tls: "off"`:                        autoWithTLS,
	`kvorch admin_tls: "off"`:                        autoWithTLS,
	`kvorch   access: "off"`:                         autoWithTLS,
	`kvorch --bootstrap.redis.database_0 string "-"`: newDatabase0,
	"kvorch     database_0: '-'":                     newDatabase0,
	"kvctl namespace create --n count":               autoN,
	"kvctl namespace set --n count":                  autoN,
	`kvctl namespace create --partition RULE "key"`:  "the default is still key, and the help writes it without quotes",
	"kvctl namespace create --one-round-trip on|off": worseSwitch,
	"kvctl namespace set --one-round-trip on|off":    worseSwitch,
	"kvnode --unasked_labels string":                 worseSwitch,
	"LINK_INCOMPLETE":                                "only peers before the release have caused it",
}

const (
	autoWithTLS  = "the default auto is off without TLS; with TLS, the changelog has an upgrade step"
	newDatabase0 = "only new clusters get another database 0, and the changelog says how to keep default"
	autoN        = "the flag still takes a count, and also auto"
	worseSwitch  = "it only kept a worse behaviour, and the changelog has an upgrade step"
)

// lastRelease returns the directory of the newest release that has a file.
func lastRelease(t *testing.T, file string) string {
	t.Helper()
	all := releases(t, file)
	return all[len(all)-1]
}

// Nothing that the last release documented is gone or different.
func TestLists(t *testing.T) {
	for name, list := range lists {
		t.Run(strings.TrimSuffix(name, ".txt"), func(t *testing.T) {
			now := list(t)
			release := lastRelease(t, name)
			for line := range strings.Lines(read(t, release, name)) {
				line = strings.TrimSpace(line)
				if !slices.Contains(now, line) && changed[line] == "" {
					t.Errorf("%s had, and today has not: %s", filepath.Base(release), line)
				}
			}
		})
	}
}

// A file with every setting of the last release is taken, and the defaults are what they were. The files have no TLS, so they need --insecure.
func TestSettings(t *testing.T) {
	for _, program := range []string{"kvnode", "kvorch"} {
		now := strings.Split(settings(t, program), "\n")
		release := lastRelease(t, program+".yaml")
		if out, err := exec.Command(filepath.Join(buildToday(t), program), "config", "validate", "--insecure", "--config", filepath.Join(release, program+".yaml")).CombinedOutput(); err != nil {
			t.Errorf("%s refuses the settings of %s: %v: %s", program, filepath.Base(release), err, out)
		}
		for line := range strings.Lines(read(t, release, program+".yaml")) {
			line = strings.TrimRight(line, "\n")
			if !slices.Contains(now, line) && changed[program+" "+line] == "" {
				t.Errorf("%s had, and today has not: %s", filepath.Base(release), line)
			}
		}
	}
}

// settings returns every setting of a program with its default, as YAML.
func settings(t *testing.T, program string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "required.yaml")
	required := map[string]string{
		"kvnode": "name: node1\ndata_dir: /data\norchestrators: [orch1:7390]\nadvertise: node1:7400\nadmin_advertise: node1:7401\ngossip_advertise: node1:7402\n",
		"kvorch": "name: orch1\ndata_dir: /data\npeers: [{name: orch1, address: 'orch1:7390', admin_address: 'orch1:7391', gossip_address: 'orch1:7392', raft_address: 'orch1:7393'}]\n",
	}[program]
	if err := os.WriteFile(file, []byte(required), 0o644); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(filepath.Join(buildToday(t), program), "config", "print", "--config", file)
	cmd.Env = append(os.Environ(), strings.ToUpper(program)+"_INSECURE=on")
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s config print: %v", program, err)
	}
	return string(out)
}

var (
	flagLine    = regexp.MustCompile(`^\s+(-\w, )?(--[\w.-]+)(?: (\S+))?(?:\s{2,}.*?(?:\(default ([^:()]*|".*")\))?)?$`)
	commandLine = regexp.MustCompile(`^  ([a-z][\w-]*)\s`)
)

// commands lists every command and flag that --help shows, flags with their type and default.
func commands(t *testing.T) []string {
	var out []string
	var walk func(program string, words []string)
	walk = func(program string, words []string) {
		command := strings.Join(append([]string{program}, words...), " ")
		out = append(out, command)
		section := ""
		_, usage, _ := strings.Cut(help(t, program, words), "\nUsage:\n")
		for line := range strings.Lines(usage) {
			line = strings.TrimRight(line, "\n")
			if title, ok := strings.CutSuffix(line, ":"); ok && !strings.HasPrefix(line, " ") {
				section = title
			}
			if f := flagLine.FindStringSubmatch(line); f != nil && section == "Flags" {
				out = append(out, strings.Join(strings.Fields(fmt.Sprint(command, " ", f[1], f[2], " ", f[3], " ", f[4])), " "))
			}
			if sub := commandLine.FindStringSubmatch(line); sub != nil && !slices.Contains([]string{"", "Examples", "Aliases"}, section) && !slices.Contains([]string{"help", "completion"}, sub[1]) {
				walk(program, append(slices.Clone(words), sub[1]))
			}
		}
	}
	for _, program := range []string{"kvctl", "kvnode", "kvorch"} {
		walk(program, nil)
	}
	return out
}

// help returns what a command says of itself. kvctl has too many to start a process for each.
func help(t *testing.T, program string, words []string) string {
	t.Helper()
	args := append(slices.Clone(words), "--help")
	if program != "kvctl" {
		out, err := exec.Command(filepath.Join(buildToday(t), program), args...).Output()
		if err != nil {
			t.Fatalf("%s %s: %v", program, args, err)
		}
		return string(out)
	}
	var out bytes.Buffer
	app := &cli.App{Stdin: strings.NewReader(""), Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }, ConfigDir: t.TempDir()}
	if code := app.Run(t.Context(), args); code != 0 {
		t.Fatalf("kvctl %s: exit code %d: %s", args, code, &out)
	}
	return out.String()
}

// clientAPI lists the exported functions, types, methods, fields, variables and constants of
// package client with their types.
func clientAPI(t *testing.T) []string {
	const path = "github.com/kvasirdb/kvasir/client"
	list, err := exec.Command("go", "list", "-tags", "pebblegozstd", "-export", "-deps", "-json=ImportPath,Export", path).Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	compiled := map[string]string{}
	for d := json.NewDecoder(bytes.NewReader(list)); ; {
		var p struct{ ImportPath, Export string }
		if err := d.Decode(&p); errors.Is(err, io.EOF) {
			break
		} else if err != nil {
			t.Fatal(err)
		}
		compiled[p.ImportPath] = p.Export
	}
	pkg, err := importer.ForCompiler(token.NewFileSet(), "gc", func(path string) (io.ReadCloser, error) { return os.Open(compiled[path]) }).Import(path)
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	add := func(o types.Object, of string) {
		if f, ok := o.(*types.Func); ok {
			o = types.NewFunc(f.Pos(), f.Pkg(), f.Name(), nameless(f.Signature()))
		}
		line := of + types.ObjectString(o, types.RelativeTo(pkg))
		if c, ok := o.(*types.Const); ok {
			line += " = " + c.Val().ExactString()
		}
		out = append(out, line)
	}
	for _, name := range pkg.Scope().Names() {
		o := pkg.Scope().Lookup(name)
		if !o.Exported() {
			continue
		}
		s, isStruct := o.Type().Underlying().(*types.Struct)
		if _, isType := o.(*types.TypeName); !isType || !isStruct {
			add(o, "") // an interface stands there with all its methods: a new one breaks who implements it
		} else {
			out = append(out, "type "+name+" struct")
			for f := range s.Fields() {
				if f.Exported() {
					add(f, name+": ")
				}
			}
		}
		if _, isType := o.(*types.TypeName); isType {
			for m := range types.NewMethodSet(types.NewPointer(o.Type())).Methods() {
				if m.Obj().Exported() {
					add(m.Obj(), types.TypeString(m.Recv(), types.RelativeTo(pkg))+": ")
				}
			}
		}
	}
	return out
}

// nameless returns a signature without the names of its parameters and results, which may
// change, and without its receiver.
func nameless(s *types.Signature) *types.Signature {
	unnamed := func(all *types.Tuple) *types.Tuple {
		var out []*types.Var
		for v := range all.Variables() {
			out = append(out, types.NewParam(v.Pos(), v.Pkg(), "", v.Type()))
		}
		return types.NewTuple(out...)
	}
	return types.NewSignatureType(nil, nil, nil, unnamed(s.Params()), unnamed(s.Results()), s.Variadic())
}

// protos lists the fields, enum values and methods of all messages and services.
func protos(*testing.T) []string {
	var out []string
	add := func(parts ...any) { out = append(out, strings.TrimSpace(fmt.Sprintln(parts...))) }
	enum := func(e protoreflect.EnumDescriptor) {
		for i := range e.Values().Len() {
			add("enum", e.FullName(), e.Values().Get(i).Name(), "=", e.Values().Get(i).Number())
		}
	}
	var message func(protoreflect.MessageDescriptor)
	message = func(m protoreflect.MessageDescriptor) {
		add("message", m.FullName())
		for i := range m.Fields().Len() {
			f := m.Fields().Get(i)
			kind := f.Kind().String()
			switch {
			case f.Message() != nil:
				kind = string(f.Message().FullName())
			case f.Enum() != nil:
				kind = string(f.Enum().FullName())
			}
			presence, oneof := "implicit", protoreflect.Name("")
			if f.HasPresence() {
				presence = "explicit"
			}
			if o := f.ContainingOneof(); o != nil && !o.IsSynthetic() {
				oneof = "of " + o.Name()
			}
			add("field", m.FullName(), f.Number(), f.Name(), f.Cardinality(), kind, presence, oneof)
		}
		for i := range m.Enums().Len() {
			enum(m.Enums().Get(i))
		}
		for i := range m.Messages().Len() {
			message(m.Messages().Get(i))
		}
	}
	protoregistry.GlobalFiles.RangeFiles(func(file protoreflect.FileDescriptor) bool {
		if !strings.HasPrefix(file.Path(), "kvasir/") {
			return true
		}
		for i := range file.Messages().Len() {
			message(file.Messages().Get(i))
		}
		for i := range file.Enums().Len() {
			enum(file.Enums().Get(i))
		}
		for i := range file.Services().Len() {
			for s, j := file.Services().Get(i), 0; j < s.Methods().Len(); j++ {
				m := s.Methods().Get(j)
				add("rpc", m.FullName(), m.Input().FullName(), m.IsStreamingClient(), m.Output().FullName(), m.IsStreamingServer())
			}
		}
		return true
	})
	slices.Sort(out) // files come in any order
	return out
}

var word = regexp.MustCompile(`^"([A-Z]+(_[A-Z]+)+)"$`)

// words lists the texts in the source that are upper-case words joined by underscores, or a
// constant Reason…
func words(t *testing.T) []string {
	root, err := programs.Root()
	if err != nil {
		t.Fatal(err)
	}
	found := map[string]bool{}
	for _, dir := range []string{"client", "cmd", "internal"} {
		err := filepath.WalkDir(filepath.Join(root, dir), func(path string, _ fs.DirEntry, err error) error {
			if err != nil || filepath.Ext(path) != ".go" || strings.HasSuffix(path, "_test.go") || filepath.Base(filepath.Dir(path)) == "clitest" {
				return err
			}
			f, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
			if err != nil {
				return err
			}
			ast.Inspect(f, func(n ast.Node) bool {
				switch n := n.(type) {
				case *ast.BasicLit:
					if m := word.FindStringSubmatch(n.Value); m != nil {
						found[m[1]] = true
					}
				case *ast.ValueSpec:
					if len(n.Values) == 1 && strings.HasPrefix(n.Names[0].Name, "Reason") {
						if value, ok := n.Values[0].(*ast.BasicLit); ok {
							found[strings.Trim(value.Value, `"`)] = true
						}
					}
				}
				return true
			})
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return slices.Sorted(maps.Keys(found))
}
