package httpkv_test

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// block is a block of a page. A comment before it may name the file in which a reader saves it.
var block = regexp.MustCompile("(?s)(?:<!-- (not tested|save as [^ ]+)[^\n]*-->\n)?```(\\w+)\n(.*?)```")

// clone makes the directory kvasir, a git repository with the clients as they are now, and returns its parent.
func clone(t *testing.T) string {
	dir := t.TempDir()
	shell(t, dir, `mkdir -p kvasir/client; cp -R "$ROOT"/client/{python,javascript,java} kvasir/client; cd kvasir; git init -q; git add .; git commit -qm clients`)
	return dir
}

// shell runs commands until one fails, where no registry of packages is asked, and returns what they print.
func shell(t *testing.T, dir, script string, environment ...string) string {
	t.Helper()
	root, err := filepath.Abs("../../..")
	must(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-ec", script)
	cmd.Dir, cmd.WaitDelay = dir, time.Second
	cmd.Env = append(append(os.Environ(), "ROOT="+root, "PIP_NO_INDEX=1", "PIP_NO_CACHE_DIR=1", "PIP_DISABLE_PIP_VERSION_CHECK=1",
		"npm_config_cache="+t.TempDir(), "npm_config_offline=true", "npm_config_audit=false", "npm_config_update_notifier=false",
		"GIT_AUTHOR_NAME=test", "GIT_AUTHOR_EMAIL=test@example.com", "GIT_COMMITTER_NAME=test", "GIT_COMMITTER_EMAIL=test@example.com"), environment...)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v:\n%s\nprints\n%s", err, script, out)
	}
	return string(out)
}

// oneByOne returns commands without &&, since the shell continues after a failure before that.
func oneByOne(commands string) string { return strings.ReplaceAll(commands, " && ", "\n") }

// The first ten minutes in each language run as they stand there, and print what the page says. That is the same on all pages.
func TestFirstTenMinutes(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := start(t, 1, false)
	here := strings.NewReplacer("127.0.0.1:7400", c.nodes[0].ClientAddr, "127.0.0.1:7405", c.nodes[0].HTTPAddr,
		"127.0.0.1:7410", c.nodes[0].ClientAddr, "127.0.0.1:7415", c.nodes[0].HTTPAddr, "go run ", `go -C "$ROOT" run "$PWD"/`)
	var common string
	for page, program := range map[string]string{"go": "go", "python": "python3", "javascript": "npm", "java": "javac", "curl": "jq"} {
		t.Run(page, func(t *testing.T) {
			if needs(t, program); page == "python" && exec.Command("python3", "-c", "import ensurepip").Run() != nil {
				t.Skip("needs python3-venv: .ci/run installs it")
			}
			text, err := os.ReadFile(filepath.Join("../../../docs/start", page+".md"))
			must(t, err)
			c.kvctl(t, "del", "--all", "--yes", "-n", "playground") // what the page before has written
			var script, want string
			for _, m := range block.FindAllStringSubmatch(string(text), -1) {
				switch file, saved := strings.CutPrefix(m[1], "save as "); {
				case saved:
					script += "cat >" + file + " <<'SAVED'\n" + here.Replace(m[3]) + "SAVED\n"
				case m[1] == "" && m[2] == "sh":
					script += oneByOne(here.Replace(m[3]))
				case m[2] == "text":
					want = m[3]
				}
			}
			out := shell(t, filepath.Join(clone(t), "kvasir"), script)
			if common = cmp.Or(common, want); want == "" || want != common || !strings.HasSuffix("\n"+out, "\n"+want) {
				t.Errorf("it prints\n%s\nThe page says\n%s\nOther pages say\n%s", out, want, common)
			}
		})
	}
}

// Each line of the manual installs a package that works, and whose types reach the type checker of a project.
func TestPackages(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	text, err := os.ReadFile("../../../docs/use/http-clients.md")
	must(t, err)
	lines := strings.FieldsFunc(block.FindStringSubmatch(string(text))[3], func(r rune) bool { return r == '\n' })
	lines = append(lines, `(cd ../kvasir/client/python; python3 -Bc 'import build_backend as b; b.build_sdist("../../../project")'); pip install kvasirdb-*.tar.gz`)
	for i, line := range lines {
		t.Run(fmt.Sprint("line ", i+1), func(t *testing.T) {
			line = oneByOne(line)
			dir := filepath.Join(clone(t), "project")
			must(t, os.Mkdir(dir, 0o700))
			use, check, checker := `echo {} >package.json; `+line+`
				echo 'import { Client } from "kvasirdb"; new Client("h:1").scan({ limit: "1" });' >use.mts
				node --input-type=module -e 'import { VERSION } from "kvasirdb"; console.log(VERSION, "is installed")'`,
				`tsc --noEmit --strict --target es2020 --module node16 --typeRoots none --skipLibCheck use.mts || true`, "tsc"
			if needs(t, "npm"); strings.Contains(line, "pip ") {
				needs(t, "pip")
				use, check, checker = `pip() { python3 -m pip "$@"; }; `+line+`
					echo 'import kvasir; kvasir.Client("h:1").scan(limit="1")' >use.py
					python3 -c 'import importlib.metadata as m, kvasir; assert m.version("kvasirdb") == kvasir.__version__; print("it is installed")'`,
					`mypy --strict --cache-dir /dev/null --python-executable python3 use.py || true`, "mypy"
			}
			environment := []string{"PIP_TARGET=" + dir + "/../site", "PYTHONPATH=" + dir + "/../site"}
			if out := shell(t, dir, use, environment...); !strings.HasSuffix(out, " is installed\n") {
				t.Errorf("%s prints %s", line, out)
			}
			if i%3 == 1 { // the built packages
				needs(t, checker)
				out := shell(t, dir, check, environment...)
				if strings.Count(out, "error: ")+strings.Count(out, "error TS") != 1 || !regexp.MustCompile(`"limit".*"str"|'string'.*'number'`).MatchString(out) {
					t.Errorf("%s does not find the one mistake: %s", checker, out)
				}
			}
		})
	}
}
