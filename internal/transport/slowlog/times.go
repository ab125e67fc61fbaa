package slowlog

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// Cause is something that a request spends time on. Nodes send times to each other in this order, so new causes go before Other.
type Cause uint8

// The causes.
const (
	// Processor: it was received, and has waited to be begun.
	Processor Cause = iota
	// Share: its namespace had more under way than its fair share of the node.
	Share
	// Rate: it has waited for the rate limit of its namespace.
	Rate
	// Eviction: it has waited until its namespace had made room.
	Eviction
	// Key: it has waited behind other requests for its key or partition.
	Key
	// Lock: it has waited for a transaction.
	Lock
	// Program: its own command or script has run.
	Program
	// Disk: a replica has stored it.
	Disk
	// Replica: it has waited for replicas, apart from Disk.
	Replica
	// Cutover: it was held while its namespace was converted or switched.
	Cutover
	// Other is all the rest. Times do not have it.
	Other
)

var causeNames = [...]string{"processor", "share", "rate", "eviction", "key", "lock", "program", "disk", "replica", "cutover", "other"}

// String returns the name by which programs know a cause.
func (c Cause) String() string { return causeNames[c] }

// Noticeable is from when on the times of a request are passed on to its command, or to another node.
const Noticeable = time.Millisecond / 2

// Times says where the time of a request went. It has a fixed size, so that every request can keep one.
type Times struct {
	Of [Other]time.Duration
	// Slowest is the replica of the longest wait for Disk or Replica, or 0 if none is known.
	Slowest uint64
}

// Sum returns the time of all causes.
func (t *Times) Sum() (sum time.Duration) {
	for _, d := range t.Of {
		sum += d
	}
	return sum
}

// Add adds the times of a part of the request.
func (t *Times) Add(part *Times) {
	t.blame(part.Slowest, part.Of[Disk]+part.Of[Replica])
	for c, d := range part.Of {
		t.Of[c] += d
	}
}

// AddReplica adds a wait for replicas that a node has ended, which has spent a part of it on its disk.
func (t *Times) AddReplica(node uint64, waited, disk time.Duration) {
	t.blame(node, waited)
	disk = min(disk, waited)
	t.Of[Disk] += disk
	t.Of[Replica] += waited - disk
}

func (t *Times) blame(node uint64, waited time.Duration) {
	if node != 0 && (t.Slowest == 0 || 2*waited > t.Of[Disk]+t.Of[Replica]) {
		t.Slowest = node
	}
}

// Main returns the cause of most of the time that a request has taken. A wait behind others counts half: if the request itself was slow
// for some reason, so were they. So does Other, which explains nothing.
func (t *Times) Main(took time.Duration) Cause {
	weights := append(t.Of[:], took-t.Sum())
	weights[Key], weights[Other] = weights[Key]/2, weights[Other]/2
	return Cause(slices.Index(weights, slices.Max(weights)))
}

// causeTexts name the causes for people. Those of Disk and Replica are followed by a node.
var causeTexts = [...]string{
	"waiting for a processor", "waiting for its fair share", "rate limit", "waiting for eviction", "behind others on its key", "waiting for a transaction",
	"running", "disk", "waiting for replica", "held for a cutover", "other",
}

// Describe says for people where the time of a request went, the longest part first. It leaves out those below a tenth.
func (t *Times) Describe(took time.Duration, nodeName func(uint64) string) string {
	of := append(t.Of[:], took-t.Sum())
	var parts []string
	for longest := slices.Max(of); longest > 0 && longest >= took/10; longest = slices.Max(of) {
		cause := Cause(slices.Index(of, longest))
		text := causeTexts[cause]
		switch {
		case cause == Disk && t.Slowest != 0:
			text += " of " + nodeName(t.Slowest)
		case cause == Replica && t.Slowest != 0:
			text += " " + nodeName(t.Slowest)
		case cause == Replica:
			text += "s"
		}
		parts, of[cause] = append(parts, fmt.Sprintf("%s %d%%", text, min(100, (100*longest+took/2)/max(took, 1)))), 0
	}
	return strings.Join(parts, ", ")
}

// Micros returns the wire form between nodes, without Slowest.
func (t *Times) Micros() []uint64 {
	micros := make([]uint64, len(t.Of))
	for c, d := range t.Of {
		micros[c] = uint64(d.Microseconds())
	}
	return micros
}

// FromMicros is the inverse of Micros.
func FromMicros(micros []uint64, slowest uint64) Times {
	t := Times{Slowest: slowest}
	for c := range min(len(micros), len(t.Of)) {
		t.Of[c] = time.Duration(micros[c]) * time.Microsecond
	}
	return t
}

// Named returns the microseconds of the causes that have any, by their names.
func (t *Times) Named() map[string]uint64 {
	named := map[string]uint64{}
	for c, micros := range t.Micros() {
		if micros > 0 {
			named[Cause(c).String()] = micros
		}
	}
	return named
}

// FromNamed is the inverse of Named. It leaves out the causes of later versions.
func FromNamed(named map[string]uint64, slowest uint64) Times {
	micros := make([]uint64, Other)
	for c := range Other {
		micros[c] = named[c.String()]
	}
	return FromMicros(micros, slowest)
}

// Collector stands for a client whose commands become several requests each. These leave their times here instead of entering the log, so
// that the command gets one entry, under its own name. It is safe for concurrent use.
type Collector struct{ longest atomic.Pointer[Part] }

// Part is a request that was made for a command.
type Part struct {
	Took time.Duration
	Times
}

type collectorKey struct{}

// WithCollector returns a context whose requests report to c.
func WithCollector(ctx context.Context, c *Collector) context.Context {
	return context.WithValue(ctx, collectorKey{}, c)
}

// CollectorOf returns the collector of a context, or nil.
func CollectorOf(ctx context.Context) *Collector {
	c, _ := ctx.Value(collectorKey{}).(*Collector)
	return c
}

// Report notes a request.
func (c *Collector) Report(took time.Duration, t *Times) {
	if c.Longest().Took < took { // a race between two of them loses little
		c.longest.Store(&Part{took, *t})
	}
}

// Longest returns the longest request since Reset, or the zero one.
func (c *Collector) Longest() Part {
	if p := c.longest.Load(); p != nil {
		return *p
	}
	return Part{}
}

// Reset forgets the requests.
func (c *Collector) Reset() { c.longest.Store(nil) }
