package e2e

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
)

// pages have the commands that a reader has run before, or the files that the page takes for granted. Pages that are missing have only
// blocks that cannot run.
var pages = map[string]string{
	"docs/guides/analytics-replica.md": `kvctl dev --nodes 1 --detach; sleep() { [ $SECONDS -lt 300 ]; command sleep "$1"; }`,
	"docs/guides/cache.md":             "kvctl dev --nodes 1 --detach",
	"docs/guides/job-queue.md":         "kvctl dev --nodes 1 --detach",
	"docs/guides/lock.md":              "kvctl dev --nodes 1 --detach",
	"docs/guides/rate-limiter.md":      "kvctl dev --nodes 1 --detach",
	"docs/guides/sessions.md":          "kvctl dev --nodes 1 --detach",
	"docs/start/concepts.md":           "kvctl dev --nodes 1 --detach",

	"README.md":                      "kvctl dev --detach",
	"docs/operate/access.md":         "kvctl dev --secure --nodes 1 --detach; ln -s .cache/kvasir-dev/tls tls; kvctl namespace create shop; kvctl namespace create payroll",
	"docs/operate/backup.md":         "kvctl dev --nodes 1 --detach; kvctl namespace create orders; kvctl put o/1 x -n orders; mkdir mnt",
	"docs/use/conditional-writes.md": "kvctl dev --nodes 1 --detach",
	"docs/operate/configuration.md":  "kvctl dev --nodes 1 --detach; echo 'replace_after: 7m' > rules.yaml; for i in 1 2 3 4; do kvctl config set replace_after=${i}0m; done; kvctl tls init; kvctl tls issue client me; cp tls/client/me/kvasir.pem me.pem; cp tls/client/me/kvasir.key me.key; cp tls/ca.pem .",
	"docs/use/http.md":               "kvctl dev --nodes 1 --detach; curl() { command curl --fail-with-body -sS \"$@\"; }",
	"docs/use/import-export.md":      "kvctl dev --nodes 1 --detach; printf 'id,email,name\\n1,a@x,Ann\\n' > users.csv",
	"docs/operate/monitoring.md":     "kvctl dev --nodes 1 --detach; kvctl namespace create payroll",
	"docs/operate/namespaces.md":     "kvctl dev --nodes 1 --detach",
	"docs/operate/slow.md":           "kvctl dev --nodes 1 --detach",
	"docs/operate/disks.md":          "kvctl dev --nodes 1 --detach",
	"docs/use/kinds.md":              "kvctl dev --nodes 1 --detach; kvctl put o/1 x",
	"docs/use/partitions.md":         "kvctl dev --nodes 1 --detach",
	"docs/use/shards.md":             "kvctl dev --nodes 1 --detach",
	"docs/use/collections.md":        "kvctl dev --nodes 1 --detach",
	"docs/use/redis-functions.md":    "kvctl dev --nodes 1 --detach",
	"docs/use/local-reads.md":        "kvctl dev --nodes 1 --detach",
	"docs/operate/encryption.md":     "",
	"docs/use/redis.md":              "",
	"docs/use/redis-cluster.md":      "",
	"docs/use/redis-sentinel.md":     "",
	"docs/start/regions.md":          `sleep() { [ $SECONDS -lt 300 ]; command sleep "$1"; }`,
	"docs/use/reports.md":            "kvctl dev --nodes 1 --detach; kvctl namespace create bank; kvctl namespace create orders --reporting degrade; for n in bank orders; do kvctl put 2026/1 '{\"country\":\"Peru\",\"total\":1200,\"balance\":5}' -n $n; done",
	"docs/start/tour.md":             "printf 'email,name\\na@x,Ann\\n' > people.csv",
	"docs/use/transactions.md":       "kvctl dev --nodes 1 --detach",
	"docs/use/snapshots.md":          "kvctl dev --nodes 1 --detach",
	"docs/use/watch.md":              "kvctl dev --nodes 1 --detach",
	"docs/operate/upgrades.md":       "kvctl dev --detach",
}

// block matches a fenced block of a page: the comment on the line before it, its language and its text.
var block = regexp.MustCompile("(?s)(?:<!-- ([^\n]*?) ?-->\n)? *```([^\n]*)\n(.*?)```")

// debianPython is the interpreter that finds Debian's package python3-redis. Another one may come first in PATH.
const debianPython = "/usr/bin/python3"

// commandsOf returns what a reader of a page does, as shell commands. A reader runs each sh block. A comment before a block changes that:
//
//	<!-- not tested: WHY -->   the block is skipped
//	<!-- save as FILE -->      the block is written to a file
//	<!-- output -->            the block is what the previous sh block must print
func commandsOf(t *testing.T, page string) (commands []string) {
	t.Helper()
	for _, m := range block.FindAllStringSubmatch(page, -1) {
		comment, language, text := m[1], m[2], m[3]
		file, saved := strings.CutPrefix(comment, "save as ")
		switch {
		case strings.HasPrefix(comment, "not tested: "):
		case saved:
			commands = append(commands, fmt.Sprintf("cat >%s <<'END'\n%sEND\n", file, text))
		case comment == "output":
			if len(commands) == 0 {
				t.Fatalf("no command comes before this output:\n%s", text)
			}
			last := len(commands) - 1
			commands[last] = fmt.Sprintf("{\n%s} >printed\ndiff -u - printed <<'END'\n%sEND\n", commands[last], text)
		case language == "sh":
			commands = append(commands, text)
		}
	}
	return commands
}

// The commands of the pages run as they stand there. Only ports and directories differ, so that tests can run beside each other.
func TestPages(t *testing.T) {
	bin, err := programs.Today()
	if err != nil {
		t.Fatal(err)
	}
	all, err := filepath.Glob("../../../docs/*/*.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range append(all, "../../../README.md", "../../../docs/CONTRIBUTING.md", "../../../docs/SECURITY.md") {
		name, err := filepath.Rel("../../..", path)
		if err != nil {
			t.Fatal(err)
		}
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		commands := commandsOf(t, string(text))
		before, known := pages[name]
		if len(commands) == 0 || strings.HasPrefix(name, "docs/start/") && !known { // TestFirstTenMinutes runs those
			continue
		}
		if !known {
			t.Errorf("%s has commands: say in pages what they need, or before the block why they cannot run (<!-- not tested: … -->)", name)
			continue
		}
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			script := before + "\n" + strings.Join(commands, "")
			if strings.Contains(script, "import redis") && exec.Command(debianPython, "-c", "import redis").Run() != nil {
				t.Skip("needs python3-redis: .ci/run installs it")
			}
			runPage(t, bin, script)
		})
	}
}

// runPage runs commands in a shell, until the first one that fails.
func runPage(t *testing.T, bin, commands string) {
	t.Helper()
	home := t.TempDir()
	base := loopback.Base(t, 40*10) + 100
	port := regexp.MustCompile(`\b(74|84|86)(\d\d)\b`)
	commands = port.ReplaceAllStringFunc(commands, func(p string) string {
		n, _ := strconv.Atoi(p)
		return strconv.Itoa(base + map[int]int{74: 0, 84: 100, 86: 200}[n/100] + n%100)
	})
	// The shell would continue after a command before && that fails.
	commands = strings.NewReplacer(" && ", "\n", "bin/kvctl", "kvctl", "/tmp/", home+"/", "/mnt/backups", home+"/mnt", "python3 ", debianPython+" ").Replace(commands)
	script := fmt.Sprintf(`set -eEu
trap 'echo "failed: ${FUNCNAME:-$BASH_COMMAND} $*" >&2' ERR
command -v redis-cli >/dev/null || redis-cli() { [ "$3" != set ] || kvctl put "$4" "$5" -n redis; case "$3" in incr|rpush) kvctl put "$4" 1 -n redis; esac; }
kvctl() { # a cluster of its own port, unless the page names one
	case "$*" in
	"dev --"*--port*|"dev --help") command kvctl "$@" ;;
	"dev --"*) command kvctl "$@" --port %d ;;
	*) command kvctl "$@" ;;
	esac
}
%s`, base, commands)
	cmd := exec.Command("bash", "-c", script)
	cmd.Dir = home
	cmd.Env = []string{"HOME=" + home, "PATH=" + bin + ":" + os.Getenv("PATH"), "TMPDIR=" + home}
	defer func() {
		stop := exec.Command("bash", "-c", `for d in $(cat .config/kvasir/dev-clusters 2>/dev/null); do kvctl dev stop --data "$d"; done`)
		stop.Dir, stop.Env = home, cmd.Env
		if out, err := stop.CombinedOutput(); err != nil {
			t.Errorf("stop the clusters: %v: %s", err, out)
		}
	}()
	if out, err := cmd.CombinedOutput(); err != nil {
		// The end comes first, because it says what failed, and CI shows only the beginning of a long output.
		lines := strings.Split(strings.TrimSpace(string(out)), "\n")
		end := max(0, len(lines)-40)
		t.Errorf("%v, %s\nthe last lines:\n%s\n\nthe lines before:\n%s", err, lines[len(lines)-1], strings.Join(lines[end:], "\n"), strings.Join(lines[:end], "\n"))
	}
}
