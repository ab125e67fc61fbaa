package capacity

import (
	"fmt"
	"time"
)

const (
	// loadWindow is the time over which nodes average the loads that they report. For so long after
	// a change, the reports are partly about the time before.
	loadWindow = time.Minute
	// longestGap is the longest time between two observations in which the load counts as
	// uninterrupted.
	longestGap = time.Minute
	// persistUp and persistDown are how long the load must need an action, at most.
	persistUp, persistDown = time.Minute, 15 * time.Minute
)

func (r *Rules) persistUp() time.Duration   { return min(persistUp, r.ScaleUpCooldown/5) }
func (r *Rules) persistDown() time.Duration { return min(persistDown, 3*r.ScaleDownCooldown) }

// view is an observation with its sums.
type view struct {
	r *Rules
	o *Observation
	// have is how many nodes stay, including those that are being launched. fixed of them cannot leave.
	have, fixed int
	totals
	unknown int
	// motion describes the changes in progress for people. idle says that spares wait to join.
	motion, idle []string
	signals      []Signal
	// wants and enough are the highest of all signals.
	wants, enough int
}

func newView(r *Rules, o *Observation) *view {
	v := &view{r: r, o: o, have: len(o.Launching)}
	leaving, spares := 0, 0
	for i := range o.Nodes {
		n := &o.Nodes[i]
		switch {
		case n.Leaving:
			leaving++
		case !n.Member:
			spares++
		}
		if !n.Leaving {
			v.have++
		}
		if !n.Leaving && n.Fixed {
			v.fixed++
		}
		if n.good(r) {
			v.add(n)
		}
	}
	v.unknown = len(o.Nodes) - v.known
	if n := len(o.Launching); n > 0 {
		v.motion = append(v.motion, count(n, "node", " is", " are")+" being launched")
	}
	if spares > 0 {
		v.idle = []string{count(spares, "node", " has", " have") + " not joined the ring yet"}
	}
	if leaving > 0 {
		v.motion = append(v.motion, count(leaving, "node", " is", " are")+" leaving")
	}
	if o.Moving {
		v.motion = append(v.motion, "slots are moving")
	}
	return v
}

// calm reports whether no change is in progress and no spare waits to join.
func (v *view) calm() bool { return len(v.motion)+len(v.idle) == 0 }

// blind returns the reason why the load does not count, or "".
func (v *view) blind() string {
	switch {
	case v.o.Frozen:
		return fmt.Sprintf("frozen: too many nodes are suspect (the load of %d of %d is unknown)", v.unknown, len(v.o.Nodes))
	case 2*v.known <= len(v.o.Nodes):
		return fmt.Sprintf("the load of %d of %d nodes is unknown", v.unknown, len(v.o.Nodes))
	}
	return ""
}

// Decide returns a decision, and the State for the next call. If the decision is not executed,
// the caller must restore LastUpMillis and LastDownMillis, and Decide makes it again. The package
// comment explains the rules.
// REQUIRES: the rules are valid.
func Decide(r Rules, s State, o Observation) (State, Decision) {
	v := newView(&r, &o)
	s.notAfter(o.AtMillis)
	s.follow(v)
	v.signals = measure(&r, &o, &v.totals, s.DiskGrowth)
	for _, sig := range v.signals {
		v.wants, v.enough = max(v.wants, sig.Wants), max(v.enough, sig.Enough)
	}
	s.recordDemand(v)
	d := Decision{Desired: v.have, Signals: v.signals, Waits: v.motion}
	if v.have <= r.MaxCapacity {
		d.Waits = append(d.Waits, v.idle...)
	}
	if why := v.blind(); why != "" {
		d.Waits = append(d.Waits, why)
	}
	fewest := max(r.MinCapacity, o.LargestN, v.fixed)
	switch {
	case v.have < r.MinCapacity:
		d.Why = fmt.Sprintf("%s there, fewer than min_capacity, which is %d", count(v.have, "node", " is", " are"), r.MinCapacity)
		d.Waits = nil
		s.up(v, &d, r.MinCapacity)
	case v.have > r.MaxCapacity:
		d.Why = fmt.Sprintf("%s there, more than max_capacity, which is %d", count(v.have, "node", " is", " are"), r.MaxCapacity)
		d.Waits = append(d.Waits, s.beforeDown(v)...)
		least := max(r.MaxCapacity, fewest, v.have-max(1, v.have/4))
		s.down(v, &d, least)
	case v.known == 0:
		d.Why = nodes(v.have) + ", whose load is unknown"
	case v.wants > v.have:
		d.Why = v.most(func(s *Signal) int { return s.Wants }).wanted(len(o.Nodes))
		d.Waits = append(d.Waits, s.beforeUp(v)...)
		s.up(v, &d, min(v.wants, r.MaxCapacity, 2*v.have))
	case max(v.enough, fewest) < v.have:
		s.shrink(v, &d, fewest)
	default:
		d.Why = levels(v.signals, len(o.Nodes))
		if v.have > fewest && v.calm() {
			d.Why += v.most(func(s *Signal) int { return s.Enough }).less(float64(v.have))
		}
	}
	return s, d
}

// shrink drains nodes that the load does not need.
func (s *State) shrink(v *view, d *Decision, fewest int) {
	least := max(v.enough, fewest, s.BelowBefore, s.BelowEnough)
	d.Why = v.most(func(s *Signal) int { return s.Enough }).spare(len(v.o.Nodes), max(v.enough, fewest))
	if least > max(v.enough, fewest) {
		d.Why += fmt.Sprintf(", and %s what there was lately", nodes(least))
	}
	to := max(least, v.have-max(1, v.have/4))
	if to > least {
		d.Why += "; a quarter leave at a time"
	}
	d.Waits = append(d.Waits, s.beforeDown(v)...)
	if wait := s.left(v, s.BelowMillis, v.r.persistDown()); wait > 0 && v.calm() {
		d.Waits = append(d.Waits, fmt.Sprintf("it has to stay so for another %s", span(wait)))
	}
	s.down(v, d, to)
}

// most returns the signal that needs the most nodes.
func (v *view) most(nodes func(*Signal) int) *Signal {
	best := &v.signals[0]
	for i := range v.signals {
		if s := &v.signals[i]; nodes(s) > nodes(best) || nodes(s) == nodes(best) && best.Target == 0 {
			best = s
		}
	}
	return best
}

// up launches nodes until there are to many, unless the decision waits for something.
func (s *State) up(v *view, d *Decision, to int) {
	if len(d.Waits) > 0 || to <= v.have {
		return
	}
	d.Action, d.Count, d.Desired = Up, to-v.have, to
	d.Zones = launchZones(v.o, d.Count)
	s.LastUpMillis = v.o.AtMillis
}

// down drains nodes until only to many are left, unless the decision waits for something.
func (s *State) down(v *view, d *Decision, to int) {
	if len(d.Waits) > 0 || to >= v.have {
		return
	}
	d.Action, d.Count, d.Desired = Down, v.have-to, to
	d.Leave = leavers(v.o, d.Count)
	s.LastDownMillis = v.o.AtMillis
}

// left returns how much of the time d remains, counted from since.
func (s *State) left(v *view, since int64, d time.Duration) time.Duration {
	if since == 0 {
		return d
	}
	return d - time.Duration(v.o.AtMillis-since)*time.Millisecond
}

// cooldown returns how much of the cooldown after the last scaling remains.
func (s *State) cooldown(v *view, last int64, d time.Duration) time.Duration {
	if last == 0 {
		return 0
	}
	return s.left(v, last, d)
}

// beforeUp returns what a scale-up waits for, apart from changes in progress.
func (s *State) beforeUp(v *view) (waits []string) {
	if v.have >= v.r.MaxCapacity {
		waits = append(waits, fmt.Sprintf("max_capacity: %s are the most", nodes(v.r.MaxCapacity)))
	}
	if wait := s.left(v, s.AboveMillis, v.r.persistUp()); wait > 0 && v.calm() && s.warm(v) {
		waits = append(waits, fmt.Sprintf("it has to stay so for another %s", span(wait)))
	}
	if wait := s.cooldown(v, s.LastUpMillis, v.r.ScaleUpCooldown); wait > 0 {
		waits = append(waits, fmt.Sprintf("scale_up_cooldown: %s left", span(wait)))
	}
	return append(waits, s.beforeAny(v)...)
}

// beforeDown returns what a scale-down waits for, apart from changes in progress.
func (s *State) beforeDown(v *view) (waits []string) {
	if v.unknown > 0 && v.blind() == "" {
		waits = append(waits, "the load of "+count(v.unknown, "node", " is", " are")+" unknown")
	}
	if !v.o.Whole {
		waits = append(waits, "a vnode lacks data on one of its replicas")
	}
	if wait := s.cooldown(v, max(s.LastUpMillis, s.LastDownMillis), v.r.ScaleDownCooldown); wait > 0 {
		waits = append(waits, fmt.Sprintf("scale_down_cooldown: %s left", span(wait)))
	}
	return append(waits, s.beforeAny(v)...)
}

func (s *State) beforeAny(v *view) []string {
	if wait := s.left(v, s.CalmMillis, loadWindow); wait > 0 && v.calm() {
		return []string{fmt.Sprintf("load is measured for another %s, because something has changed", span(wait))}
	}
	return nil
}

// notAfter changes times in the future to now. The clock of a new leader may be behind, and it
// would wait longer otherwise.
func (s *State) notAfter(now int64) {
	for _, t := range []*int64{&s.LastUpMillis, &s.LastDownMillis, &s.AtMillis, &s.CalmMillis, &s.AboveMillis, &s.BelowMillis, &s.DiskMillis} {
		*t = min(*t, now)
	}
}

// warm reports whether the reported loads are entirely from the time after the last change.
func (s *State) warm(v *view) bool {
	return s.CalmMillis != 0 && s.left(v, s.CalmMillis, loadWindow) <= 0
}

// follow records whether a change is in progress, and how fast the disks grow.
func (s *State) follow(v *view) {
	calm := v.calm()
	if changed := s.Nodes != v.have; changed || !calm {
		s.CalmMillis, s.DiskMillis = 0, 0
	}
	s.Nodes = v.have
	if calm && s.CalmMillis == 0 {
		s.CalmMillis = v.o.AtMillis
	}
	if v.r.TargetDisk > 0 && v.blind() == "" {
		s.grow(v.o.AtMillis, v.used, calm && v.unknown == 0)
	}
}

// recordDemand records since when the load has needed more nodes, or fewer. Observations whose load does
// not count change nothing, unless they last for longer than longestGap.
func (s *State) recordDemand(v *view) {
	now, last := v.o.AtMillis, s.AtMillis
	if v.blind() != "" {
		s.notBelow()
		return
	}
	if time.Duration(now-s.AtMillis)*time.Millisecond > longestGap {
		s.AboveMillis = 0
		s.notBelow()
		if s.CalmMillis != 0 {
			s.CalmMillis = now
		}
	}
	s.AtMillis = now
	if !s.warm(v) || v.wants <= v.have {
		s.AboveMillis = 0
	} else if s.AboveMillis == 0 {
		s.AboveMillis = now
	}
	half := v.r.persistDown().Milliseconds() / 2
	switch {
	case !s.warm(v) || v.enough >= v.have || v.unknown > 0 || !v.o.Whole:
		s.notBelow()
	case s.BelowMillis == 0:
		s.BelowMillis, s.BelowEnough = now, v.enough
	case (now-s.BelowMillis)/half != (last-s.BelowMillis)/half:
		s.BelowBefore, s.BelowEnough = s.BelowEnough, v.enough
	default:
		s.BelowEnough = max(s.BelowEnough, v.enough)
	}
}

func (s *State) notBelow() { s.BelowMillis, s.BelowEnough, s.BelowBefore = 0, 0, 0 }
