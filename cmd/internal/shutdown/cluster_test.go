package shutdown_test

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

var all = []string{"orch1", "orch2", "orch3", "node1", "node2", "node3"}

// supervisor runs the processes of a development cluster with stop_wait. They have TLS and admin_tls.
type supervisor struct {
	t        *testing.T
	bin, dir string
	running  map[string]*process
}

type process struct {
	*os.Process
	log   string
	ended chan struct{}
}

func supervise(t *testing.T) *supervisor {
	s := &supervisor{t: t, bin: must(programs.Today()), running: map[string]*process{}}
	for try := 0; s.dir == ""; try++ {
		settings := devcluster.Settings{Nodes: 3, Orchestrators: 3, Zones: 3, Vnodes: 16, Secure: true, Port: loopback.Base(t, 60) + 30}
		c, err := devcluster.Create(t.Context(), t.TempDir(), settings, devcluster.Options{BinDir: s.bin, ReadyTimeout: 2 * time.Minute})
		if _, busy := errors.AsType[*devcluster.PortsBusyError](err); busy && try < 10 {
			continue
		}
		_, err = must(c, err).Start(t.Context()) // which writes their files
		if err == nil {
			err = c.WaitReady(t.Context())
		}
		must(c.Stop(context.Background()))
		must(0, err)
		s.dir = c.Dir()
	}
	s.start(all...)
	return s
}

func (s *supervisor) command(name string, args ...string) *exec.Cmd {
	return exec.Command(filepath.Join(s.bin, "kv"+name[:4]), append(args, "--config", filepath.Join(s.dir, name+".yaml"), "--stop_wait", "1h")...)
}

// start starts processes, and waits until they are ready.
func (s *supervisor) start(names ...string) {
	for _, name := range names {
		cmd, log := s.command(name), must(os.CreateTemp(s.dir, name))
		cmd.Stderr = log
		must(0, errors.Join(cmd.Start(), log.Close()))
		p := &process{cmd.Process, log.Name(), make(chan struct{})}
		s.running[name] = p
		go func() {
			_ = cmd.Wait() // it is killed in the end
			close(p.ended)
		}()
		s.t.Cleanup(func() {
			_ = p.Kill() // it may have ended
			<-p.ended
		})
	}
	for _, name := range names {
		s.await(name+" is ready", func() bool { return s.command(name, "health").Run() == nil })
	}
}

func (s *supervisor) ended(name string) bool {
	select {
	case <-s.running[name].ended:
		return true
	default:
		return false
	}
}

func (s *supervisor) await(what string, done func() bool) {
	s.t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); !done(); time.Sleep(200 * time.Millisecond) {
		if time.Now().After(deadline) {
			s.t.Fatalf("still not: %s", what)
		}
	}
}

// awaitWaiting waits until a process says that it does not stop yet.
func (s *supervisor) awaitWaiting(name string) {
	s.t.Helper()
	s.await(name+" waits", func() bool {
		log := string(must(os.ReadFile(s.running[name].log)))
		if s.ended(name) {
			s.t.Fatalf("%s has stopped while another process is down:\n%s", name, log)
		}
		return strings.Contains(log, "not stopping yet")
	})
}

// Of processes that are told to stop at the same time, each stops only when the one before it is back. Orchestrators do not wait for nodes.
func TestOneAtATime(t *testing.T) {
	slow.Test(t)
	s := supervise(t)
	for _, names := range [][]string{all[3:], all[:3]} {
		first, next, last := names[0], names[1], names[2]
		if out, err := s.command(last, "stop-now").CombinedOutput(); err == nil || !strings.Contains(string(out), "has not been told to stop") {
			t.Errorf("stop-now before a signal: %v: %s", err, out)
		}
		must(0, errors.Join(s.running[first].Signal(syscall.SIGTERM), s.running[next].Signal(syscall.SIGTERM)))
		s.await("one stops", func() bool { return s.ended(first) || s.ended(next) })
		if !s.ended(first) {
			first, next = next, first
		}
		s.awaitWaiting(next)
		s.start(first)
		s.await(next+" stops", func() bool { return s.ended(next) })
		if log := string(must(os.ReadFile(s.running[next].log))); strings.Contains(log, "not waiting") {
			t.Errorf("%s has stopped for another reason than that %s is back:\n%s", next, first, log)
		}

		must(0, s.running[last].Signal(syscall.SIGTERM))
		s.awaitWaiting(last)
		if out, err := s.command(last, "stop-now").CombinedOutput(); err != nil {
			t.Fatalf("stop-now: %v: %s", err, out)
		}
		s.await(last+" stops", func() bool { return s.ended(last) })
	}
}
