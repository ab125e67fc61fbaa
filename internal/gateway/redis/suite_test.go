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

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
)

// suitePrelude goes into the procedure by which Redis' tests send commands. Between their tests, they choose encodings and ask for their
// size in memory. Kvasir has neither.
const suitePrelude = "proc r {args} {\n    if {[regexp -nocase {^(config set|function flush|memory usage)$} [lrange $args 0 1]]} {return 1}\n"

// suiteUnits are the files in tests/unit that both servers have for their data types.
const suiteUnits = "type/hash type/set type/list type/list-2 type/list-3 type/zset type/stream type/stream-cgroups type/string type/incr " +
	"bitops bitfield geo hyperloglog sort"

// TestSuiteOfRedis runs the tests that Redis and Valkey have for their data types, in their mode for an external server. The source of each
// server is in the folder "source" beside its program.
func TestSuiteOfRedis(t *testing.T) {
	if os.Getenv("KVASIR_REDIS_SUITE") == "" {
		t.Skip("make test-redis-suite runs it")
	}
	for _, p := range peers {
		for unit := range strings.FieldsSeq(suiteUnits) {
			t.Run(p.name+"/"+path.Base(unit), func(t *testing.T) {
				t.Parallel()
				runUnit(t, filepath.Join(filepath.Dir(p.program(t)), "source"), unit)
			})
		}
	}
}

func runUnit(t *testing.T, source, unit string) {
	skipped, err := filepath.Abs("testdata/suite-skipped.txt")
	if err != nil {
		t.Fatal(err)
	}
	c := startCluster(t, 1)
	c.partitioned(t, "none")
	c.set(t, map[string]string{topology.KeyDatabase0: "none", "max_value_bytes": "4MiB"})
	dial(t, c.gateways[0]).becomes(":0\r\n", "llen", "k")
	host, port, _ := net.SplitHostPort(c.gateways[0])
	cmd := exec.CommandContext(t.Context(), "tclsh", "tests/test_helper.tcl", "--host", host, "--port", port, "--singledb", "--single", "unit/"+unit,
		"--baseport", fmt.Sprint(loopback.Base(t, 40)+32), "--ignore-encoding", "--ignore-digest", "--durable", "--timeout", "300", "--skipfile", skipped,
		"--tags", "-needs:debug -needs:repl -needs:save")
	cmd.Dir, cmd.Env, cmd.WaitDelay = copyOfSuite(t, source), append(os.Environ(), "TERM=dumb"), time.Second
	out, err := cmd.CombinedOutput()
	passed := bytes.Count(out, []byte("[ok]"))
	t.Logf("%d passed, %d on the list, %d need the server's internals", passed, bytes.Count(out, []byte("[skip]")), bytes.Count(out, []byte("[ignore]")))
	if err != nil || passed == 0 {
		t.Errorf("%v\n%s", err, regexp.MustCompile(`(?m)^\[(ok|skip|ignore)\].*\n`).ReplaceAll(out, nil))
	}
}

func copyOfSuite(t *testing.T, source string) string {
	dir := t.TempDir()
	helper, err := os.ReadFile(filepath.Join(source, "tests/test_helper.tcl"))
	helper = bytes.Replace(helper, []byte("proc r {args} {\n"), []byte(suitePrelude), 1)
	err = errors.Join(err, os.CopyFS(filepath.Join(dir, "tests"), os.DirFS(filepath.Join(source, "tests"))), os.WriteFile(filepath.Join(dir, "tests/test_helper.tcl"), helper, 0o600))
	if err != nil {
		t.Fatal(err)
	}
	return dir
}
