package port_test

import (
	"errors"
	"net"
	"os"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/port"
)

// Thousands of clients that each fill some MiB in the kernel would stall all connections of the machine.
func TestACrowdedPortKeepsLittleInTheKernel(t *testing.T) {
	tcp, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	listener := (&port.Set{MemoryBytes: 32 << 20}).Listen(port.Redis, tcp)
	defer listener.Close()
	var server net.Conn
	for range 9 { // one more than the memory allows growing buffers for
		client, err := net.Dial("tcp", tcp.Addr().String())
		must(t, err)
		defer client.Close()
		server, err = listener.Accept()
		must(t, err)
		defer server.Close()
	}
	must(t, server.SetWriteDeadline(time.Now().Add(200*time.Millisecond)))
	buffered, err := server.Write(make([]byte, 8<<20))
	if !errors.Is(err, os.ErrDeadlineExceeded) || buffered > 512<<10 {
		t.Errorf("the kernel has taken %d bytes for a client that reads nothing: %v", buffered, err)
	}
}
