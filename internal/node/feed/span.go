package feed

import (
	"maps"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/core/changelog"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// A large program writes its rows in many rounds, each with the version of a write of its partition's lock. An ordered watch delivers all
// of them at the timestamp at which it first sees the lock held, and no watermark until the lock is gone (rule 18). It does not keep what
// happens elsewhere meanwhile, since that has no bound. It returns to that timestamp afterwards, and reads on from there.

// spans is what a watch knows of the locks of large programs.
type spans struct {
	// held has the keys of the locks whose programs stand at the place of first. from is the position before that.
	held  map[string]bool
	first *change
	from  position
	// earlier is how many of the watch's unsent changes precede first.
	earlier int
	// skipped is set if other changes were left out meanwhile. late are those that no reader would repeat.
	skipped bool
	late    []*change
	// released has the last deletion of each lock. Its programs up to then were delivered.
	released map[string]record.Version
}

func (s *spans) open() bool { return len(s.held) > 0 }

// before returns the position right before the programs that hold locks.
// REQUIRES: s.open().
func (s *spans) before() position {
	return position{watermark: s.first.at - 1, allRead: min(s.from.allRead, s.first.at-1), baseline: s.from.baseline}
}

// ended reports whether the watch has delivered all that it was asked for.
func (w *watch) ended() bool { return w.watermark >= w.until && !w.spans.open() }

// isLock reports whether a change is one of a lock.
func (w *watch) isLock(c *change) bool { return w.heads && partition.IsLock(c.Key) }

// addAll adds changes, which follow the watch's position. It reports whether that has gone back, and the watch needs another reader.
func (w *watch) addAll(changes []*change) (rewound bool) {
	if !w.inOrder || !w.heads || mutant.On("large-program-torn") {
		for _, c := range changes {
			w.add(c)
		}
		return false
	}
	for s := &w.spans; len(changes) > 0; {
		n, wasOpen := 1, s.open()
		for n < len(changes) && changes[n].at == changes[0].at {
			n++
		}
		if !wasOpen {
			w.expireUpTo(changes[0].at)
			s.earlier = len(w.changes)
		}
		w.addTogether(changes[:n])
		if wasOpen && !s.open() {
			for _, c := range s.late {
				w.add(c)
			}
			if s.late, w.due = nil, true; s.skipped {
				w.position, s.skipped = position{watermark: s.first.at, allRead: min(s.from.allRead, s.first.at), baseline: s.from.baseline}, false
				return true
			}
		}
		changes = changes[n:]
	}
	return false
}

// addTogether adds changes that have one timestamp.
func (w *watch) addTogether(changes []*change) {
	s, open := &w.spans, w.spans.open()
	// rounds has the versions with which large programs have written, and whether these writes are still to be delivered.
	var rounds map[record.Version]bool
	for _, c := range changes {
		if w.isLock(c) && (!c.Late || c.moved) {
			if rounds == nil {
				rounds = map[record.Version]bool{}
			}
			if c.version.Compare(s.released[string(c.Key)]) <= 0 {
				rounds[c.version] = false
			} else if s.held[string(c.Key)] || !open && c.at <= w.until {
				rounds[c.version] = true
				s.note(c, w.position)
			}
		}
	}
	for _, c := range changes {
		switch wanted, large := rounds[c.version]; {
		case large && !wanted:
		case !open:
			w.add(c)
		case large:
			moved := *c
			moved.Change, moved.at = proto.CloneOf(c.Change), s.first.at
			moved.Timestamp, moved.TimeMs = s.first.Timestamp, s.first.TimeMs
			w.add(&moved)
		case c.Late && !c.moved:
			s.late = append(s.late, c)
		default:
			s.skipped = true
		}
	}
}

// note notes a change of a lock.
func (s *spans) note(c *change, at position) {
	if s.held == nil {
		s.held, s.released = map[string]bool{}, map[string]record.Version{}
	}
	if c.Deleted {
		delete(s.held, string(c.Key))
		maps.DeleteFunc(s.released, func(_ string, v record.Version) bool { return v.Time < changelog.Before(s.from.watermark, time.Minute) })
		s.released[string(c.Key)] = c.version
		return
	}
	if !s.open() {
		s.first, s.from = c, at
	}
	s.held[string(c.Key)] = true
}
