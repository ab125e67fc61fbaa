package httpkv_test

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

// gunicorn forks four workers after their application has used its client. Each caller has a key and a counter of its own, so it knows
// every answer, also while the workers' node is killed.
func (b *bench) gunicorn(t *testing.T) {
	needs(t, "gunicorn")
	b.up(t)
	url := b.startGunicorn(t)
	var workers sync.Map
	ask := func(path string) string {
		r, err := http.Get(url + path)
		if err != nil {
			return err.Error()
		}
		defer r.Body.Close()
		body, _ := io.ReadAll(r.Body) // a part of it is not what the caller wants
		worker, result, _ := strings.Cut(string(body), " ")
		workers.Store(worker, true)
		return result
	}
	const callers, rounds = 8, 100
	var all sync.WaitGroup
	var done atomic.Int64
	for c := range callers {
		all.Go(func() {
			for i := 1; i <= rounds && !t.Failed(); i++ {
				value := fmt.Sprint(c, "-", i)
				for _, step := range [][2]string{{"/put/user%d/" + value, "2"}, {"/get/user%d/", value}, {"/increment/count%d/", fmt.Sprint(i)}} {
					if got := ask(fmt.Sprintf(step[0], c)); got != step[1] {
						t.Errorf("caller %d: %s is answered with %q, want %q", c, step[0], got, step[1])
					}
				}
				if done.Add(1) == callers*rounds/3 {
					if err := b.Kill(t.Context(), "node1"); err != nil {
						t.Error(err)
					}
				}
			}
		})
	}
	all.Wait()
	n := 0
	for range workers.Range {
		n++
	}
	if n != 4 {
		t.Errorf("%d workers have answered, want 4", n)
	}
	ask("/put/motto/changed")
	for i := 0; ask("/mirror/motto/") != "changed"; i++ {
		if time.Sleep(10 * time.Millisecond); i == 6000 {
			t.Fatal("the mirrors of the workers do not follow")
		}
	}
}

func (b *bench) startGunicorn(t *testing.T) (url string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	socket, err := l.(*net.TCPListener).File()
	must(t, err)
	defer socket.Close()
	var log bytes.Buffer
	cmd := exec.Command("gunicorn", "--preload", "--workers=4", "--timeout=120", "--bind=fd://3", "--pythonpath=testdata,../../../client/python", "webapp:app")
	cmd.ExtraFiles, cmd.Stderr = []*os.File{socket}, &log
	cmd.Env = append(os.Environ(), "PYTHONDONTWRITEBYTECODE=1", "ENDPOINTS="+strings.Join(b.httpAddresses(), ","))
	must(t, cmd.Start())
	t.Cleanup(func() {
		must(t, cmd.Process.Signal(syscall.SIGTERM))
		if err := cmd.Wait(); err != nil || t.Failed() {
			t.Errorf("gunicorn: %v: %.4000s", err, &log)
		}
	})
	return "http://" + l.Addr().String()
}
