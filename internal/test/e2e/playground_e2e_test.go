package e2e

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
)

// shell runs commands as a user would, in a home of its own. $P is the first port of a development cluster, $H its address for HTTP,
// and $R its port for Redis.
type shell struct {
	t    *testing.T
	home string
	env  []string
}

func newShell(t *testing.T) *shell {
	t.Parallel()
	for _, program := range []string{"curl", "redis-cli"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("%s is not installed", program)
		}
	}
	bin, err := programs.Today()
	if err != nil {
		t.Fatal(err)
	}
	port := loopback.Base(t, 40) + 10
	s := &shell{t: t, home: t.TempDir()}
	s.env = []string{
		"HOME=" + s.home, "PATH=" + bin + ":/usr/local/bin:/usr/bin:/bin", "KVCTL_TIMEOUT=" + time.Minute.String(),
		fmt.Sprint("P=", port), fmt.Sprint("R=", port+4), fmt.Sprint("H=127.0.0.1:", port+5), "TLS=" + filepath.Join(s.home, ".cache/kvasir-dev/tls"),
	}
	t.Cleanup(func() { _, _ = s.run("kvctl dev stop") }) // it may never have started
	return s
}

func (s *shell) run(commands string) (out string, code int) {
	cmd := exec.Command("bash", "-ec", commands)
	cmd.Dir, cmd.Env = s.home, s.env
	b, _ := cmd.CombinedOutput() // the exit code tells
	return string(b), cmd.ProcessState.ExitCode()
}

// want expects an exit code, and texts in the output. A text after ! must not be there.
func (s *shell) want(code int, commands string, texts ...string) {
	s.t.Helper()
	out, got := s.run(commands)
	if got != code {
		s.t.Fatalf("%s: exit code %d, want %d\n%s", commands, got, code, out)
	}
	for _, text := range texts {
		if unwanted, not := strings.CutPrefix(text, "!"); strings.Contains(out, unwanted) == not {
			s.t.Errorf("%s: want %q in\n%s", commands, text, out)
		}
	}
}

// A new cluster counts, locks and watches at every port without a setting, and refusals in default lead there.
func TestE2EPlayground(t *testing.T) {
	s := newShell(t)
	s.want(0, "kvctl dev --detach --nodes 2 --port $P", "incr clicks -n playground", "!warning")
	s.want(0, "redis-cli -p $R rpush jobs mail; kvctl get jobs -n redis", "mail")
	s.want(0, "kvctl config set redis.database_0 -; until redis-cli -p $R llen jobs | grep ERR || [ $SECONDS -gt 60 ]; do sleep 0.1; done", "namespace default")
	s.want(0, "redis-cli -p $((R+10)) -n 15 incr n; curl -sS -X POST $H/v1/incr/playground/n; kvctl incr n -n playground", "1\n", `"value":2`, "3\n")
	s.want(0, "redis-cli -p $R -n 15 client info", " db=15 ")
	s.want(0, `exec 3< <(timeout 60 redis-cli -p $R subscribe __keyspace@15__:k); trap "kill $!" EXIT
		grep -qx 1 <&3; kvctl lock l -n playground -- kvctl put k v -n playground; grep -xm1 set <&3`, "set\n")

	for _, refused := range []string{"incr n", "put k v --if-absent", "lock l -- true", "transaction <<<'put k v'"} {
		s.want(1, "kvctl "+refused, "namespace playground")
	}
	for _, refused := range []string{"-X POST $H/v1/incr/default/n", "$H/v1/watch/default", `--json '{"key":"bg=="}' $H/kvasir.kv.v1.KVService/Increment`} {
		s.want(0, "curl -sS "+refused, "namespace playground")
	}
	for _, refused := range []string{"incr n", "eval 'return 1' 1 k", "select 1"} {
		s.want(0, "redis-cli -p $R "+refused, "ERR", "namespace playground", "SELECT 15")
	}
	s.want(0, "redis-cli -p $R config set notify-keyspace-events KEA", "playground has events, as database 15")

	// Database 0 and namespaces with numbers are what they were, and records of the playground are never replaced.
	s.want(0, "redis-cli -p $R set zero here; kvctl get zero", "here")
	s.want(1, "kvctl namespace create playground", "exists already")
	s.want(0, "kvctl namespace create 15; kvctl put n other -n 15 -w all; redis-cli -p $R -n 15 get n", "other")
	s.want(0, "redis-cli -p $R incr n", "SELECT playground")
	s.want(1, "kvctl incr n -n 15", "!playground")

	s.want(0, "kvctl namespace drop playground --yes; kvctl dev stop")
	s.want(0, "kvctl dev --detach; kvctl namespace ls", "!playground")
	s.want(1, "kvctl incr n", "not conditional", "!playground")
}

// Only users with a right to the playground learn of it.
func TestE2EPlaygroundWithUsers(t *testing.T) {
	s := newShell(t)
	s.want(0, "kvctl dev --detach --secure --nodes 1 --port $P; kvctl incr n -n playground", "!warning")
	s.want(0, "kvctl user add ann; kvctl user grant ann read,write; kvctl user token add ann --out token")
	const curl, redis = `curl -sS --cacert $TLS/ca.pem -H "Authorization: Bearer $(<token)" `, "REDISCLI_AUTH=$(<token) redis-cli --tls --cacert $TLS/ca.pem -p $R "
	refusals := func(text string) {
		t.Helper()
		for command, says := range map[string]string{
			"! kvctl --token @token incr n": "not conditional", "! kvctl --token @token put k v --if-absent": "not conditional",
			"! kvctl --token @token watch k": "no log of changes", curl + "https://$H/v1/watch/default": "FEED_OFF",
			curl + "-X POST https://$H/v1/incr/default/n": "NOT_CONDITIONAL", curl + "-X PUT -H 'If-None-Match: *' https://$H/v1/kv/default/k": "NOT_CONDITIONAL",
			curl + `--json '{"key":"bg=="}' https://$H/kvasir.kv.v1.KVService/Increment`: "NOT_CONDITIONAL", redis + "select 1": "no namespace",
			redis + "incr n": "reads before it writes", redis + "config set notify-keyspace-events KEA": "no feed",
		} {
			s.want(0, command, says, text)
		}
	}
	refusals("!playground")
	s.want(0, redis+"select 15", `no namespace "15"`, "!playground")
	s.want(0, "timeout 60 env "+redis+"subscribe __keyspace@15__:k </dev/null | head -1", "NOPERM", "!playground")
	s.want(0, "kvctl user grant ann read,write -n playground")
	refusals("playground")
	s.want(0, redis+"-n 15 incr n", "2\n")

	// The way out needs only the right to manage the namespace, and a user's database 0 can be changed.
	s.want(0, "kvctl user grant ann manage; kvctl --token @token namespace set default --redis", "converted namespace default")
	s.want(0, redis+"rpush l a", "1\n")
	s.want(0, "kvctl user set ann --home playground; "+redis+"incr n; kvctl user show ann", "3\n", "playground")
}

// Scripts that were written before there was a playground create namespaces of its name, and restore whole clusters.
func TestE2EPlaygroundGivesWay(t *testing.T) {
	s := newShell(t)
	const fresh = "kvctl dev stop; rm -r .cache/kvasir-dev; kvctl dev --detach --nodes 1 --port $P "
	s.want(0, "kvctl dev --detach --nodes 1 --port $P --playground=false; kvctl namespace ls", "!playground")
	s.want(0, "kvctl put k plain; kvctl backup create $HOME/without")

	s.want(0, fresh)
	s.want(1, "kvctl namespace create playground --n 2", "N=2 needs")
	s.want(0, "kvctl restore $HOME/without --cluster; kvctl get k; kvctl namespace ls", "plain", "playground", "!replaced")
	s.want(0, "kvctl namespace create playground --w one; kvctl put k own -n playground; kvctl namespace ls", "!replaced")
	s.want(1, "kvctl incr n -n playground", "not conditional")
	s.want(0, "kvctl backup create $HOME/with")

	s.want(0, fresh+"; kvctl put k new -n playground")
	s.want(1, "kvctl restore $HOME/with --cluster", `namespace playground has records, such as "k"`)
	s.want(1, "kvctl restore $HOME/with -n playground", "namespace playground exists")
	s.want(0, "kvctl del k -n playground; kvctl restore $HOME/with --cluster; kvctl get k -n playground", "own")

	s.want(0, fresh+"--database-0 playground", "!warning")
	s.want(0, "redis-cli -p $R incr n; redis-cli -p $R config get notify-keyspace-events; kvctl get n -n playground", "AKE\n1")
}

// A cluster shrinks as far as the namespaces that are in use allow.
func TestE2EPlaygroundShrinks(t *testing.T) {
	s := newShell(t)
	s.want(0, "kvctl dev --detach --nodes 2 --port $P")
	s.want(2, "kvctl node decommission node2 --yes", "namespace default has N=2", "!lowering")
	s.want(0, "kvctl namespace set default --n 1 --wait; kvctl put k v -n playground")
	s.want(2, "kvctl node decommission node2 --yes", "has N=2", "--fewer-replicas", "!lowering")
	s.want(0, "kvctl del k -n playground; kvctl node decommission node2 --yes --wait; kvctl incr n -n playground", "lowering N")
}

// Database 0 is restored with its records, whether the new cluster was founded with it or not.
func TestE2ERestoreOfDatabase0(t *testing.T) {
	s := newShell(t)
	const fresh = "kvctl dev stop; rm -r .cache/kvasir-dev; kvctl dev --detach --nodes 1 --port $P "
	s.want(0, "kvctl dev --detach --nodes 1 --port $P --database-0 app; redis-cli -p $R set k old; kvctl put k kept -n playground; kvctl backup create $HOME/b")
	const restore = "kvctl restore $HOME/b --cluster; kvctl get k -n app; echo; kvctl get k -n playground; kvctl config show | grep database_0; kvctl namespace ls"
	s.want(0, fresh+"--database-0 app; redis-cli -p $R set early bird")
	s.want(1, restore, `namespace app has records, such as "early"`)
	s.want(0, "redis-cli -p $R del early; "+restore, "\nold\n", "kept", "!\napp-restored")
	s.want(0, fresh+"; "+restore+"; kvctl namespace drop app --yes || true", "\nold\n", "kept", "namespace app is database 0")
}
