package cutover

import (
	"maps"
	"slices"
	"testing"
)

// The models explore the rules of DESIGN.md in every order of events. Each rule is then left out, which has to break an invariant.

// explore visits all states that follow from one, and returns the first violation.
func explore[S comparable](first S, next func(S, func(S)), check func(S) string) (states int, violation string) {
	seen := map[S]bool{first: true}
	for left := []S{first}; len(left) > 0; {
		s := left[len(left)-1]
		left = left[:len(left)-1]
		if violation = check(s); violation != "" {
			break
		}
		next(s, func(n S) {
			if !seen[n] {
				seen[n], left = true, append(left, n)
			}
		})
	}
	return len(seen), violation
}

// needsEach checks that a model is safe with all rules, and breaks as stated without each.
func needsEach(t *testing.T, run func(without string) (int, string), breaks map[string]string) {
	if states, violation := run(""); violation != "" || states < 100 {
		t.Fatalf("%s, after %d states", violation, states)
	}
	for _, rule := range slices.Sorted(maps.Keys(breaks)) {
		if _, violation := run(rule); violation != breaks[rule] {
			t.Errorf("without the rule %q: got %q, want %q", rule, violation, breaks[rule])
		}
	}
}

// conversion has two nodes with a client each. The first client writes a transaction of two keys, and repeats it if it gets no answer. The
// second one reads. A transaction is copied in two steps. Times are positions in the source's log, which has at most that transaction.
type conversion struct {
	// epoch is odd while the source is held. Each hold and each lift begins the next one.
	epoch    int8
	switched bool
	nodes    [2]modelNode
	// logged is set once the transaction is in the source's log. stray is set while it may still get there, although its client has given up.
	logged, stray bool
	// acked and seen say that a client knows of it. repeats is set if its client will send it again, and again once the target has applied that.
	acked, seen, repeats, again bool
	// copied is how many of its keys the target has. whole is the copier's last watermark, and stopped says that it has stopped there.
	copied, whole int8
	stopped       bool
	// zombie is set while a copier of an earlier term may write.
	zombie bool
	// The leader has the votes of quiet nodes for the hold of an epoch, and then a time, or -1. proposed is the hold of a switch that is on its way.
	votes       [2]bool
	hold, final int8
	proposed    int8
}

type modelNode struct {
	// epoch is the one that it serves by, and stored the one on its disk.
	epoch, stored int8
	// serving is set while it has admitted its client's request, and began once that has happened.
	serving, began bool
}

const (
	lost       = "a write that a client knows of is lost"
	torn       = "a transaction is half there"
	twice      = "a write is applied twice"
	lastEpoch  = 4
	bothCopied = 2
)

func (s conversion) check() string {
	switch {
	case !s.switched:
	case s.again && s.copied > 0:
		return twice
	case s.copied == 1:
		return torn
	case (s.acked || s.seen) && s.copied == 0 && !s.again:
		return lost
	}
	return ""
}

func (s conversion) clients(without string, yield func(conversion)) {
	for i, node := range s.nodes {
		n := s
		if held := node.epoch%2 == 1; !node.began && (!held || i == 1 && without == "reads are held") {
			n.nodes[i].began, n.nodes[i].serving = true, true
			yield(n)
		}
		if n = s; node.serving {
			if n.nodes[i].serving = false; i == 1 {
				n.seen = s.logged
			} else {
				givenUp := n
				givenUp.stray, givenUp.repeats = true, true
				yield(givenUp)
				n.logged, n.acked = true, true
			}
			yield(n)
		}
	}
	if n := s; s.stray {
		n.stray, n.logged = false, true
		yield(n)
	}
	if n := s; s.repeats && s.switched {
		n.repeats, n.again = false, without == "floor"
		yield(n)
	}
}

func (s conversion) topologies(without string, yield func(conversion)) {
	for i, node := range s.nodes {
		n := s
		n.nodes[i].epoch = s.epoch
		yield(n)
		n = s
		n.nodes[i].stored = node.epoch
		yield(n)
		n = s
		n.nodes[i].epoch, n.nodes[i].serving = node.stored, false // it restarts
		yield(n)
		if n = s; node.epoch%2 == 1 && without == "no timer" {
			n.nodes[i].epoch--
			yield(n)
		}
	}
}

func (s conversion) copier(without string, yield func(conversion)) {
	if n := s; s.logged && s.copied < bothCopied && (!s.stopped && !s.switched || s.zombie) {
		n.copied++
		yield(n)
	}
	if n := s; !s.stopped && s.copied == bothCopied {
		n.whole = 1
		yield(n)
	}
	if n := s; s.final >= 0 && s.whole >= s.final && (s.copied == bothCopied*s.whole || without == "stop at a watermark") {
		n.stopped = true
		yield(n)
	}
}

func (s conversion) leader(without string, yield func(conversion)) {
	if n := s; s.proposed != 0 && (s.proposed == s.epoch || without == "the switch names its hold") {
		n.switched = true
		yield(n)
	}
	if n := s; s.epoch < lastEpoch { // it holds or lifts; a lift brings another copier
		if n.epoch++; n.epoch%2 == 0 {
			n.stopped, n.zombie = false, without == "terms"
		}
		n.hold, n.votes, n.final = n.epoch, [2]bool{}, -1
		yield(n)
	}
	if s.hold%2 == 0 {
		return
	}
	now := int8(0)
	if s.logged {
		now = 1
	}
	for i, node := range s.nodes {
		n := s
		n.votes[i] = (node.stored == s.hold || without == "on disk" && node.epoch == s.hold) && (!node.serving || without == "quiet") || s.votes[i]
		yield(n)
	}
	voted := s.votes[1] && (s.votes[0] || without == "all nodes")
	if n := s; s.final < 0 && (voted || without == "clocks after quiet") {
		n.final = now
		yield(n)
	}
	if n := s; s.stopped && voted {
		n.proposed = s.hold
		yield(n)
	}
}

func TestModelOfTheSwitch(t *testing.T) {
	needsEach(t, func(without string) (int, string) {
		return explore(conversion{final: -1}, func(s conversion, yield func(conversion)) {
			s.clients(without, yield)
			s.topologies(without, yield)
			if s.copier(without, yield); !s.switched {
				s.leader(without, yield)
			}
		}, conversion.check)
	}, map[string]string{
		"reads are held": lost, "all nodes": lost, "on disk": lost, "quiet": lost, "no timer": lost, "clocks after quiet": lost,
		"stop at a watermark": torn, "terms": torn, "the switch names its hold": lost, "floor": twice,
	})
}

// pair is a primary, which writes transactions of two keys, and its standby. Either may be cut off, and the copier may die at any step.
type pair struct {
	// written counts the transactions of the old primary, and logged those in the standby's redo log. applied counts keys.
	written, logged, applied int8
	held                     bool
	// The old primary is demoted by a switch, or deposed once it hears of a promotion. The standby is promoting, and then promoted.
	demoted, deposed, promoting, promoted, forced bool
	// heard is set once the old primary has heard of the promotion, and wroteSince if it has written after that.
	heard, wroteSince bool
}

const twoPrimaries = "both clusters take writes"

func (s pair) check() string {
	switch {
	case s.promoted && s.applied%2 != 0:
		return torn
	case s.wroteSince, s.promoted && !s.forced && !s.demoted && !s.held:
		return twoPrimaries
	case s.promoted && !s.forced && s.applied < 2*s.written:
		return lost
	}
	return ""
}

func (s pair) next(without string, yield func(pair)) {
	step := func(when bool, change func(*pair)) {
		if n := s; when {
			change(&n)
			yield(n)
		}
	}
	caughtUp := s.held && (s.logged == s.written || without == "catch up")
	step(!s.held && !s.demoted && !s.deposed && s.written < 3, func(n *pair) { n.written, n.wroteSince = n.written+1, s.heard })
	step(!s.promoting && s.logged < s.written && s.applied == 2*s.logged, func(n *pair) { n.logged++ })
	step(!s.promoted && s.applied < 2*s.logged, func(n *pair) { n.applied++ })
	step(!s.promoting && s.applied < 2*s.written && without == "log first", func(n *pair) { n.applied++ })
	step(!s.demoted, func(n *pair) { n.held = !s.held })
	step(caughtUp, func(n *pair) { n.demoted, n.held = true, false })
	step(s.demoted || caughtUp && without == "demote first", func(n *pair) { n.promoting = true })
	step(!s.promoting, func(n *pair) { n.promoting, n.forced = true, true })
	step(s.promoting && (s.applied >= 2*s.logged || without == "replay"), func(n *pair) { n.promoted = true })
	step(s.promoting, func(n *pair) { n.heard, n.deposed = true, without != "generations" })
}

func TestModelOfAPair(t *testing.T) {
	needsEach(t, func(without string) (int, string) {
		return explore(pair{}, func(s pair, yield func(pair)) { s.next(without, yield) }, pair.check)
	}, map[string]string{"log first": torn, "replay": torn, "catch up": lost, "demote first": twoPrimaries, "generations": twoPrimaries})
}

// joins has one key of a target with three replicas. The source has written it, changed its expiry, and written it again: changes 1 to 3.
// These reach the replicas in any order and any number of times, while a repair or a read looks at two of them.
type joins struct {
	// A replica has a change under a ballot. took has a bit for each change that it has acknowledged.
	replicas [3]joined
	took     [3]uint8
	// repairing is the record that a repair has read.
	repairing joined
}

type joined struct{ ballot, change int8 }

func (a joined) join(b joined) joined {
	if b.ballot > a.ballot {
		return b
	}
	return a
}

func (s joins) check() string {
	for i := range s.replicas {
		if s.took[i]>>(s.replicas[i].change+1) != 0 {
			return lost
		}
	}
	return ""
}

func (s joins) next(without string, yield func(joins)) {
	const roundBallot = 4 // it is from the clock, which the feed is behind
	for i, has := range s.replicas {
		for change := int8(1); change <= 3; change++ {
			n, copied := s, joined{change, change}
			if change == 2 && without == "expiries are in the ballot" {
				copied.ballot = 1
			}
			n.replicas[i], n.took[i] = has.join(copied), n.took[i]|1<<change
			yield(n)
		}
		n, other := s, s.replicas[(i+1)%len(s.replicas)]
		if n.repairing = has.join(other); has != other && without == "no rounds" {
			n.repairing.ballot = roundBallot
		}
		yield(n)
		n = s
		n.replicas[i] = has.join(s.repairing)
		yield(n)
	}
}

func TestModelOfJoins(t *testing.T) {
	needsEach(t, func(without string) (int, string) {
		return explore(joins{}, func(s joins, yield func(joins)) { s.next(without, yield) }, joins.check)
	}, map[string]string{"expiries are in the ballot": lost, "no rounds": lost})
}

// overtaking has one key of a plain source with three replicas, which is changed three times while a scan approaches it and passes it.
// Changes are counted from 1. The copier may die at any step, and the next one continues from the checkpoint.
type overtaking struct {
	kinds    [4]changeKind
	written  int8
	replicas [3]int8
	// expired is set once the values with an expiry are gone.
	expired        bool
	at, checkpoint copierPosition
	target         joined
	// appliesAll is set if the copier leaves no change to the scan. began is where it began in the feed. The first change may precede the copy.
	appliesAll bool
	began      int8
}

type changeKind int8

const (
	lasting changeKind = iota
	expiring
	deletion
)

type copierPosition struct {
	fed     int8
	scanned bool
}

const differs = "the target differs from the source"

func (s overtaking) live(change int8) int8 {
	if s.kinds[change] == deletion || s.kinds[change] == expiring && s.expired {
		return 0
	}
	return change
}

func (s overtaking) check() string {
	if s.at.scanned && s.at.fed == s.written && s.live(s.target.change) != s.live(s.written) {
		return differs
	}
	return ""
}

func (s overtaking) next(without string, yield func(overtaking)) {
	step := func(when bool, change func(*overtaking)) {
		if n := s; when {
			change(&n)
			yield(n)
		}
	}
	for kind := range deletion + 1 {
		step(s.written < 3, func(n *overtaking) { n.written++; n.kinds[n.written] = kind })
	}
	step(true, func(n *overtaking) { n.expired = true })
	step(true, func(n *overtaking) { n.checkpoint = s.at })
	step(true, func(n *overtaking) { n.at, n.began = s.checkpoint, s.checkpoint.fed })
	step(s == overtaking{}, func(n *overtaking) { n.appliesAll = true })
	step(s.written == 1 && s.replicas == [3]int8{1, 1, 1} && s.at == copierPosition{} && s.checkpoint == s.at, func(n *overtaking) {
		n.at.fed, n.checkpoint.fed, n.began = 1, 1, 1
	})
	fed, holders := s.at.fed+1, 0
	for i, has := range s.replicas {
		step(has < s.written, func(n *overtaking) { n.replicas[i]++ })
		step(!s.at.scanned, func(n *overtaking) {
			found := s.live(max(has, s.replicas[(i+1)%len(s.replicas)]))
			n.at.scanned = true
			inFeed := found > s.began || without == "only later records are left to the feed"
			if !inFeed || (!s.appliesAll && without != "nothing is left to both") {
				n.target = s.target.join(joined{found, found})
			}
		})
		if has >= fed {
			holders++
		}
	}
	step(holders >= 2 || holders == 1 && without == "a majority has what the feed names", func(n *overtaking) {
		n.at.fed = fed
		found := []bool{lasting: true, expiring: without == "what expires is applied", deletion: without == "deletions are applied"}[s.kinds[fed]]
		switch {
		case found && !s.appliesAll && (!s.at.scanned || without == "only ahead of the scan"):
		case without == "only among joins": // a round does not go back, but its ballot is later than all versions
			n.target = joined{4, max(fed, s.target.change)}
		default:
			n.target = s.target.join(joined{fed, fed})
		}
	})
}

func TestModelOfChangesAheadOfTheScan(t *testing.T) {
	needsEach(t, func(without string) (int, string) {
		return explore(overtaking{}, func(s overtaking, yield func(overtaking)) { s.next(without, yield) }, overtaking.check)
	}, map[string]string{
		"only ahead of the scan": differs, "deletions are applied": differs, "what expires is applied": differs, "only among joins": differs,
		"a majority has what the feed names": differs, "only later records are left to the feed": differs, "nothing is left to both": differs,
	})
}
