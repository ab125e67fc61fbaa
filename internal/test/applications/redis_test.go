package applications

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
)

func dialRedis(t *testing.T, port string) *resp.Conn {
	conn, err := net.Dial("tcp", "127.0.0.1:"+port)
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	return resp.New(conn)
}

// expect sends a command, and returns an error unless the encoded reply begins with a prefix. It returns the rest of the reply.
func expect(conn *resp.Conn, prefix string, command ...string) (string, error) {
	if err := conn.Send(resp.Encode(command...)); err != nil {
		return "", err
	}
	reply, err := conn.Receive()
	if err != nil {
		return "", err
	}
	rest, found := strings.CutPrefix(reply, prefix)
	if !found {
		return "", fmt.Errorf("%.60q is answered with %q, want %q", command, reply, prefix)
	}
	return rest, nil
}
