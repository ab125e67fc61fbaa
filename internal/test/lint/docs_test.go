package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	link    = regexp.MustCompile(`\]\(([^)\s]+)\)`)
	heading = regexp.MustCompile(`(?m)^#+ (.+)$`)
	fence   = regexp.MustCompile("(?ms)^ *```.*?^ *```$")
	// noAnchor matches what GitHub leaves out of a heading's anchor.
	noAnchor = regexp.MustCompile(`[^\p{L}\p{N}\-_ ]`)
)

// anchors returns the anchors that GitHub gives the headings of a page.
func anchors(text string) map[string]bool {
	all := map[string]bool{}
	for _, h := range heading.FindAllStringSubmatch(text, -1) {
		all[strings.ReplaceAll(noAnchor.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-")] = true
	}
	return all
}

// names returns the identifiers in the source. "x.y" is in it, too, if package or type x declares y, or if y of a
// variable x is used.
func names(t *testing.T) map[string]bool {
	found := map[string]bool{}
	for _, p := range packages(t) {
		for _, name := range slices.Concat(p.GoFiles, p.TestGoFiles, p.XTestGoFiles) {
			f, err := parser.ParseFile(token.NewFileSet(), filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			ast.Inspect(f, func(n ast.Node) bool {
				switch n := n.(type) {
				case *ast.Ident:
					found[strings.TrimSuffix(n.Name, "_ServiceDesc")] = true // so that gRPC services are in it
				case *ast.SelectorExpr:
					found[types.ExprString(n.X)+"."+n.Sel.Name] = true
				case *ast.FuncDecl:
					of := f.Name.Name
					if n.Recv != nil {
						of, _, _ = strings.Cut(strings.TrimPrefix(types.ExprString(n.Recv.List[0].Type), "*"), "[")
					}
					found[of+"."+n.Name.Name] = true
				case *ast.TypeSpec:
					found[f.Name.Name+"."+n.Name.Name] = true
					if s, ok := n.Type.(*ast.StructType); ok {
						for _, field := range s.Fields.List {
							for _, name := range field.Names {
								found[n.Name.Name+"."+name.Name] = true
							}
						}
					}
				}
				return true
			})
		}
	}
	return found
}

var (
	// dotted matches `Type.method`, `package.Type` and `package.Type.Method`, but no names of files.
	dotted = regexp.MustCompile("`([A-Za-z]+(?:[.][A-Za-z]+)+)`")
	file   = regexp.MustCompile(`[.](go|js|json|lock|log|md|yaml)$`)
	// camel matches names of one part that cannot be ordinary words, settings or commands.
	camel = regexp.MustCompile("`([A-Za-z]*[a-z][A-Z][A-Za-z]*)`")
)

// pages returns the paths of the project's files that match patterns of git.
func pages(t *testing.T, patterns ...string) (paths []string) {
	const root = "../../.."
	out, err := exec.Command("git", append([]string{"-C", root, "ls-files", "-co", "--exclude-standard"}, patterns...)...).Output()
	if err != nil {
		t.Skipf("not a clone: %v", err)
	}
	for _, name := range strings.Fields(string(out)) {
		if _, err := os.Stat(filepath.Join(root, name)); err == nil { // else it was deleted, and that is not committed yet
			paths = append(paths, filepath.Join(root, name))
		}
	}
	return paths
}

// The functions and types that the pages on the architecture name are in the source.
func TestNamesInDocs(t *testing.T) {
	known := names(t)
	for _, page := range pages(t, "*DESIGN.md", ":(glob)docs/internals/*.md") {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range camel.FindAllSubmatch(text, -1) {
			if !known[string(m[1])] {
				t.Errorf("%s names %s, which is not in the source", page, m[1])
			}
		}
		for _, m := range dotted.FindAllSubmatch(text, -1) {
			parts := strings.Split(string(m[1]), ".")
			for i := range parts[1:] {
				if !file.Match(m[1]) && !known[parts[i]+"."+parts[i+1]] {
					t.Errorf("%s names %s, which is not in the source", page, m[1])
				}
			}
		}
	}
}

// Links between files of the repository lead somewhere, to the heading that they name.
func TestLinksInDocs(t *testing.T) {
	read := func(path string) string {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		return fence.ReplaceAllString(string(text), "")
	}
	for _, page := range pages(t, "*.md") {
		for _, l := range link.FindAllStringSubmatch(read(page), -1) {
			path, anchor, _ := strings.Cut(l[1], "#")
			if strings.Contains(path, ":") {
				continue // another site
			}
			target := page
			if path != "" {
				target = filepath.Join(filepath.Dir(page), path)
			}
			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s: the link %s leads to no file", page, l[1])
			} else if anchor != "" && !anchors(read(target))[anchor] {
				t.Errorf("%s: the link %s leads to no heading", page, l[1])
			}
		}
	}
}
