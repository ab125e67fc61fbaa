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
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// suitePrelude goes into the procedure by which Redis' tests send commands. Between their tests, they choose encodings and ask for their
// size in memory. Kvasir has neither.
const suitePrelude = "proc r {args} {\n    if {[regexp -nocase {^(config set|function flush|memory usage)$} [lrange $args 0 1]]} {return 1}\n"

// TestSuiteOfRedis runs Redis' own tests of the types in external mode. KVASIR_REDIS_SOURCE is the directory of its source.
func TestSuiteOfRedis(t *testing.T) {
	source := os.Getenv("KVASIR_REDIS_SOURCE")
	if source == "" {
		t.Skip("make test-redis-suite runs it")
	}
	skipped, err := filepath.Abs("testdata/suite-skipped.txt")
	if err != nil {
		t.Fatal(err)
	}
	for unit := range strings.FieldsSeq("type/hash type/set type/list type/list-2 type/list-3 type/zset type/stream type/stream-cgroups type/string type/incr bitops bitfield geo hyperloglog sort") {
		t.Run(path.Base(unit), func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 1)
			c.partitioned(t, "none")
			if _, err := c.control.UpdateSettings(t.Context(), &adminv1.UpdateSettingsRequest{Values: map[string]string{topology.KeyDatabase0: "none", "max_value_bytes": "4MiB"}}); err != nil {
				t.Fatal(err)
			}
			dial(t, c.gateways[0]).becomes(":0\r\n", "llen", "k")
			host, port, _ := net.SplitHostPort(c.gateways[0])
			cmd := exec.CommandContext(t.Context(), "tclsh", "tests/test_helper.tcl", "--host", host, "--port", port, "--singledb", "--single", "unit/"+unit,
				"--baseport", fmt.Sprint(loopback.Base(t, 40)+32), "--ignore-encoding", "--ignore-digest", "--durable", "--timeout", "300", "--skipfile", skipped, "--tags", "-needs:debug -needs:repl -needs:save")
			cmd.Dir, cmd.Env, cmd.WaitDelay = copyOfSuite(t, source), append(os.Environ(), "TERM=dumb"), time.Second
			out, err := cmd.CombinedOutput()
			passed := bytes.Count(out, []byte("[ok]"))
			t.Logf("%d passed, %d on the list, %d need Redis' internals", passed, bytes.Count(out, []byte("[skip]")), bytes.Count(out, []byte("[ignore]")))
			if err != nil || passed == 0 {
				t.Errorf("%v\n%s", err, regexp.MustCompile(`(?m)^\[(ok|skip|ignore)\].*\n`).ReplaceAll(out, nil))
			}
		})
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
