package bench_test

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
)

// TestRedis measures the port for clients of Redis beside a Redis of three servers, both as redis-benchmark sees them. Since that
// cannot wait for replicas, a load of our own does, with the same connections and keys. KVASIR_REDIS_BENCH is how long each of
// its measurements takes.
func TestRedis(t *testing.T) {
	length, err := time.ParseDuration(os.Getenv("KVASIR_REDIS_BENCH"))
	if err != nil {
		t.Skip("make bench NAME=redis runs it")
	}
	c := startCluster(t, t.TempDir(), 3)
	bin := os.Getenv("KVASIR_BIN")
	if out, err := exec.Command(filepath.Join(bin, "kvctl"), "--endpoints", c.nodes[0].ClientAddr, "config", "set", "redis.database_0", "-").CombinedOutput(); err != nil {
		t.Fatalf("make database 0 plain: %v: %s", err, out)
	}
	if out, err := exec.Command(filepath.Join(bin, "kvctl"), "--endpoints", c.nodes[0].ClientAddr, "namespace", "create", "1", "--conditional").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	primary := startRedis(t)
	systems := []redisSystem{
		{"Kvasir", c.nodes[0].RedisAddr, "0", "get set", false},
		{"Kvasir, conditional", c.nodes[0].RedisAddr, "1", "get set incr", false},
		{"Redis", primary, "0", "get set incr", false},
		{"Redis, WAIT 1", primary, "0", "set incr", true},
	}
	w := &tables{}
	defer t.Log(w)
	fmt.Fprintln(w, "system\tmeasured by\tcommand\t-P 1\t-P 16\t")
	for _, s := range systems {
		for _, command := range strings.Fields(s.commands) {
			if !s.wait {
				fmt.Fprintf(w, "%s\tredis-benchmark\t%s\t%s\t%s\t\n", s.name, command, s.benchmark(t, command, 1), s.benchmark(t, command, 16))
			}
			fmt.Fprintf(w, "%s\tthis test\t%s\t%.0f\t%.0f\t\n", s.name, command, s.load(t, command, 1, length), s.load(t, command, 16, length))
		}
	}
}

type redisSystem struct {
	name, address, db, commands string
	wait                        bool
}

// redisKeys is how many keys the loads use, and redisConns how many connections, the default of redis-benchmark.
const (
	redisKeys  = 100_000
	redisConns = 50
)

var perSecond = regexp.MustCompile(`([0-9.]+) requests per second`)

// benchmark returns how many requests a second redis-benchmark makes.
func (s redisSystem) benchmark(t *testing.T, command string, pipeline int) string {
	host, port, _ := net.SplitHostPort(s.address)
	requests := 60_000 * min(pipeline, 4)
	out, err := exec.Command("redis-benchmark", "-h", host, "-p", port, "--dbnum", s.db, "-t", command, "-P", strconv.Itoa(pipeline),
		"-n", strconv.Itoa(requests), "-r", strconv.Itoa(redisKeys), "-c", strconv.Itoa(redisConns), "-q").Output()
	found := perSecond.FindSubmatch(out)
	if err != nil || found == nil {
		t.Fatalf("redis-benchmark: %v: %s", err, out)
	}
	return string(bytes.Split(found[1], []byte("."))[0])
}

// load returns how many commands a second are answered. With wait, a WAIT 1 follows those of each pipeline.
func (s redisSystem) load(t *testing.T, command string, pipeline int, length time.Duration) float64 {
	var answered atomic.Int64
	var wg sync.WaitGroup
	began := time.Now()
	for range redisConns {
		wg.Go(func() {
			conn, err := net.Dial("tcp", s.address)
			if err != nil {
				t.Error(err)
				return
			}
			defer conn.Close()
			if err := conn.SetDeadline(began.Add(length + time.Minute)); err != nil {
				t.Error(err)
				return
			}
			r := bufio.NewReader(conn)
			// exchange sends commands and reads so many replies.
			exchange := func(send []byte, replies int) bool {
				if _, err := conn.Write(send); err != nil {
					t.Error(err)
					return false
				}
				for range replies {
					if !skipReply(t, r) {
						return false
					}
				}
				return true
			}
			if !exchange(fmt.Appendf(nil, "SELECT %s\r\n", s.db), 1) {
				return
			}
			for replies := pipeline; time.Since(began) < length; answered.Add(int64(pipeline)) {
				var send []byte
				for range pipeline {
					key := fmt.Sprintf("%s:%012d", command, rand.IntN(redisKeys))
					if command == "set" {
						send = fmt.Appendf(send, "*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$3\r\nxxx\r\n", len(key), key)
					} else {
						send = fmt.Appendf(send, "*2\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n", len(command), command, len(key), key)
					}
				}
				if s.wait {
					send = append(send, "*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n0\r\n"...)
					replies = pipeline + 1
				}
				if !exchange(send, replies) {
					return
				}
			}
		})
	}
	wg.Wait()
	return float64(answered.Load()) / time.Since(began).Seconds()
}

// skipReply reads a reply, and reports whether it is no error.
func skipReply(t *testing.T, r *bufio.Reader) bool {
	line, err := r.ReadString('\n')
	if err == nil && line[0] == '$' && line != "$-1\r\n" {
		n, _ := strconv.Atoi(line[1 : len(line)-2])
		_, err = r.Discard(n + 2)
	}
	if err != nil || line[0] == '-' {
		t.Errorf("%q, %v", line, err)
		return false
	}
	return true
}

// startRedis starts a primary and two replicas that write a log, and returns the address of the primary.
func startRedis(t *testing.T) string {
	base := loopback.Base(t, 3)
	for i := range 3 {
		args := []string{"--bind", "127.0.0.1", "--port", strconv.Itoa(base + i), "--dir", t.TempDir(), "--save", "", "--appendonly", "yes", "--repl-diskless-sync-delay", "0"}
		if i > 0 {
			args = append(args, "--replicaof", "127.0.0.1", strconv.Itoa(base))
		}
		server := exec.Command("redis-server", args...)
		if err := server.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			_ = server.Process.Kill()
			_ = server.Wait()
		})
	}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for {
		out, _ := exec.CommandContext(ctx, "redis-cli", "-p", strconv.Itoa(base), "info", "replication").Output()
		if strings.Count(string(out), "state=online") == 2 {
			return fmt.Sprint("127.0.0.1:", base)
		}
		if ctx.Err() != nil {
			t.Fatalf("the replicas are not online: %s", out)
		}
		time.Sleep(50 * time.Millisecond)
	}
}
