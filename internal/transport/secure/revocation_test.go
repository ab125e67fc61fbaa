package secure_test

import (
	"crypto/sha256"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
)

// Whichever side learns that the other's certificate was revoked, it sends nothing more and accepts nothing more.
func TestRevocationEndsOpenConnections(t *testing.T) {
	authority := pki.NewAuthority(t, "authority")
	files := pki.Write(t, authority.Issue(t), authority)
	for _, side := range []string{"client", "server"} {
		for _, direction := range []string{"reads", "writes"} {
			t.Run(side+" "+direction, func(t *testing.T) {
				client, server := pki.Open(t, files, io.Discard), pki.Open(t, files, io.Discard)
				l, err := net.Listen("tcp", "127.0.0.1:0")
				if err != nil {
					t.Fatal(err)
				}
				defer l.Close()
				accepted := make(chan net.Conn, 1)
				go func() {
					defer close(accepted)
					if raw, err := l.Accept(); err == nil {
						conn, _ := server.Begin(raw) // the client gets the error, too
						accepted <- conn
					}
				}()
				raw, err := net.Dial("tcp", l.Addr().String())
				if err != nil {
					t.Fatal(err)
				}
				own, err := client.Client(t.Context(), raw, l.Addr().String())
				if err != nil {
					t.Fatal(err)
				}
				other, refusing := <-accepted, client
				defer own.Close()
				defer other.Close()
				if side == "server" {
					own, other, refusing = other, own, server
				}
				refusing.Refuse(func([sha256.Size]byte) bool { return true })
				if _, err := other.Write([]byte("x")); err != nil {
					t.Fatal(err)
				}
				use := map[string]func([]byte) (int, error){"reads": own.Read, "writes": own.Write}[direction]
				if n, err := use(make([]byte, 1)); n != 0 || err == nil || !strings.Contains(err.Error(), "was revoked") {
					t.Errorf("%d bytes, %v", n, err)
				}
			})
		}
	}
}
