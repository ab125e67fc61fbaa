package applications

import (
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/await"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
)

// rspamd drives the Bayes classifier through the controller's HTTP API. Odd units are spam.
type rspamd struct {
	address string
	redis   *resp.Conn
}

func startRspamd(t *testing.T, redisPort string) driver {
	r := rspamd{loopback.Addresses(t, 1)[0], dialRedis(t, redisPort)}
	config := configure(t, "rspamd.conf", "@ADDRESS@", r.address, "@REDIS_PORT@", redisPort)
	launch(t, exec.Command("rspamd", "--no-fork", "--insecure", "--config", config))
	await.Until(t, "rspamd listens", func() bool {
		conn, err := net.Dial("tcp", r.address)
		if err == nil {
			conn.Close()
		}
		return err == nil
	})
	return r
}

// message returns a mail of random words. No other mail has them, so rspamd can classify the mail only if it has stored its tokens.
func message(unit int) string {
	random := rand.New(rand.NewPCG(uint64(unit), 0))
	mail := fmt.Appendf(nil, "From: a@example.org\r\nTo: b@example.org\r\nMessage-ID: <%d@example.org>\r\nContent-Type: text/plain\r\n\r\n", unit)
	for range 60 {
		for range 8 {
			mail = append(mail, byte('a'+random.IntN(26)))
		}
		mail = append(mail, ' ')
	}
	return string(mail) + "\r\n"
}

func class(unit int) string { return []string{"ham", "spam"}[unit%2] }

func (r rspamd) post(path, body string, result any) error {
	client := http.Client{Timeout: patience}
	response, err := client.Post("http://"+r.address+path, "text/plain", strings.NewReader(body))
	if err != nil {
		return err
	}
	defer response.Body.Close()
	reply, err := io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s is answered with %s: %s", path, response.Status, reply)
	}
	return json.Unmarshal(reply, result)
}

func (r rspamd) submit(_, unit int) error {
	var result struct{ Success bool }
	if err := r.post("/learn"+class(unit), message(unit), &result); err != nil {
		return err
	}
	if !result.Success {
		return fmt.Errorf("the message was not learned as %s", class(unit))
	}
	return nil
}

func (r rspamd) check(_, unit int) error {
	var result struct{ Symbols map[string]any }
	if err := r.post("/checkv2", message(unit), &result); err != nil {
		return err
	}
	want := "BAYES_" + strings.ToUpper(class(unit))
	if result.Symbols[want] == nil {
		return fmt.Errorf("the message has the symbols %v, want %s", result.Symbols, want)
	}
	return nil
}

// checkTotal reads the two counters that every message changes. The controller shows only a copy of them, which may be old.
func (r rspamd) checkTotal(units int) error {
	want := resp.Encode(strconv.Itoa(units/2), strconv.Itoa(units-units/2))
	_, err := expect(r.redis, string(want), "hmget", "RS", "learns_ham", "learns_spam")
	return err
}
