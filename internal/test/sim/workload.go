package sim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Space is a namespace of the workload.
type Space struct {
	Name string
	N    int
	// W and R are the default quorums, in slots.
	W, R int
	TTL  time.Duration
	// Hints is whether hints are kept. Without them, only anti-entropy repairs replicas.
	Hints bool
	// Create is set if the run has to create the namespace.
	Create bool
}

// Spaces returns the namespaces for a number of nodes.
func Spaces(nodes int) []Space {
	s := []Space{
		{Name: "default", N: 3, W: 2, R: 2, Hints: true},
		{Name: "brief", N: 3, W: 2, R: 2, TTL: 20 * time.Second, Hints: true, Create: true},
		{Name: "unhinted", N: 3, W: 2, R: 2, Create: true},
	}
	if nodes >= 5 {
		s = append(s,
			Space{Name: "wide", N: 5, W: 3, R: 3, Hints: true, Create: true},
			Space{Name: "lopsided", N: 5, W: 4, R: 2, Hints: true, Create: true})
	}
	return s
}

// workload is a number of clients that each make one operation after the other. The faults steer them to what they have
// just broken.
type workload struct {
	checker *Checker
	faults  *faults
	r       *run
	// think is the mean pause of a client between two operations.
	think time.Duration

	stop    atomic.Bool
	running sync.WaitGroup
	clients []*client.Client
}

// A namespace has a few hot keys, for which all clients compete, and many wide ones.
const (
	hotKeys  = 5
	wideKeys = 50
)

// finalClient is the client that reads all keys after the last fault.
const finalClient = "final"

func clientName(i int) string { return fmt.Sprint("c", i+1) }

func (r *run) startWorkload() *workload {
	l := &workload{checker: r.checker, faults: r.faults, r: r, think: 250 * time.Millisecond}
	if r.fleet != nil { // what changes is what matters
		l.think = 400 * time.Millisecond
	}
	for i := range r.clients() {
		name := clientName(i)
		u := &user{
			workload: l, name: name, c: r.w.ClientAs(name, client.WithTimeout(opTimeout)),
			rng: r.w.stream(name), last: map[Place]client.Version{}, tokens: map[string]uint64{},
		}
		l.clients = append(l.clients, u.c)
		l.running.Go(u.run)
	}
	return l
}

// end stops the clients, and waits for their operations.
func (l *workload) end() {
	l.stop.Store(true)
	l.running.Wait()
	for _, c := range l.clients {
		c.Close()
	}
}

const opTimeout = 3 * time.Second

// throughTimeout bounds an operation through a node that may be cut off.
const throughTimeout = time.Second

// user is a client of the workload.
type user struct {
	*workload
	name   string
	c      *client.Client
	rng    *rand.Rand
	writes int
	last   map[Place]client.Version // what it wrote last
	tokens map[string]uint64        // by node that it writes through
}

func (u *user) run() {
	spaces := u.r.spaces()
	for !u.stop.Load() {
		time.Sleep(time.Duration(u.rng.ExpFloat64() * float64(u.think)))
		if namespace := u.faults.clearing(); namespace != "" {
			u.clear(namespace)
		}
		if s, ok := u.faults.reading(); ok {
			for p := u.hot(s); ok; _, ok = u.faults.reading() {
				u.get(s, p)
				time.Sleep(5 * time.Millisecond)
			}
		}
		for p := u.faults.nowParted(); p != nil; p = u.faults.nowParted() {
			switch place, write, node := p.next(u.rng); {
			case node == "":
			case write:
				u.putThrough(node, Space{}, place, "quorum")
			default:
				u.getThrough(node, place)
			}
			time.Sleep(15 * time.Millisecond)
		}
		s := spaces[u.rng.IntN(len(spaces))]
		switch n := u.rng.IntN(100); {
		case n < 38:
			p := u.place(s)
			u.get(s, p)
			for u.rng.IntN(3) == 0 { // reads of one client do not go back
				u.get(s, p)
			}
		case n < 46:
			u.copy(u.place(s))
		case n < 52:
			p := u.place(s)
			u.look(s, u.expire(s, p))
		case n < 78:
			if node, s, quorum := u.faults.through(); node != "" && u.rng.IntN(2) == 0 {
				u.putThrough(node, s, u.hot(s), quorum)
				continue
			}
			p := u.place(s)
			u.look(s, u.put(s, p))
		case n < 86:
			p := u.place(s)
			u.look(s, u.delete(p))
		case n < 92:
			u.batch(s)
		case n < 95:
			u.scan(s)
		case n < 97:
			u.duel(spaces[0])
		case n < 98:
			u.takeTurns(spaces[0])
		default:
			u.refused(s)
		}
	}
}

func (u *user) hot(s Space) Place {
	return hot(s, u.rng.IntN(hotKeys))
}

func hot(s Space, i int) Place { return Place{s.Name, fmt.Sprintf("hot/%d", i)} }

func (u *user) place(s Space) Place {
	if u.rng.IntN(2) == 0 {
		return u.hot(s)
	}
	return wide(s.Name, u.rng.IntN(wideKeys))
}

func wide(namespace string, i int) Place { return Place{namespace, fmt.Sprintf("wide/%02d", i)} }

// value returns a value that no other write has.
func (u *user) value() string {
	u.writes++
	v := fmt.Sprintf("%s.%d", u.name, u.writes)
	return v + " " + strings.Repeat("v", u.rng.IntN(200))
}

// quorum draws a quorum, mostly the namespace's default.
func (u *user) quorum(op *Op, name string, option func(string) client.CallOption) []client.CallOption {
	q := ""
	switch n := u.rng.IntN(20); {
	case n < 11:
		return nil
	case n < 13:
		q = "one"
	case n < 15:
		q = "quorum"
	case n < 16:
		q = "all"
	default:
		q = []string{"10%", "40%", "60%", "67%"}[n-16]
	}
	op.Quorum = name + "=" + q
	return []client.CallOption{option(q)}
}

func (u *user) context() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), opTimeout)
}

// write draws the options of a write. Mostly it is tried only once, so that it has only one version.
func (u *user) write(op *Op) []client.CallOption {
	opts := append(u.quorum(op, "W", client.W), client.Namespace(op.Namespace))
	if op.Retried = u.rng.IntN(8) == 0; !op.Retried {
		return append(opts, client.WithoutRetries())
	}
	op.Note = "retried"
	return opts
}

// look reads what was just written from the watched node, and from other replicas.
func (u *user) look(s Space, wrote *Op) {
	p := wrote.Place
	if n := u.faults.watched(); n != 0 && wrote.Outcome == OK {
		if op := u.copyAt(p, n); (op.Outcome == OK || op.Outcome == NotFound) && op.Receipt.Version.Compare(u.last[p]) >= 0 {
			u.faults.shown(n)
		}
	}
	if u.rng.IntN(5) == 0 {
		u.copy(p)
	}
	for range u.rng.IntN(4) {
		if wrote.Outcome == Unknown {
			u.get(s, p)
		}
	}
}

func (u *user) put(s Space, p Place) *Op {
	op := &Op{Client: u.name, Kind: OpPut, Place: p, Value: u.value(), TTL: s.TTL}
	opts := u.write(op)
	if u.rng.IntN(6) == 0 {
		var ttl time.Duration
		op.TTL, ttl = u.ttl(s)
		opts = append(opts, client.TTL(ttl))
	}
	u.checker.Invoke(op)
	ctx, cancel := u.context()
	defer cancel()
	r, err := u.c.Put(ctx, []byte(p.Key), []byte(op.Value), opts...)
	u.wrote(op, r, err)
	return op
}

// ttl draws a time to live, and the form in which the client library gets it.
func (u *user) ttl(s Space) (ttl, told time.Duration) {
	switch u.rng.IntN(8) {
	case 0:
		return 0, client.Never
	case 1:
		return s.TTL, 0 // the namespace's
	}
	ttl = time.Duration(500+u.rng.IntN(20_000)) * time.Millisecond
	return ttl, ttl
}

func (u *user) expire(s Space, p Place) *Op {
	op := &Op{Client: u.name, Kind: OpExpire, Place: p, Reads: u.scanStrength(s)}
	opts := u.write(op)
	var ttl time.Duration
	op.TTL, ttl = u.ttl(s)
	u.checker.Invoke(op)
	ctx, cancel := u.context()
	defer cancel()
	r, err := u.c.SetTTL(ctx, []byte(p.Key), ttl, opts...)
	if errors.Is(err, client.ErrNotFound) {
		u.checker.Return(op, func() { op.Outcome = NotFound })
		return op
	}
	u.wrote(op, r, err)
	return op
}

// putThrough writes a key as a client that uses only this node. Every failure counts as an unknown outcome.
func (u *user) putThrough(node string, s Space, p Place, quorum string) {
	op := &Op{Client: u.name + "-" + node, Kind: OpPut, Place: p, Value: u.value(), TTL: s.TTL, Quorum: "W=" + quorum, Note: "through " + node}
	u.checker.Invoke(op)
	resp, err := within(throughTimeout, kvv1.NewKVServiceClient(u.r.conns[node]).Put, &kvv1.PutRequest{
		Namespace: p.Namespace, Key: []byte(p.Key), Value: []byte(op.Value), WriteQuorum: quorum, Token: u.tokens[node],
	})
	u.checker.Return(op, func() {
		if op.Outcome = OK; err != nil {
			op.Outcome, op.Error = Unknown, err.Error()
			return
		}
		op.Receipt = u.through(node, resp.GetReceipt())
		u.last[p] = op.Receipt.Version
	})
}

// takeTurns writes a key several times, one after the other, each time through any node and as a client that knows
// nothing of the other writes.
func (u *user) takeTurns(s Space) {
	nodes := slices.DeleteFunc(slices.Sorted(maps.Keys(u.r.conns)), func(name string) bool { return !strings.HasPrefix(name, "node") })
	p := u.place(s)
	for range 8 {
		u.putThrough(nodes[u.rng.IntN(len(nodes))], s, p, "quorum")
	}
}

// getThrough reads a key as a client that uses only this node.
func (u *user) getThrough(node string, p Place) {
	op := &Op{Client: u.name + "-" + node, Kind: OpGet, Place: p, Note: "through " + node}
	req := &kvv1.GetRequest{Namespace: p.Namespace, Key: []byte(p.Key), ReadQuorum: "quorum", Token: u.tokens[node]}
	if u.rng.IntN(2) == 0 { // else stale replicas may be what keeps it from an answer
		req.ReadRepair, op.Unmended = kvv1.ReadRepair_READ_REPAIR_OFF, true
		op.Note += ", no repair"
	}
	u.checker.Invoke(op)
	resp, err := within(throughTimeout, kvv1.NewKVServiceClient(u.r.conns[node]).Get, req)
	u.checker.Return(op, func() {
		if op.Outcome = Failed; err != nil {
			op.Error = err.Error()
			return
		}
		if op.Outcome = NotFound; resp.GetFound() {
			op.Outcome, op.Found = OK, string(resp.GetValue())
		}
		if ms := resp.GetExpiresAtMs(); ms != 0 {
			op.ExpiresAt = time.UnixMilli(int64(ms))
		}
		op.Receipt = u.through(node, resp.GetReceipt())
	})
}

// through converts the receipt of a node, and notes its timestamp.
func (u *user) through(node string, r *kvv1.Receipt) client.Receipt {
	u.tokens[node] = max(u.tokens[node], r.GetVersion().GetTimestamp())
	return client.Receipt{
		Epoch: r.GetEpoch(), N: int(r.GetN()), Needed: int(r.GetNeeded()), Acknowledged: int(r.GetAcknowledged()), Strength: client.Strength(r.GetStrength()),
		Version: told(r.GetVersion()), Coordinator: r.GetCoordinator(),
	}
}

func told(v *kvv1.Version) client.Version {
	return client.Version{Timestamp: v.GetTimestamp(), Incarnation: v.GetIncarnation(), Changed: v.GetChangedMs()}
}

// duel writes a key at the next full five seconds. Other clients do the same, so that several writes have the same
// millisecond.
func (u *user) duel(s Space) {
	now := time.Now()
	at := now.Truncate(5 * time.Second).Add(5 * time.Second)
	time.Sleep(at.Sub(now))
	u.put(s, hot(s, int(at.Unix()/5%hotKeys)))
}

func (u *user) delete(p Place) *Op {
	op := &Op{Client: u.name, Kind: OpDelete, Place: p}
	opts := u.write(op)
	u.checker.Invoke(op)
	ctx, cancel := u.context()
	defer cancel()
	r, err := u.c.Delete(ctx, []byte(p.Key), opts...)
	u.wrote(op, r, err)
	return op
}

// clear deletes the wide keys of a namespace.
func (u *user) clear(namespace string) {
	for i := range wideKeys {
		u.delete(wide(namespace, i))
	}
}

func (u *user) wrote(op *Op, r client.Receipt, err error) {
	u.checker.Return(op, func() {
		op.Receipt = r
		op.Outcome, op.Error = writeOutcome(err)
	})
	if err == nil {
		u.last[op.Place] = r.Version
	}
}

func writeOutcome(err error) (Outcome, string) {
	switch {
	case err == nil:
		return OK, ""
	case errors.Is(err, client.ErrOutcomeUnknown):
		return Unknown, err.Error()
	}
	return Failed, err.Error()
}

func readOutcome(err error) (Outcome, string) {
	switch {
	case err == nil:
		return OK, ""
	case errors.Is(err, client.ErrNotFound):
		return NotFound, ""
	}
	return Failed, err.Error()
}

func (u *user) get(s Space, p Place) {
	op := &Op{Client: u.name, Kind: OpGet, Place: p}
	opts := append(u.quorum(op, "R", client.R), client.Namespace(p.Namespace))
	if v, ok := u.last[p]; ok && u.rng.IntN(4) == 0 {
		op.Least = v
		opts = append(opts, client.MinVersion(v))
	}
	if u.rng.IntN(10) == 0 {
		op.Unmended, op.Note = true, "no repair"
		opts = append(opts, client.Repair([]client.ReadRepair{client.RepairAsync, client.RepairOff}[u.rng.IntN(2)]))
	}
	read(u.checker, u.c, op, opts)
}

// copy reads the copy of one replica.
func (u *user) copy(p Place) {
	if all := u.r.topologies.incarnations(); len(all) > 0 {
		u.copyAt(p, all[u.rng.IntN(len(all))])
	}
}

func (u *user) copyAt(p Place, replica uint64) *Op {
	op := &Op{Client: u.name, Kind: OpCopy, Place: p, Replica: replica}
	read(u.checker, u.c, op, []client.CallOption{client.Namespace(p.Namespace), client.FromReplica(fmt.Sprint("#", replica))})
	return op
}

func read(checker *Checker, c *client.Client, op *Op, opts []client.CallOption) {
	checker.Invoke(op)
	ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
	defer cancel()
	v, err := c.Get(ctx, []byte(op.Key), opts...)
	checker.Return(op, func() {
		op.Receipt, op.Found, op.ExpiresAt = v.Receipt, string(v.Value), v.ExpiresAt
		op.Outcome, op.Error = readOutcome(err)
	})
}

// batch writes several keys at once. Each is recorded as a write of its own.
func (u *user) batch(s Space) {
	var ops []*Op
	var batch []client.Operation
	first := &Op{}
	opts := append(u.quorum(first, "W", client.W), client.Namespace(s.Name), client.WithoutRetries())
	used := map[Place]bool{}
	for range 2 + u.rng.IntN(5) {
		p := u.place(s)
		if used[p] {
			continue
		}
		used[p] = true
		op := &Op{Client: u.name, Kind: OpPut, Place: p, Quorum: first.Quorum, Note: batchNote}
		b := client.Operation{Key: []byte(p.Key)}
		if u.rng.IntN(4) == 0 {
			op.Kind, b.Delete = OpDelete, true
		} else {
			op.Value, op.TTL = u.value(), s.TTL
			b.Value = []byte(op.Value)
		}
		ops, batch = append(ops, op), append(batch, b)
	}
	for _, op := range ops {
		u.checker.Invoke(op)
	}
	ctx, cancel := u.context()
	defer cancel()
	results, err := u.c.Batch(ctx, batch, opts...)
	need := u.need(first.Quorum, s)
	for i, op := range ops {
		r, err := client.Receipt{N: s.N, Needed: need}, err
		if err == nil {
			r.Version, err = results[i].Version, results[i].Err
		}
		u.wrote(op, r, err)
	}
}

// need returns how many slots a quorum needs.
func (u *user) need(q string, s Space) int {
	_, q, _ = strings.Cut(q, "=")
	var percent int
	switch {
	case q == "":
		return s.W
	case q == "one":
		return 1
	case q == "quorum":
		return s.N/2 + 1
	case q == "all":
		return s.N
	}
	if s.Name == changingN(u.r.cfg.Seed) {
		return 1 // of however many
	}
	fmt.Sscanf(q, "%d%%", &percent)
	return (percent*s.N + 99) / 100
}

func (u *user) scan(s Space) {
	prefix := []string{"hot/", "wide/0", "wide/1", "wide/3", "wide/"}[u.rng.IntN(5)]
	op := &Op{Client: u.name, Kind: OpScan, Place: Place{s.Name, prefix}}
	u.checker.Invoke(op)
	ctx, cancel := u.context()
	defer cancel()
	var records []client.Record
	for rec, err := range u.c.Scan(ctx, client.Range{Prefix: []byte(prefix)}, client.Namespace(s.Name)) {
		if err != nil {
			u.checker.Return(op, func() { op.Outcome, op.Error = Failed, err.Error() })
			return
		}
		records = append(records, rec)
	}
	u.checker.Scanned(op, records, u.scanStrength(s), func(key string) bool { return strings.HasPrefix(key, prefix) })
}

// scanStrength returns the least strength of a scan with default quorums.
func (u *user) scanStrength(s Space) client.Strength {
	switch {
	case s.R+s.W <= s.N:
		return client.Eventual
	case s.R > s.N/2 && s.W > s.N/2 && s.Name != changingQuorums(u.r.cfg.Seed):
		return client.Strong
	}
	return client.StrongWhileNotReplaced
}

// refused makes a request that must be refused and change nothing.
func (u *user) refused(s Space) {
	p := u.place(s)
	op := &Op{Client: u.name, Kind: OpPut, Place: p, Value: u.value(), Note: "to be refused"}
	opts := []client.CallOption{client.Namespace(s.Name)}
	ctx, cancel := u.context()
	defer cancel()
	u.checker.Invoke(op)
	var err error
	switch u.rng.IntN(3) {
	case 0:
		op.Quorum = "W=9"
		_, err = u.c.Put(ctx, []byte(p.Key), []byte(op.Value), append(opts, client.W("9"))...)
	case 1:
		again := client.Operation{Key: []byte(p.Key), Value: []byte(op.Value)}
		_, err = u.c.Batch(ctx, []client.Operation{again, again}, opts...)
	default:
		_, err = u.c.Put(ctx, []byte(p.Key), []byte(op.Value), append(opts, client.TTL(200*365*24*time.Hour))...)
	}
	u.checker.Return(op, func() { op.Outcome, op.Error = writeOutcome(err) })
	if err == nil {
		u.checker.h.violate(invariant.RefusalChangesNothing, "an impossible request was taken: %s", op)
	}
}
