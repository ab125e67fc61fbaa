package redis_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

func TestCommandsForStringsInEveryKind(t *testing.T) {
	t.Parallel()
	for kind, r := range startCluster(t, 1).everyKind(t) {
		t.Run(kind, func(t *testing.T) {
			r.t = t
			r.plays("msetex 2 a hello b yellow exat 4000000000 = 1", "expiretime a = 4000000000", "expiretime b = 4000000000",
				"lcs a b = ello", "digest a = 9555e8555c62dcfd", "delex b = 1", "command getkeys msetex 2 a 1 b 2 nx = [a b]",
				"msetex 2 c 1 d 2 = 1", "msetex 2 c 1 d 2 pxat 1 = 1", "exists c d = 0")
			if kind == "plain" {
				for _, command := range []string{"msetex 1 a 1 nx", "msetex 2 a 1 b 2 keepttl", "delex a ifeq hello", "set a 1 ifne 2", "increx n"} {
					r.says("reads before it writes", strings.Fields(command)...)
				}
				return
			}
			r.plays("msetex 2 a 1 b 2 nx = 0", "msetex 1 a 1 xx keepttl = 1", "expiretime a = 4000000000", "set a 2 ifne 1 = <nil>", "delex a ifne 2 = 1",
				"increx n exat 4000000000 enx = [1 1]", "increx n exat 4000000001 enx = [2 1]", "increx n = [3 1]", "increx n ubound 3 persist = [3 0]",
				"expiretime n = 4000000000", "increx n persist = [4 1]", "ttl n = -1")
		})
	}
}

func TestWaitingForMoreThanAnElement(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	for _, rule := range []string{"none", "tag"} {
		r := c.partitioned(t, rule)[0]
		blocked := 0
		block := func(command string) *talk {
			worker := c.dialTo(t, 0, rule)
			worker.send(resp.Encode(strings.Fields(command)...))
			blocked++
			r.awaitBlocked(t, blocked)
			return worker
		}
		gets := func(worker *talk, want string) {
			t.Helper()
			if got := fmt.Sprint(dump.Parse([]byte(worker.read()))); !strings.HasPrefix(got, want) {
				t.Errorf("%s: a worker gets %s, want %s", rule, got, want)
			}
			blocked--
			r.awaitBlocked(t, blocked)
		}

		// A worker that waits for three elements does not hold up the one behind it.
		three, one := block("blmovem a b left right 0 exactly 3 bulk"), block("blpop a 0")
		r.plays("rpush a 1 2 = 2")
		gets(one, "[a 1]")
		r.plays("rpush a 3 4 = 3")
		gets(three, "[2 3 4]")

		// Nobody writes to the stream while its entry becomes idle.
		r.plays("xgroup create s g 0 mkstream = OK", "xadd s 1 f v = 1-0", "xreadgroup group g ann streams s > = [[s [[1-0 [f v]]]]]")
		plain := block("xreadgroup group g bob block 0 streams s >")
		r.says("1-0", strings.Fields("xreadgroup group g carl block 0 claim 1100 streams s >")...)

		claiming := block("xreadgroup group g dora block 0 claim 1000000 streams s >")
		r.plays("xnack s g fail ids 1 1 = 1")
		gets(claiming, "[[s [[1-0 [f v] -1 2]]]]")
		r.plays("xadd s 2 f v = 2-0")
		gets(plain, "[[s [[2-0 [f v]]]]]")
	}
}
