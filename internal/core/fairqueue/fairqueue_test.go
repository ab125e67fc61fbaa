package fairqueue

import (
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// line enters tickets, and notes the order in which those that had to wait get their turn.
type line struct {
	*Queue[string]
	woken []string
}

func (l *line) enter(flow string, cost int64) (*Ticket[string], bool) {
	t := &Ticket[string]{}
	return t, l.Enter(t, flow, cost, func() { l.woken = append(l.woken, flow) })
}

func TestRoomGoesToTheFlowThatHoldsLeast(t *testing.T) {
	l := &line{Queue: New[string](Config{Capacity: 4})}
	var busy []*Ticket[string]
	for i := range 8 {
		ticket, in := l.enter("busy", 1)
		if busy = append(busy, ticket); in != (i < 4) {
			t.Errorf("ticket %d of a flow that is alone gets in: %t", i, in)
		}
	}
	for range 3 {
		l.enter("quiet", 1)
	}
	for _, ticket := range busy[:3] {
		l.Leave(ticket)
	}
	if want := []string{"quiet", "quiet", "busy"}; !slices.Equal(l.woken, want) {
		t.Errorf("woken: %v, want %v", l.woken, want)
	}
}

func TestAFlowContinuesInBursts(t *testing.T) {
	l := &line{Queue: New[string](Config{Capacity: 8, Burst: 3})}
	var tickets []*Ticket[string]
	for range 20 {
		ticket, _ := l.enter("busy", 1)
		tickets = append(tickets, ticket)
	}
	var woken []int
	for _, ticket := range tickets[:6] {
		l.Leave(ticket)
		woken = append(woken, len(l.woken))
	}
	if want := []int{0, 0, 3, 3, 3, 6}; !slices.Equal(woken, want) {
		t.Errorf("woken after each end: %v, want %v", woken, want)
	}
}

func TestFloorAndReserve(t *testing.T) {
	l := &line{Queue: New[string](Config{Capacity: 2, Floor: 1, Reserve: 2})}
	var got []bool
	for _, flow := range []string{"a", "a", "a", "b", "b", "c", "d"} {
		_, in := l.enter(flow, 1)
		got = append(got, in)
	}
	if want := []bool{true, true, false, true, false, true, false}; !slices.Equal(got, want) {
		t.Errorf("get in at once: %v, want %v", got, want)
	}
}

func TestAcquireLeavesWhenCancelled(t *testing.T) {
	q, cancel := New[string](Config{Capacity: 1}), make(chan struct{})
	close(cancel)
	var first, second Ticket[string]
	if !q.Acquire(&first, "a", 100, cancel) || q.Acquire(&second, "b", 1, cancel) {
		t.Error("want only the first ticket to get in, whatever it costs")
	}
	if q.Leave(&first); len(q.mu.flows)+len(q.mu.backlogged) > 0 {
		t.Errorf("left: %v, %v", q.mu.flows, q.mu.backlogged)
	}
}

// No ticket waits while there is room for its flow, and the sums are those of the tickets.
func TestNoTurnIsLost(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		l := &line{Queue: New[string](Config{Capacity: 5, Floor: 2, Reserve: 4})}
		var tickets []*Ticket[string]
		some := func(t *rapid.T) *Ticket[string] {
			if len(tickets) == 0 {
				t.Skip()
			}
			return tickets[rapid.IntRange(0, len(tickets)-1).Draw(t, "ticket")]
		}
		t.Repeat(map[string]func(*rapid.T){
			"enter": func(t *rapid.T) {
				ticket, _ := l.enter(rapid.SampledFrom([]string{"a", "b", "c"}).Draw(t, "flow"), rapid.Int64Range(1, 6).Draw(t, "cost"))
				tickets = append(tickets, ticket)
			},
			"leave":    func(t *rapid.T) { l.Leave(some(t)) },
			"overdraw": func(t *rapid.T) { l.Overdraw(some(t)) },
			"resize":   func(t *rapid.T) { l.SetCapacity(rapid.Int64Range(1, 20).Draw(t, "capacity")) },
			"": func(t *rapid.T) {
				held := int64(0)
				for _, ticket := range tickets {
					if !l.Waits(ticket) {
						held += ticket.Cost()
					} else if l.hasRoomFor(ticket.flow) {
						t.Fatalf("a ticket of %s waits in vain", ticket.flow.id)
					}
				}
				if held != l.mu.held {
					t.Fatalf("the tickets hold %d, and the queue counts %d", held, l.mu.held)
				}
			},
		})
	})
}
