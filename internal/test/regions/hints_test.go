package regions

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

var hint = regexp.MustCompile(`kvctl (namespace (?:set|create) [^"\r\n\\]*)`)

// A refusal names one command. After that has been pasted, the request works, and so does everything else.
func TestHintsWorkAsTheyArePasted(t *testing.T) {
	single(t, sim.Config{Node: func(cfg *node.Config) { cfg.HTTPListen = strings.Replace(cfg.RedisListen, "7404", "7405", 1) }}, func(t *testing.T, c *cluster) {
		// A request returns the text of its refusal, or "".
		kvctl := func(line string) func(string) string {
			return func(namespace string) string {
				if ran := c.kvctl(line + " -n " + namespace); ran.Code != 0 {
					return ran.Stderr
				}
				return ""
			}
		}
		redis := func(lines ...string) func(string) string {
			return func(namespace string) string {
				conn := c.Redis("node2")
				defer conn.Close()
				for _, line := range append([]string{"SELECT " + namespace}, lines...) {
					if reply, err := conn.Do(strings.Split(line, " ")...); err != nil || reply[0] == '-' {
						return fmt.Sprintf("%s%v", reply, err)
					}
				}
				return ""
			}
		}
		library := func(namespace string) string {
			if _, err := c.client.Put(t.Context(), []byte("k"), nil, client.IfAbsent(), client.Namespace(namespace)); err != nil {
				return err.Error()
			}
			return ""
		}
		web := func(namespace string) string {
			resp, err := c.web().Post("http://"+c.Host("node3")+":7405/v1/incr/"+namespace+"/k", "", nil)
			if err != nil {
				return err.Error()
			}
			defer resp.Body.Close()
			if body, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusOK {
				return string(body)
			}
			return ""
		}
		const missing = "missing"
		for i, try := range []struct {
			kind    string
			request func(namespace string) string
		}{
			{"", kvctl("incr k")}, {"", kvctl("put k v --if-absent")}, {missing, kvctl("put k v")}, {missing, kvctl("append k v")},
			{"", redis("INCR k")}, {"", redis("SET k v NX")}, {"", redis("EVAL return(1) 1 k")}, {"", redis("MULTI", "SET k v", "EXEC")}, {"", redis("RPUSH k v")},
			{"--conditional", redis("ZADD k 1 v")}, {"--partition tag", redis("HSET k f v")}, {missing, redis("SADD k v")},
			{"", redis("CONFIG SET notify-keyspace-events KEA")}, {"", library}, {"", web},
		} {
			namespace := fmt.Sprint("n", i)
			if try.kind != missing {
				c.do("namespace create " + namespace + " " + try.kind)
			}
			time.Sleep(time.Second)
			refusal := try.request(namespace)
			command := hint.FindStringSubmatch(refusal)
			if command == nil {
				t.Errorf("request %d has no hint: %q", i, refusal)
				continue
			}
			c.do(command[1])
			if again := try.request(namespace); again != "" {
				t.Errorf("after %s: %s", command[0], again)
			}
			if strings.Contains(command[1], "--feed") {
				continue
			}
			if refused := redis("XADD stream * a 1", "INCR counter", "CONFIG SET notify-keyspace-events KEA")(namespace); refused != "" {
				t.Errorf("after %s: %s", command[0], refused)
			}
		}
	})
}
