// Package loopback finds free ports for tests that run real servers on this
// machine.
package loopback

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
)

// Ports below the range from which the system takes those of outgoing connections,
// which may take a free port between our looking and a server's listening.
const (
	lowest  = 10_000
	highest = 30_000
)

// Base returns a port such that it and the count-1 ports after it are free, for TCP
// and UDP. No other test gets them until this one ends, whichever process it runs in.
func Base(t testing.TB, count int) int {
	if t != nil {
		t.Helper()
	}
	for range 1000 {
		base := lowest + blockSize*rand.IntN((highest-lowest-count)/blockSize)
		release, ok := reserve(base, count)
		switch {
		case !ok:
			continue
		case !free(base, count):
			release()
			continue
		case t != nil:
			t.Cleanup(release)
		}
		return base
	}
	panic(fmt.Sprintf("no %d free ports in a row", count))
}

// Middle returns a port such that those from 50 below it to 59 above it are free, as a development cluster needs.
func Middle(t testing.TB) int { return Base(t, 110) + 50 }

// blockSize is how many ports are reserved together.
const blockSize = 10

// reserve locks a file for each block that the ports belong to. The kernel releases the locks when the process ends.
func reserve(base, count int) (release func(), ok bool) {
	dir := filepath.Join(os.TempDir(), "kvasir-test-ports")
	if err := os.MkdirAll(dir, 0o777); err != nil {
		panic(err)
	}
	var held []int // no os.File, which would release its lock when it is collected
	release = func() {
		for _, fd := range held {
			_ = syscall.Close(fd)
		}
	}
	for block := base / blockSize; block <= (base+count-1)/blockSize; block++ {
		fd, err := syscall.Open(filepath.Join(dir, strconv.Itoa(block)), syscall.O_CREAT|syscall.O_RDWR|syscall.O_CLOEXEC, 0o666)
		if err != nil {
			panic(err)
		}
		held = append(held, fd)
		if syscall.Flock(fd, syscall.LOCK_EX|syscall.LOCK_NB) != nil {
			release()
			return nil, false
		}
	}
	return release, true
}

// Addresses returns free addresses.
func Addresses(t testing.TB, count int) []string {
	base := Base(t, count)
	out := make([]string, count)
	for i := range out {
		out[i] = address(base + i)
	}
	return out
}

func address(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }

func free(base, count int) bool {
	for port := base; port < base+count; port++ {
		l, err := net.Listen("tcp", address(port))
		if err != nil {
			return false
		}
		l.Close()
		p, err := net.ListenPacket("udp", address(port))
		if err != nil {
			return false
		}
		p.Close()
	}
	return true
}
