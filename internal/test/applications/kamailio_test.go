package applications

import (
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
)

// kamailio drives a SIP registrar that keeps its users only in Redis. Each unit is a user.
type kamailio struct {
	address string
}

func startKamailio(t *testing.T, redisPort string) driver {
	k := kamailio{loopback.Addresses(t, 1)[0]}
	config := configure(t, "kamailio.cfg", "@ADDRESS@", k.address, "@REDIS_PORT@", redisPort)
	launch(t, exec.Command("/usr/sbin/kamailio", "-DD", "-E", "-f", config, "-Y", filepath.Dir(config)))
	await.Until(t, "Kamailio answers", func() bool { return k.checkTotal(0) == nil })
	return k
}

func contact(user int) string { return fmt.Sprintf("<sip:phone%d@127.0.0.1>", user) }

// request returns an error unless the reply has a status, and contains a text. It sends the request once, because loopback loses nothing.
func (k kamailio) request(method string, user, sequence int, headers, status, text string) error {
	conn, err := net.Dial("udp", k.address)
	if err != nil {
		return err
	}
	defer conn.Close()
	uri := fmt.Sprintf("sip:user%d@example.org", user)
	lines := []string{
		fmt.Sprintf("%s %s SIP/2.0", method, uri),
		fmt.Sprintf("Via: SIP/2.0/UDP %s;branch=z9hG4bK-%d-%d", conn.LocalAddr(), user, sequence),
		fmt.Sprintf("From: <%s>;tag=1", uri),
		fmt.Sprintf("To: <%s>", uri),
		fmt.Sprintf("Call-ID: %d", user),
		fmt.Sprintf("CSeq: %d %s", sequence, method),
		headers + "Content-Length: 0\r\n\r\n",
	}
	if err := conn.SetDeadline(time.Now().Add(patience)); err != nil {
		return err
	}
	if _, err := conn.Write([]byte(strings.Join(lines, "\r\n"))); err != nil {
		return err
	}
	buffer := make([]byte, 4096)
	size, err := conn.Read(buffer)
	if err != nil {
		return err
	}
	reply := string(buffer[:size])
	if !strings.HasPrefix(reply, "SIP/2.0 "+status) || !strings.Contains(reply, text) {
		return fmt.Errorf("%s is answered with %q, want the status %s and %q", method, reply, status, text)
	}
	return nil
}

// submit registers a user, and renews the registration.
func (k kamailio) submit(_, user int) error {
	for sequence := 1; sequence <= 2; sequence++ {
		headers := "Contact: " + contact(user) + "\r\nExpires: 3600\r\n"
		if err := k.request("REGISTER", user, sequence, headers, "200", contact(user)); err != nil {
			return err
		}
	}
	return nil
}

func (k kamailio) check(_, user int) error {
	return k.request("OPTIONS", user, 3, "", "302", contact(user))
}

// checkTotal looks up the user after the last one, because Kamailio keeps no count of the users in a database.
func (k kamailio) checkTotal(users int) error {
	return k.request("OPTIONS", users+1, 3, "", "404", "")
}
