// Package queuemodel makes random commands for two lists and a sorted set, and checks that their history is linearizable. The simulation and
// the chaos test carry the commands.
package queuemodel

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	// Keys are used for groupLasts, which keeps histories short.
	groupLasts = 20 * time.Second
	patience   = 20 * time.Second
)

// padding makes a few members need pages.
var padding = strings.Repeat(" ", 1500)

// Send runs a command that has a key as its first argument. It returns a reply in RESP2, or "" with whether the command may take effect.
type Send func(words []string) (reply string, uncertain bool)

// Blocking makes the pops of a client wait for a moment.
func Blocking(send Send) Send {
	return func(words []string) (string, bool) {
		if slices.Contains([]string{"lmove", "lpop", "zpopmin"}, words[0]) {
			words = slices.Concat([]string{"b" + words[0]}, words[1:], []string{"0.2"})
		}
		return send(words)
	}
}

// History is safe for concurrent use. The zero value is empty.
type History struct {
	events atomic.Int64
	mu     sync.Mutex
	groups map[string][]porcupine.Operation
}

type command struct{ verb, job, score string }

// unknown is the output of a command that may or may not have taken effect.
const unknown = "?"

// Step sends a random command, and reports whether it was answered.
func (h *History) Step(rng *rand.Rand, send Send) bool {
	call, group := h.events.Add(1), fmt.Sprint("{queues}", time.Now().Truncate(groupLasts).Unix())
	verbs := strings.Fields("push push push push move move ack list add add add add first rank rank drop")
	c := command{verbs[rng.IntN(len(verbs))], fmt.Sprint(call), fmt.Sprint(rng.IntN(10))}
	if c.verb == "add" || c.verb == "rank" {
		c.job = fmt.Sprint(rng.IntN(10))
	}
	reply, uncertain := send(c.words(group))
	op := porcupine.Operation{Input: c, Call: call, Output: essence(reply), Return: h.events.Add(1)}
	if reply == "" {
		if op.Output, op.Return = unknown, math.MaxInt64; !uncertain || c.verb == "list" || c.verb == "rank" {
			return false
		}
	}
	if c.verb == "add" || c.verb == "first" || c.verb == "rank" {
		group += "due"
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.groups == nil {
		h.groups = map[string][]porcupine.Operation{}
	}
	h.groups[group] = append(h.groups[group], op)
	return reply != ""
}

func (c command) words(group string) []string {
	ready, taken, due := group+"ready", group+"taken", group+"due"
	return map[string][]string{
		"push": {"rpush", ready, c.job + padding}, "move": {"lmove", ready, taken, "left", "right"}, "ack": {"lpop", taken}, "drop": {"del", taken},
		"list": {"lrange", ready, "0", "-1"}, "add": {"zadd", due, c.score, c.job + padding}, "first": {"zpopmin", due}, "rank": {"zrank", due, c.job + padding},
	}[c.verb]
}

// essence returns the numbers and members in a reply.
func essence(reply string) string {
	return strings.Join(slices.DeleteFunc(strings.Fields(strings.ReplaceAll(reply, ":", "")), func(word string) bool { return strings.ContainsAny(word, "*${") }), " ")
}

// state has members with spaces between them. Those of due are a digit for the score and one for the name.
type state struct{ ready, taken, due string }

func (s state) apply(c command) (_ state, reply string) {
	due := strings.Fields(s.due)
	rank := slices.IndexFunc(due, func(member string) bool { return member[1:] == c.job })
	switch {
	case c.verb == "push":
		s.ready = strings.TrimSpace(s.ready + " " + c.job)
		reply = fmt.Sprint(1 + strings.Count(s.ready, " "))
	case c.verb == "move":
		reply, s.ready, _ = strings.Cut(s.ready, " ")
		s.taken = strings.TrimSpace(s.taken + " " + reply)
	case c.verb == "ack":
		reply, s.taken, _ = strings.Cut(s.taken, " ")
	case c.verb == "drop":
		reply, s.taken = fmt.Sprint(min(len(s.taken), 1)), ""
	case c.verb == "list":
		reply = s.ready
	case c.verb == "add" && rank < 0:
		reply, due = "1", append(due, c.score+c.job)
	case c.verb == "add":
		reply, due[rank] = "0", c.score+c.job
	case c.verb == "first" && len(due) > 0:
		reply, due = due[0][1:]+" "+due[0][:1], due[1:]
	case c.verb == "rank" && rank >= 0:
		reply = fmt.Sprint(rank)
	}
	slices.Sort(due)
	s.due = strings.Join(due, " ")
	return s, reply
}

// Verdict counts the operations of the histories that are linearizable, and those that took too long to judge. Wrong names the others.
type Verdict struct {
	Linearizable, Undecided int
	Wrong                   []string
}

// Judge checks all histories. It measures real time.
func (h *History) Judge() (v Verdict) {
	model := porcupine.Model{Init: func() any { return state{} }, Step: func(s, c, got any) (bool, any) {
		next, want := s.(state).apply(c.(command))
		return got == unknown || got == want, next
	}}
	for group, ops := range h.groups {
		switch porcupine.CheckOperationsTimeout(model, ops, patience) {
		case porcupine.Ok:
			v.Linearizable += len(ops)
		case porcupine.Unknown:
			v.Undecided += len(ops)
		default:
			v.Wrong = append(v.Wrong, fmt.Sprintf("no order of the %d commands for %s explains their replies", len(ops), group))
		}
	}
	return v
}
