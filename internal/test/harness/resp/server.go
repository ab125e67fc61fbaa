package resp

import (
	"net"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// StartRedis returns the address of a redis-server that runs until the test ends. It skips the test if there is none.
func StartRedis(t *testing.T, flags ...string) string {
	t.Helper()
	slow.Test(t)
	program, err := exec.LookPath("redis-server")
	if err != nil {
		t.Skip("there is no redis-server: make test-redis fetches it")
	}
	return StartServer(t, program, flags...)
}

// StartServer is StartRedis for the server program of any Redis or Valkey.
func StartServer(t *testing.T, program string, flags ...string) string {
	t.Helper()
	address := loopback.Addresses(t, 1)[0]
	host, port, _ := net.SplitHostPort(address)
	cmd := exec.Command(program, "--port", port, "--bind", host, "--save", "", "--dir", t.TempDir())
	cmd.Args = append(cmd.Args, flags...)
	cmd.Env = append(os.Environ(), "LC_ALL=C") // scripts compare strings by the locale
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	})
	for began := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			conn.Close()
			return address
		}
		if time.Since(began) > timeout {
			t.Fatalf("redis-server does not answer: %v", err)
		}
	}
}
