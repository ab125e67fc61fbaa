package port

import (
	"bytes"
	"net"
	"net/http"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// RefuseAll tells every client of a listener that it is at the wrong address, until the listener is closed. The message begins with
// "this is". Clients of gRPC show it only if it has at most 300 printable ASCII characters, and none that JSON escapes.
func RefuseAll(k Kind, l net.Listener, message string) {
	refusal := Refusal{status: http.StatusMisdirectedRequest, Reason: kverror.ReasonWrongPort, Message: message}
	limited := new(Set).Listen(k, l)
	for {
		conn, err := limited.Accept()
		if err != nil {
			return
		}
		go func() {
			defer conn.Close()
			if k == Redis {
				RefuseRedis(conn, "ERR "+message)
				return
			}
			// HTTP clients ignore an answer that arrives before they have sent their request.
			first := make([]byte, firstBytes)
			_ = conn.SetReadDeadline(time.Now().Add(refusalTime)) // a connection that is closed fails the read, too
			if _, err := conn.Read(first); err == nil {
				refusal.sendHTTP1(conn, bytes.HasPrefix(first, []byte("HEAD ")))
			}
		}()
	}
}
