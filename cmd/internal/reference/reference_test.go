// Package reference generates the reference pages of the manual from the code, and tests that they are current. make reference rewrites them.
//
// Each page is a template in templates/, with the same name. The template has the prose, and calls the functions of one file of this
// package, which read the code. The package is below cmd because only there can it import the settings of the processes.
package reference

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"text/template"

	"github.com/google/go-cmp/cmp"
)

var update = flag.Bool("update", false, "rewrite the pages")

const root = "../../.."

func TestPagesAreCurrent(t *testing.T) {
	for name, functions := range map[string]func(*testing.T) template.FuncMap{
		"kvctl.md": kvctlFunctions, "settings.md": settingsFunctions, "metrics.md": metricsFunctions, "errors.md": errorsFunctions,
		"redis-commands.md": redisFunctions,
	} {
		t.Run(name, func(t *testing.T) {
			want := generate(t, name, functions(t))
			path := filepath.Join(root, "docs/reference", name)
			if *update {
				if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			have, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(string(have), want); diff != "" {
				t.Errorf("docs/reference/%s is out of date: run make reference (-page +code):\n%s", name, diff)
			}
		})
	}
}

func generate(t *testing.T, name string, functions template.FuncMap) string {
	source := "templates/" + name + ".tmpl"
	sections, err := filepath.Glob("templates/" + name + ".d/*.tmpl")
	if err != nil {
		t.Fatal(err)
	}
	page, err := template.New(filepath.Base(source)).Funcs(functions).ParseFiles(append(sections, source)...)
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	if err := page.Execute(&out, nil); err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("<!-- Do not edit: make reference generates this page from the code and from cmd/internal/reference/%s. -->\n%s\n",
		source, strings.TrimSpace(out.String()))
}

// row returns a row of a table, without the end of its line.
func row(cells ...string) string {
	return "| " + strings.Join(mapped(cells, strings.NewReplacer("|", `\|`, "\n", " ").Replace), " | ") + " |"
}

func lines(rows []string) string { return strings.Join(rows, "\n") }

// code marks a string as code, unless it is empty.
func code(s string) string {
	if s == "" {
		return ""
	}
	return "`" + s + "`"
}

// plain keeps a help text from being read as Markdown or HTML.
var plain = strings.NewReplacer("*", `\*`, "<", `\<`, "$", `\$`, "](", `]\(`).Replace

func mapped[A, B any](all []A, f func(A) B) (out []B) {
	for _, a := range all {
		out = append(out, f(a))
	}
	return out
}
