package sentinelmode

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
)

// library is a client library, with a small program that uses it in Sentinel mode.
//
// The program gets a role, master or replica, and the ports of the Sentinels. It prints a line for each key that it reads from its
// input: as master, OK after it has set the key; as replica, the value of the key; and after a failure, the error.
type library struct {
	name string
	// command is for the shell, which runs it in testdata. $L is the directory that testdata/fetch.sh has filled.
	command string
	// masterOnly is set if the library cannot read from replicas.
	masterOnly bool
	// needsLiveSentinel is set if the library does not turn to the next Sentinel while one accepts connections and does not answer.
	// If the master is frozen, such a library gets only the other nodes.
	needsLiveSentinel bool
}

var libraries = []library{
	{name: "go-redis 9", command: "$L/goclients go-redis"},
	{name: "go-redis 9, FailoverClusterClient", command: "$L/goclients go-redis-cluster"},
	{name: "go-redis 8", command: "$L/goclients go-redis-8"},
	{name: "go-redis 5", command: "$L/goclients go-redis-5", masterOnly: true},
	{name: "rueidis", command: "$L/goclients rueidis"},
	{name: "valkey-go", command: "$L/goclients valkey-go"},
	{name: "radix", command: "$L/goclients radix"},
	{name: "redigo", command: "$L/goclients redigo"},
	{name: "redis-py of stable", command: "/usr/bin/python3 client.py redis"},
	{name: "redis-py of unstable", command: "PYTHONPATH=$L/usr/lib/python3/dist-packages /usr/bin/python3 client.py redis"},
	{name: "redis-py of unstable, asyncio", command: "PYTHONPATH=$L/usr/lib/python3/dist-packages /usr/bin/python3 client.py redis.asyncio"},
	{name: "valkey-py", command: "PYTHONPATH=$L/usr/lib/python3/dist-packages /usr/bin/python3 client.py valkey"},
	{name: "redis-rb of stable", command: "ruby client.rb"},
	{name: "redis-rb of unstable", command: "RUBYLIB=$(printf %s: $L/usr/share/rubygems-integration/all/gems/*/lib) ruby client.rb"},
	{name: "phpredis", command: "php client.php phpredis"},
	{name: "Predis of stable", command: "php client.php predis"},
	{name: "Predis of unstable", command: "php -d include_path=$L/usr/share/php client.php predis"},
	{name: "Predis of experimental", command: "php -d include_path=$L/experimental/usr/share/php client.php predis", needsLiveSentinel: true},
	{name: "Redis.pm", command: "perl client.pl Redis", masterOnly: true, needsLiveSentinel: true},
	{name: "Redis::Fast", command: "perl client.pl Redis::Fast", masterOnly: true, needsLiveSentinel: true},
	{name: "lua-resty-redis-connector", command: "sh nginx.sh", needsLiveSentinel: true},
	{name: "hedis", command: "$L/hedis", masterOnly: true, needsLiveSentinel: true},
	{name: "redis-rs", command: "$L/redis-rs", needsLiveSentinel: true},
}

// Each library finds the master and a replica, at the Sentinel ports and at the Redis ports. It leaves a master that is killed or
// frozen, although that node is also its first Sentinel.
//
// KVASIR_LIBRARIES is a regular expression for the libraries to run.
func TestLibraries(t *testing.T) {
	chosen, err := regexp.Compile(os.Getenv("KVASIR_LIBRARIES"))
	must(t, err)
	if chosen.String() == "" {
		t.Skip("make test-sentinel fetches the libraries, and runs them")
	}
	root, err := programs.Root()
	must(t, err)
	dir := filepath.Join(root, "bin", "libraries")
	if out, err := exec.Command("sh", "testdata/fetch.sh", dir).CombinedOutput(); err != nil {
		t.Fatalf("fetch the libraries: %v: %s", err, out)
	}
	for _, port := range []int{sentinelPort, redisPort} {
		for _, frozen := range []bool{false, true} {
			name := map[int]string{sentinelPort: "Sentinel port", redisPort: "Redis port"}[port] + map[bool]string{false: ", killed", true: ", frozen"}[frozen]
			t.Run(name, func(t *testing.T) {
				c := plan(t, 3).start()
				s := scenario{cluster: c, dir: dir, port: port, frozen: frozen, roles: c.roles(c.nodes[0])}
				s.run(slices.DeleteFunc(slices.Clone(libraries), func(l library) bool { return !chosen.MatchString(l.name) }))
			})
		}
	}
}

// scenario is one failure of the master.
type scenario struct {
	*cluster
	dir string
	// port is the distance of the ports that the libraries get as Sentinels.
	port   int
	frozen bool
	// roles has the master first.
	roles []node
}

// attempts is how often a scenario begins. On a busy machine, the master may become slow before the test lets it fail.
const attempts = 3

func (s scenario) run(libraries []library) {
	t, master := s.t, s.roles[0]
	observer := dial(t, s.roles[1].address(redisPort))
	observer.willSay("mset before written-before after written-before", "OK")
	running, err := s.launchAll(libraries, observer)
	for attempt := 1; errors.Is(err, errMasterMoved) && attempt < attempts; attempt++ {
		for _, p := range running {
			p.stop()
		}
		running, err = s.launchAll(libraries, observer)
	}
	if err != nil {
		t.Error(err)
	}
	observer.willSay("set after written-after", "OK")
	fail := s.Kill
	if s.frozen {
		fail = s.Pause
	}
	must(t, fail(t.Context(), master.name))
	var recovering sync.WaitGroup
	for _, p := range running {
		recovering.Go(func() {
			if took, err := p.succeeds("after"); err != nil {
				t.Errorf("%s does not recover: %v", p.name, err)
			} else {
				t.Logf("%-45s %4.1f s", p.name, took.Seconds())
			}
		})
	}
	recovering.Wait()
	observer = dial(t, s.roles[1].address(redisPort))
	for _, p := range running {
		if p.role == "master" && !t.Failed() {
			observer.willSay("exists "+p.key("after"), "1")
		}
	}
}

var errMasterMoved = errors.New("the nodes have named another master while the programs connected")

// launchAll returns the programs that have connected, and the errors of the others.
func (s scenario) launchAll(libraries []library, observer *client) (running []*program, failures error) {
	var subscribers []*client
	for _, n := range s.nodes {
		await.Until(s.t, "the nodes name the same master", func() bool { return s.cluster.roles(n)[0] == s.roles[0] })
		subscriber := dial(s.t, n.address(sentinelPort))
		subscriber.do("subscribe +switch-master")
		subscribers = append(subscribers, subscriber)
	}
	for _, l := range libraries {
		for _, role := range []string{"master", "replica"} {
			if role == "replica" && l.masterOnly {
				continue
			}
			p := s.launch(l, role)
			if err := s.connect(p, observer); err != nil {
				failures = errors.Join(failures, fmt.Errorf("%s: %w", p.name, err))
				p.stop()
				continue
			}
			running = append(running, p)
		}
	}
	if slices.ContainsFunc(subscribers, func(c *client) bool { return c.do("ping") != "pong" }) {
		return running, errMasterMoved
	}
	return running, failures
}

// connect returns an error unless a program serves its first request, and does so at the right port.
func (s scenario) connect(p *program, observer *client) error {
	command, ports := "set", []string{s.roles[0].port(redisPort)}
	if p.role == "replica" {
		command, ports = "get", []string{s.roles[1].port(replicaPort), s.roles[2].port(replicaPort)}
	}
	known, used := observer.connections(command), map[string]string{}
	// Some libraries also read from the master, and others send further commands on the connection, which then hide the request.
	for range 20 {
		if _, err := p.succeeds("before"); err != nil {
			return err
		}
		used = observer.connections(command)
		maps.DeleteFunc(used, func(id, _ string) bool { return known[id] != "" })
		if slices.ContainsFunc(slices.Collect(maps.Values(used)), func(port string) bool { return slices.Contains(ports, port) }) {
			return nil
		}
	}
	return fmt.Errorf("it uses the ports %v, want one of %v", used, ports)
}

var listedClient = regexp.MustCompile(`\bid=(\d+) .*? laddr=\S+:(\d+) .*? cmd=(\S+)`)

// connections returns the server's port for the ID of each connection to the cluster that has last sent a command.
func (c *client) connections(command string) map[string]string {
	ports := map[string]string{}
	for _, match := range listedClient.FindAllStringSubmatch(c.do("client list"), -1) {
		if match[3] == command {
			ports[match[1]] = match[2]
		}
	}
	return ports
}

// program is a running program of a library.
type program struct {
	name, role string
	input      io.Writer
	lines      chan string
	// log has what it prints besides its replies.
	log  string
	stop func()
}

func (s scenario) launch(l library, role string) *program {
	sentinels := s.roles
	if s.frozen && l.needsLiveSentinel {
		sentinels = s.roles[1:]
	}
	command := l.command + " " + role
	for _, n := range sentinels {
		command += " " + n.port(s.port)
	}
	scratch := s.t.TempDir()
	p := &program{name: l.name + " as " + role, role: role, lines: make(chan string, 1), log: filepath.Join(scratch, "log")}
	ctx, cancel := context.WithCancel(context.Background())
	cmd := exec.CommandContext(ctx, "sh", "-c", command+` 2>"$TMPDIR/log"`)
	cmd.Dir, cmd.Env = "testdata", append(os.Environ(), "L="+s.dir, "TMPDIR="+scratch, "PYTHONDONTWRITEBYTECODE=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	output, err := cmd.StdoutPipe()
	must(s.t, err)
	p.input, err = cmd.StdinPipe()
	must(s.t, err)
	must(s.t, cmd.Start())
	p.stop = sync.OnceFunc(func() {
		cancel()
		_ = cmd.Wait() // it was killed
	})
	s.t.Cleanup(p.stop)
	go func() {
		defer close(p.lines)
		for lines := bufio.NewScanner(output); lines.Scan(); {
			select {
			case p.lines <- lines.Text():
			case <-ctx.Done():
			}
		}
	}()
	return p
}

// key returns the key of a step. Each master has keys of its own, and all replicas read the same.
func (p *program) key(step string) string {
	if p.role == "replica" {
		return step
	}
	return step + "/" + strings.ReplaceAll(p.name, " ", "-")
}

// patience is far more than a library needs that recovers at all.
const patience = time.Minute

// succeeds repeats the request of a step until it succeeds. A replica that returns an old value fails at once.
func (p *program) succeeds(step string) (time.Duration, error) {
	began, deadline, last := time.Now(), time.After(patience), "no reply"
	failure := func(what string) (time.Duration, error) {
		log, _ := os.ReadFile(p.log) // the shell may not have created it
		return 0, fmt.Errorf("%s, after %q; its log ends with: %s", what, last, log[max(0, len(log)-600):])
	}
	for ; ; time.Sleep(100 * time.Millisecond) {
		fmt.Fprintln(p.input, p.key(step)) // a program that has ended closes its output, too
		select {
		case line, open := <-p.lines:
			if !open {
				return failure("it has ended")
			}
			last = line
		case <-deadline:
			return failure("it has not succeeded within " + patience.String())
		}
		if last == "OK" || last == "written-"+step {
			return time.Since(began), nil
		}
		if strings.HasPrefix(last, "written-") {
			return failure("it has read an old value")
		}
	}
}
