package redis

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// step is one try to run several commands in one step. They run as they always do, but on rows whose writes take effect together:
// see program. If somebody else was faster, they run again in another step.
type step struct {
	outer   *call
	program *program
	rows    rows
	// round is rows if these are of a Paxos round, and else nil.
	round *roundRows
	reply
	written [][]byte
	// ready has a waiting.Key, as a uvarint, for each key that may now serve blocked clients.
	ready []byte
	// work is engine.Env.Steps.
	work int
	// held are the messages of its commands, and inScript is set while a script runs these.
	held      []heldMessage
	heldBytes int
	inScript  bool
}

// needs says what the commands of a step do to keys.
type needs struct {
	// read are those that are read before the first command runs, others the rest.
	read, others [][]byte
	writes       bool
	// optional is set if the command can also be served key by key.
	optional bool
	// onlyInRound makes the step fail with errNotInRound rather than run as a transaction.
	onlyInRound bool
}

func (n *needs) add(def *command, args [][]byte) {
	if n.writes = n.writes || def.writes; def.onlyWrites() {
		n.others = append(n.others, def.keys(args)...)
	} else {
		n.read = append(n.read, def.keys(args)...)
	}
}

// message describes the step to those who check rights.
func (n *needs) message(namespace string) *kvv1.SessionCall {
	keys := distinct(slices.Concat(n.read, n.others))
	if !n.writes {
		return getAllMessage(namespace, keys)
	}
	ops := topology.Convert(keys, func(key []byte) *kvv1.BatchOperation { return &kvv1.BatchOperation{Key: key} })
	return &kvv1.SessionCall{Request: &kvv1.SessionCall_Commit{Commit: &kvv1.CommitRequest{Namespace: namespace, Operations: ops}}}
}

// distinct returns keys without repetitions, in the order in which they are first named.
func distinct(keys [][]byte) (out [][]byte) {
	seen := make(map[string]bool, len(keys))
	for _, key := range keys {
		if !seen[string(key)] {
			out, seen[string(key)] = append(out, key), true
		}
	}
	return out
}

// atomically answers with the reply of a step, or with why nothing was done. An error that Redis would not try again after begins
// with prefix.
func (c *call) atomically(n needs, prefix string, p *program) {
	err := c.inOneStep(n, p)
	if err == nil {
		return
	}
	text := errorText(err)
	if strings.HasPrefix(text, "ERR ") && prefix != "" {
		text = prefix + text[len("ERR "):]
	}
	c.refuse(text)
}

// inOneStep answers with the reply of a step, unless it returns an error.
func (c *call) inOneStep(n needs, p *program) error {
	s, err := c.runStep(n, p)
	if err == nil {
		c.answerWith(s)
	}
	return err
}

func (c *call) answerWith(s *step) {
	if c.counts(len(s.b)) {
		c.b = append(c.b, s.b...)
	}
}

// outcomeTimeout is how long a node tries to learn the outcome of a program. A pop whose outcome stays unknown may lose its job.
const outcomeTimeout = 15 * time.Second

// runStep returns the step that has taken effect.
func (c *call) runStep(n needs, p *program) (_ *step, err error) {
	ns, keys := c.cfg.Topology().Namespace(c.namespace), distinct(slices.Concat(n.read, n.others))
	conditional := ns != nil && ns.Conditional
	if len(keys) > 0 || c.withinPartition(nil) { // in a namespace of one partition, a script needs no KEYS
		done, refused := c.allowed(func() *kvv1.SessionCall { return n.message(c.namespace) })
		if refused != nil {
			return nil, refused
		}
		defer func() { done(err) }()
	}
	if n.optional && !c.hasTransactions() {
		return nil, errKeyByKey
	}
	ctx, cancel := context.WithTimeout(c.ctx, outcomeTimeout)
	defer cancel()
	s, r, err := (*step)(nil), client.Receipt{}, errNotInRound
	if conditional && c.fitsRound(p, ns, keys, n.writes) {
		s, r, err = c.inRound(ctx, p, ns, keys, n.writes)
	}
	if err == errNotInRound && !n.onlyInRound {
		s, r, err = c.optimistically(ctx, p, n)
	}
	if err != nil {
		return nil, err
	}
	r.Acknowledged = r.Needed // that is known of all keys
	for _, key := range distinct(s.written) {
		c.note(key, r, nil)
	}
	s.signalReady()
	s.publishHeld()
	return s, nil
}

// triesWithoutHold is how often a step runs before it makes other writes wait. Those within a partition never lose a conflict, so a step
// on a busy key would always do so.
var triesWithoutHold = metamorphic.Limit("redis.triesWithoutHold", 2, 0)

// optimistically runs a program as a transaction of the client library, and returns the step that has taken effect.
func (c *call) optimistically(ctx context.Context, p *program, n needs) (s *step, _ client.Receipt, _ error) {
	ctx, cancel := context.WithTimeout(ctx, editTimeout)
	defer cancel()
	if n.writes {
		leave, ok := c.keyLocks.acquire(ctx, c.namespace, n.read)
		if !ok {
			return nil, client.Receipt{}, errAlwaysAhead
		}
		defer leave()
	}
	var last *client.Transaction
	var pages [][]byte
	tries, age, release := 0, hlc.Timestamp(0), func() {}
	defer func() { release() }()
	err := c.db().Transaction(ctx, func(tx *client.Transaction) error {
		rows, keys := &optimisticRows{ctx: ctx, call: c, tx: tx}, distinct(n.read)
		s, last = &step{outer: c, rows: rows, reply: reply{three: c.reply.three}}, tx
		if tries++; tries > triesWithoutHold {
			release()
			release = c.cfg.Hold(ctx, c.namespace, keys, &age) // the commit is older, so it goes before the writes that wait
		}
		if _, err := tx.GetAll(ctx, keys...); err != nil {
			return err
		}
		rows.readAhead(pages)
		err := p.run(s)
		pages = rows.pages
		if err = cmp.Or(rows.err, err); rows.readBytes > 0 { // the pages may be later than their owners
			err = cmp.Or(tx.Validate(ctx), err)
		}
		return err
	}, c.ns(), client.Raw())
	if errors.Is(err, client.ErrConflict) || tries > 1 && errors.Is(err, client.ErrTimeout) && !errors.Is(err, client.ErrOutcomeUnknown) {
		err = errAlwaysAhead
	}
	if err != nil {
		return nil, client.Receipt{}, err
	}
	return s, last.Receipt(), nil
}

// do runs a command, and appends its reply to another one.
func (s *step) do(def *command, args [][]byte, to *reply) error {
	if slices.ContainsFunc(def.keys(args), s.outer.isPage) {
		return refusal("keys that begin with eight bytes 0xFF are reserved in namespaces with a partition rule")
	}
	inner := call{conn: s.outer.conn, reply: *to, def: def, args: args, step: s}
	def.run(&inner)
	if *to = inner.reply; len(to.b) > maxReplyBytes {
		return refusal("the replies have more than %d MiB together: nothing was written", maxReplyBytes>>20)
	}
	return cmp.Or(s.rows.failure(), inner.abort)
}

// refusal returns the error of a step that can never succeed.
func refusal(format string, args ...any) error {
	return kverror.Errorf(codes.InvalidArgument, kverror.ReasonBadRequest, format, args...)
}

// These are the methods of records.go for the commands of a step. A read that fails ends the transaction, whatever the command does.

func (s *step) read(key []byte) (*client.Record, error) {
	v, err := s.rows.get(key)
	return recordOf(key, v, err)
}

func (s *step) readString(key []byte) (*client.Record, error) {
	rec, err := s.read(key)
	if rec != nil && s.outer.isCollection(rec.Value) {
		return nil, errWrongType
	}
	return rec, err
}

// meets returns client.ErrConflict unless a condition is met. Nobody else can have changed what the step has read.
func (s *step) meets(key []byte, when condition) error {
	if !when.absent && !when.present {
		return nil
	}
	rec, err := s.read(key)
	if err == nil && (rec != nil) != when.present {
		return client.ErrConflict
	}
	return err
}

func (s *step) put(key, value []byte, l lifetime, when condition) error {
	if s.outer.isCollection(value) {
		return refusal("the value begins with the 16 bytes that mark collections in this namespace")
	}
	err := s.meets(key, when)
	if err == nil {
		s.rows.put(key, value, l)
		s.written = append(s.written, key)
	}
	return err
}

func (s *step) remove(key []byte, when condition) error {
	err := s.meets(key, when)
	if err == nil {
		s.rows.remove(key)
		s.written = append(s.written, key)
	}
	return err
}

func (s *step) expire(key []byte, l lifetime) error {
	v, err := s.rows.get(key)
	if err != nil {
		return err
	}
	if event := "expire"; s.outer.isCollection(v.Value) {
		if l.ttl == client.Never {
			event = "persist"
		}
		v.Value = collection.WithEvent(v.Value, event)
	}
	s.rows.put(key, v.Value, l)
	s.written = append(s.written, key)
	return nil
}

func (s *step) add(key []byte, by int64) (int64, error) {
	rec, err := s.readString(key)
	n, ok := int64(0), true
	if rec != nil {
		n, ok = engine.Integer(rec.Value)
	}
	switch {
	case err != nil:
		return 0, err
	case !ok:
		return 0, &kverror.Error{Reason: kverror.ReasonNotANumber}
	case by > 0 && n+by < n, by < 0 && n+by > n:
		return 0, &kverror.Error{Reason: kverror.ReasonNumberOverflow}
	}
	return n + by, s.put(key, strconv.AppendInt(nil, n+by, 10), lifetime{ttl: client.KeepTTL}, condition{})
}

func (s *step) extend(key, suffix []byte) (int64, error) {
	rec, err := s.readString(key)
	if err != nil {
		return 0, err
	}
	if rec != nil {
		suffix = append(rec.Value, suffix...)
	}
	if limit := s.outer.cfg.Topology().Settings.MaxValueBytes; len(suffix) > limit {
		return 0, refusal("append refused: the value would be longer than the limit of %d bytes (kvctl config show max_value_bytes)", limit)
	}
	return int64(len(suffix)), s.put(key, suffix, lifetime{ttl: client.KeepTTL}, condition{})
}

// oneStep reports whether a command for several keys can take effect at one moment. Otherwise it is served key by key, as in
// namespaces that are not conditional: programs that work with the versions before transactions must keep working.
func (c *call) oneStep(keys [][]byte) bool {
	t, size, all := c.cfg.Topology(), 0, 0
	if ns := t.Namespace(c.namespace); c.step != nil || ns == nil || !ns.Conditional || len(keys) < 2 || len(keys) > txn.MaxKeys {
		return false
	}
	for _, key := range keys {
		size += len(key)
	}
	for _, a := range c.args[1:] {
		all += len(a)
	}
	// A read needs no step before the first transaction, since nothing is written in one.
	return size <= txn.MaxKeyBytes && all <= txn.MaxBytes && (c.def.writes || t.Level >= topology.LevelTransactions)
}

// hasTransactions reports whether the cluster has transactions, and lets it begin if it can.
// REQUIRES: the user has the right to the command.
func (c *call) hasTransactions() bool {
	return c.cfg.RaiseLevel(c.ctx, topology.LevelTransactions) == nil
}

var errKeyByKey = &kverror.Error{Reason: kverror.ReasonOlderSoftware, Message: "the cluster has no transactions yet: the command is served key by key"}

// inStepOfItsOwn serves a command for several keys in one step, and reports whether it has answered. It has not if the values are too
// large for one, or the disks too full for locks: deletions must still free them.
func (c *call) inStepOfItsOwn(keys [][]byte) bool {
	if !c.oneStep(keys) {
		return false
	}
	err := c.inOneStep(needs{read: keys, writes: c.def.writes, optional: true}, c.asProgram())
	if e, inRound := err.(*kverror.Error); inRound && e.Code == codes.InvalidArgument {
		return false
	}
	if e, ok := errors.AsType[*client.Error](err); err == errKeyByKey || ok && !e.Is(client.ErrOutcomeUnknown) && (e.Is(client.ErrInvalidArgument) || e.Reason == kverror.ReasonDiskFull && c.def.writes) {
		return false
	}
	if err != nil {
		c.fail(err)
	}
	return true
}
