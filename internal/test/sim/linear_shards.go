package sim

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/kvasirdb/kvasir/internal/test/invariant"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// This file has what Redis clients can do across shards, but not across other partitions.

const (
	groupProgramClients = 2
	inboxClients        = 2
)

func (l *linear) startShardClients() {
	for i := range groupProgramClients {
		rng := l.r.w.stream(fmt.Sprint("programs of groups", i))
		l.running.Go(func() { l.runGroupPrograms(rng, fmt.Sprint("r", i)) })
	}
	l.inboxes.jobs = map[string]jobState{}
	for i := range inboxClients {
		producer, consumer := l.r.w.stream(fmt.Sprint("producer", i)), l.r.w.stream(fmt.Sprint("consumer", i))
		l.running.Go(func() { l.produce(producer) })
		l.running.Go(func() { l.consume(consumer) })
	}
}

func (c *redisClient) transferUndeclared() {
	pair := c.rng.Perm(bankAccounts)
	from, to := string(accounts()[pair[0]]), string(accounts()[pair[1]])
	c.send([]string{"eval", "redis.call('decr', KEYS[1]) return redis.call('incr', ARGV[1])", "1", from, to})
}

func (c *redisClient) auditUndeclared() {
	c.sumAccounts("eval", "local found = {} for i, key in ipairs(ARGV) do found[i] = redis.call('get', key) end return found", "0")
}

// transferWatched writes balances that it has computed itself, so the sum changes if WATCH misses a write.
func (c *redisClient) transferWatched() {
	pair := c.rng.Perm(bankAccounts)
	from, to := string(accounts()[pair[0]]), string(accounts()[pair[1]])
	replies, _ := c.pipeline([]string{"watch", from, to}, []string{"get", from}, []string{"get", to})
	if replies == nil {
		return
	}
	changed := func(reply string, by int) string {
		return fmt.Sprint(append(numbers(reply), 0)[0] + by)
	}
	time.Sleep(time.Duration(c.rng.IntN(300)) * time.Millisecond)
	replies, _ = c.pipeline([]string{"multi"}, []string{"set", from, changed(replies[1], -1)}, []string{"set", to, changed(replies[2], 1)}, []string{"exec"})
	if replies != nil {
		c.count("RESP watch")
	}
}

// runGroupPrograms is transact for a Redis client. Its programs are in the same histories, so they meet the transactions of the other clients.
func (l *linear) runGroupPrograms(rng *rand.Rand, client string) {
	c := l.newRedisClient(rng)
	defer c.close()
	for n := 0; !l.stop.Load(); n++ {
		time.Sleep(time.Until(time.Now().Truncate(groupBeat).Add(groupBeat)) + time.Duration(rng.ExpFloat64()*float64(3*time.Millisecond)))
		var q groupRequest
		for _, i := range rng.Perm(groupKeys)[:2+rng.IntN(2)] {
			q[i] = linearWrite{verb: oneOf(rng, "get", "get", "get", "append", "append", "append", "delete"), name: fmt.Sprintf("%s.%d,", client, n)}
		}
		if !c.runInGroup(l.r.cfg.groupAt(time.Now()), q) {
			time.Sleep(2 * time.Second) // each unknown outcome doubles the orders to try
		}
	}
}

// runInGroup runs a request without conditions, and records it. It reports whether there was an answer.
func (c *redisClient) runInGroup(group string, q groupRequest) bool {
	order := slices.DeleteFunc(c.rng.Perm(groupKeys), func(i int) bool { return q[i].verb == "" })
	var commands [][]string
	for _, i := range order {
		key := groupKey(group, i)
		commands = append(commands, map[string][]string{"get": {"get", key}, "append": {"append", key, q[i].name}, "delete": {"del", key}}[q[i].verb])
	}
	program := slices.Concat([][]string{{"multi"}}, commands, [][]string{{"exec"}})
	if c.rng.IntN(2) == 0 {
		program = [][]string{asScript(commands, c.rng.IntN(len(commands)))}
	}
	op := porcupine.Operation{Input: q, Call: c.events.Add(1)}
	replies, uncertain := c.pipeline(program...)
	op.Return = c.events.Add(1)
	a := groupAnswer{verdict: "done"}
	switch {
	case replies != nil:
		for j, reply := range dump.Parse([]byte(replies[len(replies)-1])).([]any) {
			key := &a.keys[order[j]]
			key.value, key.found = reply.(string)
			size, _ := reply.(int64)
			key.size = int(size)
		}
	case uncertain:
		a.verdict, op.Return = "unknown", math.MaxInt64
	default:
		a.verdict = "failed"
	}
	op.Output = a
	c.count("program of a group " + a.verdict)
	c.r.history.Note("%s %s [%d-%d]: %q -> %v", linearSpace, group, op.Call, c.events.Load(), program, a)
	c.mu.Lock()
	defer c.mu.Unlock()
	if a.verdict != "failed" {
		c.mu.groups[group] = append(c.mu.groups[group], op)
	}
	return a.verdict == "done"
}

// asScript returns an EVAL that runs some commands, and declares the keys of only the first ones.
func asScript(commands [][]string, declared int) []string {
	var calls, keys, args []string
	for i, words := range commands {
		var places []string
		for _, word := range words {
			args = append(args, word)
			places = append(places, fmt.Sprintf("ARGV[%d]", len(args)))
		}
		calls = append(calls, "redis.call("+strings.Join(places, ", ")+")")
		if i < declared {
			keys = append(keys, words[1])
		}
	}
	return slices.Concat([]string{"eval", "return {" + strings.Join(calls, ", ") + "}", fmt.Sprint(declared)}, keys, args)
}

// inboxKeys are lists in several shards. Producers push each job to one of them, and consumers wait at all of them.
var inboxKeys = []string{"inbox0", "inbox1", "inbox2", "inbox3"}

// inboxes knows what has become of the jobs.
type inboxes struct {
	mu   sync.Mutex
	jobs map[string]jobState
	// uncertainPops counts the pops that may have taken a job without a reply.
	uncertainPops int
}

type jobState struct{ pushed, refused, popped bool }

// updateJob changes the state of a job, and checks that a refused one is never popped.
func (l *linear) updateJob(job string, change func(*jobState)) {
	l.inboxes.mu.Lock()
	defer l.inboxes.mu.Unlock()
	s := l.inboxes.jobs[job]
	change(&s)
	l.inboxes.jobs[job] = s
	if s.refused && s.popped {
		l.r.history.violate(invariant.RefusalChangesNothing, "%s was popped, although its push was refused", job)
	}
}

func (l *linear) produce(rng *rand.Rand) {
	c := l.newRedisClient(rng)
	defer c.close()
	for !l.stop.Load() {
		time.Sleep(time.Duration(rng.ExpFloat64() * float64(time.Second)))
		job := fmt.Sprint("job", l.events.Add(1))
		reply, uncertain := c.send([]string{"rpush", oneOf(rng, inboxKeys...), job})
		l.updateJob(job, func(s *jobState) { s.pushed, s.refused = reply != "", reply == "" && !uncertain })
	}
}

func (l *linear) consume(rng *rand.Rand) {
	c := l.newRedisClient(rng)
	defer c.close()
	for !l.stop.Load() {
		if _, answered := c.popJob(); !answered {
			time.Sleep(time.Second)
		}
	}
}

// popJob waits a second for a job, and checks that no client has had it before.
func (c *redisClient) popJob() (found, answered bool) {
	reply, uncertain := c.send(slices.Concat([]string{"blpop"}, inboxKeys, []string{"1"}))
	if uncertain {
		c.inboxes.mu.Lock()
		c.inboxes.uncertainPops++
		c.inboxes.mu.Unlock()
	}
	if !strings.HasPrefix(reply, "*2") {
		return false, reply != ""
	}
	job := dump.Parse([]byte(reply)).([]any)[1].(string)
	c.updateJob(job, func(s *jobState) {
		if s.popped {
			c.r.history.violate(invariant.Serializable, "%s was popped twice", job)
		}
		s.popped = true
	})
	return true, true
}

// drainInboxes pops the last jobs, and checks that each missing job is explained by a pop without a reply.
func (l *linear) drainInboxes(rng *rand.Rand) {
	c := l.newRedisClient(rng)
	defer c.close()
	drained := l.r.await(func() string {
		found, answered := c.popJob()
		for found {
			found, answered = c.popJob()
		}
		if !answered {
			return "BLPOP on several shards fails"
		}
		return ""
	})
	var missing []string
	for job, s := range l.inboxes.jobs {
		if s.pushed && !s.popped {
			missing = append(missing, job)
		}
	}
	slices.Sort(missing)
	if drained && len(missing) > l.inboxes.uncertainPops {
		l.r.history.violate(invariant.NoLostWrite, "no client has popped %v, and only %d pops had no reply", missing, l.inboxes.uncertainPops)
	}
}
