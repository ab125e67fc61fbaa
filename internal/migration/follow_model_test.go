package migration

import "testing"

// The model explores rules 1 and 3 of DESIGN.md for one key, in every order of events.

// counter is the key in a store. expiresAt is 0 for never.
type counter struct{ value, expiresAt int8 }

// The commands of the primary.
const (
	increment = iota + 1
	extend
	expire
)

const (
	modelCommands, modelTicks = 4, 5
	// modelTTL is what extend sets, and modelLead how far a sweep defers. A deferred expiry is modelDeferral later.
	modelTTL, modelLead, modelDeferral = 3, 1, 50
)

type modelCommand struct{ verb, at int8 }

// modelBatch is one command with its checkpoint, or with verb 0 a step of the sweep. The zero value is none.
type modelBatch struct {
	sent     bool
	from, to int8
	modelCommand
}

type modelState struct {
	now           int8
	redis, kvasir counter
	log           [modelCommands]modelCommand
	logged        int8
	// stored is the checkpoint, and believed the follower's. flying are batches that may still arrive, also of a follower that has died.
	stored, believed int8
	flying           [2]modelBatch
	// safeUntil is 0 for ever. givenUp is set once the follower knows that it has to begin again.
	safeUntil int8
	givenUp   bool
}

func (c *counter) run(cmd modelCommand) {
	switch cmd.verb {
	case increment:
		c.value++
	case extend:
		if c.value > 0 {
			c.expiresAt = cmd.at
		}
	case expire:
		*c = counter{}
	}
}

func (s modelState) next(without string, yield func(modelState)) {
	if n := s; s.now < modelTicks {
		n.now++
		yield(n)
	}
	ended := s.redis.expiresAt != 0 && s.redis.expiresAt <= s.now
	for _, cmd := range []modelCommand{{increment, 0}, {extend, s.now + modelTTL}, {expire, 0}} {
		if n := s; s.logged < modelCommands && (cmd.verb == expire) == ended {
			n.redis.run(cmd)
			n.log[s.logged], n.logged = cmd, s.logged+1
			yield(n)
		}
	}
	n := s // the follower gets a reply, or begins again from the checkpoint
	n.believed = s.stored
	yield(n)
	for i, b := range s.flying {
		if n := s; !b.sent {
			if n.flying[i] = (modelBatch{sent: true, from: s.believed, to: s.believed}); without != "deferral" {
				yield(n)
			}
			if s.believed < s.logged {
				n.flying[i].to, n.flying[i].modelCommand = s.believed+1, s.log[s.believed]
				yield(n)
			}
		} else if n.flying[i] = (modelBatch{}); b.from != s.stored && without != "checkpoint" {
			yield(n)
		} else {
			n.apply(b, without)
			yield(n)
		}
	}
}

func (s *modelState) apply(b modelBatch, without string) {
	if s.kvasir.expiresAt != 0 && s.kvasir.expiresAt <= s.now {
		s.kvasir = counter{}
	}
	s.givenUp = s.givenUp || s.safeUntil != 0 && s.safeUntil <= s.now && without != "safe until"
	s.kvasir.run(b.modelCommand)
	if s.stored, s.safeUntil = b.to, s.kvasir.expiresAt; without == "deferral" {
		s.safeUntil = 0
	} else if at := s.kvasir.expiresAt; at != 0 && at <= s.now+modelLead {
		s.kvasir.expiresAt, s.safeUntil = at+modelDeferral, 0
	}
}

// differs reports whether a follower that has all commands is wrong.
func (s modelState) differs() bool {
	return !s.givenUp && s.stored == s.logged && (s.kvasir.value != s.redis.value || s.kvasir.expiresAt%modelDeferral != s.redis.expiresAt)
}

func TestFollowerModel(t *testing.T) {
	for _, without := range []string{"", "checkpoint", "deferral", "safe until"} {
		seen, wrong, deferredAndDone := map[modelState]bool{{}: true}, false, false
		for left := []modelState{{}}; len(left) > 0 && !wrong; {
			s := left[len(left)-1]
			left, wrong = left[:len(left)-1], s.differs()
			deferredAndDone = deferredAndDone || !s.givenUp && s.stored == modelCommands && s.kvasir.expiresAt > modelDeferral
			s.next(without, func(n modelState) {
				if !seen[n] {
					seen[n], left = true, append(left, n)
				}
			})
		}
		if wrong != (without != "") || without == "" && !deferredAndDone {
			t.Errorf("without the rule %q, the namespace differs: %t, after %d states", without, wrong, len(seen))
		}
	}
}
