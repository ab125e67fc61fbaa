package sentinel

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/kvasirdb/kvasir/internal/redis/glob"
)

// Event is a message for the subscribers of a Sentinel.
type Event struct{ Channel, Payload string }

// The channels of events.
const (
	switchMaster     = "+switch-master"
	subjectivelyDown = "+sdown"
	objectivelyDown  = "+odown"
	upAgain          = "-sdown"
	newReplica       = "+slave"
	newSentinel      = "+sentinel"
)

var channels = []string{switchMaster, subjectivelyDown, objectivelyDown, upAgain, newReplica, newSentinel}

// WantsEvents reports whether a subscription at a port shows that its client is in Sentinel mode. Except at the Sentinel port, a pattern
// that begins with * does not: applications use such patterns for their own messages, and may fail to parse an event.
func WantsEvents(connected Port, name []byte, pattern bool) bool {
	switch {
	case connected == SentinelPort:
		return true
	case !pattern:
		return slices.Contains(channels, string(name))
	case bytes.HasPrefix(name, []byte("*")):
		return false
	}
	return slices.ContainsFunc(channels, func(channel string) bool { return glob.Matches(name, []byte(channel)) })
}

// change is the step from one view to the next, as the clients of one master name at one port see it.
type change struct {
	before, after View
	name          string
	connected     Port
}

// events returns what a real Sentinel would send for the change. Libraries differ in which events they listen for.
func (c change) events() []Event {
	if !c.after.HasMaster() {
		return nil
	}
	return slices.Concat(c.masterEvents(), c.replicaEvents(), c.sentinelEvents())
}

// switched reports whether clients have to connect to another master. After a standby's promotion, they come from the other cluster.
func (c change) switched() bool {
	return c.before.Master.Addresses[RedisPort] != c.after.Master.Addresses[RedisPort] || c.before.StandbyOf != ""
}

func (c change) masterEvents() (events []Event) {
	if !c.switched() {
		return nil
	}
	old := c.before.Master
	if !c.after.isHealthy(old.Incarnation) {
		master := fmt.Sprintf("master %s %s", c.name, old.words(RedisPort))
		events = append(events,
			Event{subjectivelyDown, master},
			Event{objectivelyDown, fmt.Sprintf("%s #quorum %d/%d", master, c.after.answered, c.after.quorum)})
	}
	return append(events, Event{switchMaster, fmt.Sprintf("%s %s %s", c.name, old.words(RedisPort), c.after.Master.words(RedisPort))})
}

func (c change) replicaEvents() (events []Event) {
	describe := func(n Node) string { return c.describe("slave", n.Addresses[ReplicaPort], n.words(ReplicaPort)) }
	for _, n := range missing(c.before.Replicas, c.after.Replicas, ReplicaPort) {
		if n.Incarnation != c.after.Master.Incarnation {
			events = append(events, Event{subjectivelyDown, describe(n)})
		}
	}
	added := missing(c.after.Replicas, c.before.Replicas, ReplicaPort)
	if c.switched() {
		added = c.after.Replicas
	}
	for _, n := range added {
		if slices.Contains(c.before.silent, n.Incarnation) {
			events = append(events, Event{upAgain, describe(n)})
		}
		events = append(events, Event{newReplica, describe(n)})
	}
	return events
}

func (c change) sentinelEvents() (events []Event) {
	p := sentinelPort(c.connected)
	describe := func(n Node) string { return c.describe("sentinel", RunID(n.Addresses[p]), n.words(p)) }
	before, after := c.before.sentinels(p), c.after.sentinels(p)
	for _, n := range missing(before, after, p) {
		events = append(events, Event{subjectivelyDown, describe(n)})
	}
	for _, n := range missing(after, before, p) {
		if slices.Contains(c.before.silent, n.Incarnation) {
			events = append(events, Event{upAgain, describe(n)})
		}
		events = append(events, Event{newSentinel, describe(n)})
	}
	return events
}

// describe returns the payload of an event about a replica or a Sentinel.
func (c change) describe(role, name, address string) string {
	return fmt.Sprintf("%s %s %s @ %s %s", role, name, address, c.name, c.after.Master.words(RedisPort))
}

// missing returns the nodes of a list whose address at a port is not in another list.
func missing(nodes, from []Node, p Port) []Node {
	return slices.DeleteFunc(slices.Clone(nodes), func(n Node) bool {
		return slices.ContainsFunc(from, func(other Node) bool { return other.Addresses[p] == n.Addresses[p] })
	})
}

// isHealthy reports whether a node answers, and is not slow.
func (v View) isHealthy(incarnation uint64) bool {
	return slices.ContainsFunc(append([]Node{v.self}, v.others...), func(n Node) bool { return n.Incarnation == incarnation && !n.slow })
}

// words returns the address of a port as events have it.
func (n Node) words(p Port) string {
	host, port := n.HostAndPort(p)
	return host + " " + port
}
