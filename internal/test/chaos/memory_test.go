package chaos

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"strconv"
	"sync"
	"time"
)

// mostMemory bounds the resident memory of a node, whatever its clients do: it is what the
// smallest machine has.
const mostMemory = 512 << 20

// memoryWatch remembers the most memory that each node has had in use.
type memoryWatch struct {
	log   *journal
	nodes []*machine
	mu    struct {
		sync.Mutex
		most map[string]uint64
	}
}

// run measures until its context ends. A node that takes too much is named once.
func (m *memoryWatch) run(ctx context.Context) {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for {
		for _, n := range m.nodes {
			m.note(n.name, n.resident())
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

func (m *memoryWatch) note(name string, bytes uint64) {
	m.mu.Lock()
	before := m.mu.most[name]
	if m.mu.most == nil {
		m.mu.most = map[string]uint64{}
	}
	m.mu.most[name] = max(before, bytes)
	m.mu.Unlock()
	if bytes > mostMemory && before <= mostMemory {
		m.log.wrong("%s has %d MiB in memory, more than %d", name, bytes>>20, mostMemory>>20)
	}
}

// line says how much it was.
func (m *memoryWatch) line() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	most, name := uint64(0), ""
	for n, bytes := range m.mu.most {
		if bytes > most {
			most, name = bytes, n
		}
	}
	return fmt.Sprintf("a node had at most %d MiB in memory (%s), of the %d that it may have", most>>20, name, mostMemory>>20)
}

// resident returns the memory of the machine's process, 0 when it has ended.
func (m *machine) resident() uint64 {
	m.mu.Lock()
	pid := m.mu.cmd.Process.Pid
	m.mu.Unlock()
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err != nil {
		return 0
	}
	f := bytes.Fields(b)
	if len(f) < 2 {
		return 0
	}
	pages, _ := strconv.ParseUint(string(f[1]), 10, 64)
	return pages * uint64(os.Getpagesize())
}
