package redis_test

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// suitePrelude goes into the procedure by which Redis' tests send commands. Between their tests, they choose encodings and ask for their
// size in memory. Kvasir has neither. They also turn the removal of expired data off, which makes no difference to Kvasir's replies.
const suitePrelude = "proc r {args} {\n    if {[regexp -nocase {^(config set|memory usage|debug set-active-expire)$} [lrange $$args 0 1]]} {return 1}\n"

// suiteUnits are the files in tests/unit that both servers have for their data types, keys and scripts.
const suiteUnits = "type/hash type/set type/list type/list-2 type/list-3 type/zset type/stream type/stream-cgroups type/string type/incr " +
	"bitops bitfield geo hyperloglog sort keyspace functions scripting"

var fieldExpiryUnits = map[peer]string{redis8: " type/hash-field-expire", valkey9: " hashexpire"}

// TestSuiteOfRedis runs the tests that Redis and Valkey have for their data types, in their mode for an external server. The source of each
// server is in the folder "source" beside its program.
func TestSuiteOfRedis(t *testing.T) {
	if os.Getenv("KVASIR_REDIS_SUITE") == "" {
		t.Skip("make test-redis-suite runs it")
	}
	for _, p := range peers {
		for unit := range strings.FieldsSeq(suiteUnits + fieldExpiryUnits[p]) {
			t.Run(p.name+"/"+path.Base(unit), func(t *testing.T) {
				t.Parallel()
				runUnit(t, p, unit)
			})
		}
	}
}

func runUnit(t *testing.T, p peer, unit string) {
	serverDir, skipped := filepath.Dir(p.program(t)), filepath.Join(t.TempDir(), "skipped")
	if err := os.WriteFile(skipped, []byte(strings.Join(linesFor(t, "testdata/suite-skipped.txt", p), "\n")), 0o600); err != nil {
		t.Fatal(err)
	}
	c := redisServer(t, 1)
	c.set(t, map[string]string{"max_value_bytes": "4MiB", "redis.version": comparedVersion})
	if _, err := c.control.DropNamespace(t.Context(), &adminv1.DropNamespaceRequest{Name: "1"}); err != nil { // it would be database 1
		t.Fatal(err)
	}
	host, port, _ := net.SplitHostPort(c.gateways[0])
	cmd := exec.CommandContext(t.Context(), "tclsh", "tests/test_helper.tcl", "--host", host, "--port", port, "--single", "unit/"+unit,
		"--baseport", fmt.Sprint(loopback.Base(t, 40)+32), "--ignore-encoding", "--ignore-digest", "--durable", "--timeout", "1200", "--skipfile", skipped,
		"--tags", "-needs:debug -needs:repl -needs:save")
	if unit != "keyspace" { // it has the tests of MOVE and COPY between databases
		cmd.Args = append(cmd.Args, "--singledb")
	}
	cmd.Dir, cmd.WaitDelay = copyOfSuite(t, filepath.Join(serverDir, "source")), time.Second
	cmd.Env = append(os.Environ(), "TERM=dumb", "VALKEY_BIN_DIR="+serverDir) // Valkey's tests look for its program even if they do not start it
	out, err := cmd.CombinedOutput()
	passed := bytes.Count(out, []byte("[ok]"))
	t.Logf("%d passed, %d on the list, %d need the server's internals", passed, bytes.Count(out, []byte("[skip]")), bytes.Count(out, []byte("[ignore]")))
	if err != nil || passed == 0 {
		t.Errorf("%v\n%s", err, regexp.MustCompile(`(?m)^\[(ok|skip|ignore)\].*\n`).ReplaceAll(out, nil))
	}
}

// suiteEdits change the copies of the suites.
var suiteEdits = []struct {
	file    string
	pattern *regexp.Regexp
	with    string
}{
	{"test_helper.tcl", regexp.MustCompile(`(?m)^proc r \{args\} \{\n`), suitePrelude},
	// Redis keeps most of its tests of expiring fields from external servers, because a few of them use DEBUG.
	{"unit/type/hash-field-expire.tcl", regexp.MustCompile(`(?s)^(.*?)start_server \{tags \{"external:skip needs:debug"\}\}`), "${1}start_server {}"},
	// INFO counts neither the hashes with expiring fields nor the expired fields. The other assertions of these tests stay.
	{"unit/type/hash-field-expire.tcl", regexp.MustCompile(`(?m)^ *assert_equal \[s expired_subkeys\].*`), ""},
	{"unit/hashexpire.tcl", regexp.MustCompile(`(?m)^ *assert_equal \d+ \[get_keys_with_volatile_items r\].*`), ""},
	// Kvasir has Valkey's option NX of HSETEX.
	{"unit/type/hash-field-expire.tcl", regexp.MustCompile(`(?m)^ *assert_error .*hsetex myhash nx fields.*`), ""},
}

func copyOfSuite(t *testing.T, source string) string {
	dir := t.TempDir()
	if err := os.CopyFS(filepath.Join(dir, "tests"), os.DirFS(filepath.Join(source, "tests"))); err != nil {
		t.Fatal(err)
	}
	for _, edit := range suiteEdits {
		file := filepath.Join(dir, "tests", edit.file)
		text, err := os.ReadFile(file)
		if errors.Is(err, os.ErrNotExist) { // only the other server has it
			continue
		}
		edited := edit.pattern.ReplaceAll(text, []byte(edit.with))
		if err := errors.Join(err, os.WriteFile(file, edited, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}
