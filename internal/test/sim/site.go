package sim

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Dial opens the connections of a client.
type Dial = func(ctx context.Context, address string) (net.Conn, error)

// Kvctl runs kvctl with some contexts, which are endpoints by their names. It returns all output, and the exit code.
type Kvctl func(dial Dial, contexts map[string][]string, args []string) (output string, code int)

// site is one of the clusters of a run. The first one is its home, which has most clients and faults. The others have standbys and links.
type site struct {
	*World
	r       *run
	name    string
	dial    Dial
	client  *client.Client
	control adminv1.ControlServiceClient
	// recoveredAt is when its orchestrators were last recovered, in nanoseconds since 1970.
	recoveredAt atomic.Int64
	latest      atomic.Pointer[topology.Topology]
	// broken is set while a fault or a recovery has the processes of a site other than home.
	broken atomic.Bool
}

// startSites adds the sites that the features of a run need.
func (r *run) startSites(ctx context.Context) {
	names := []string{"home"}
	if r.cfg.Has(Standbys) || r.cfg.Has(Links) {
		names = append(names, "away")
	}
	if r.cfg.Has(Links) && r.w.stream("third site").IntN(3) == 0 {
		names = append(names, "third")
	}
	for i, name := range names {
		w := r.w
		if i > 0 {
			w = New(r.t, Config{
				Seed: r.cfg.Seed, Nodes: 3, Orchestrators: 1, Vnodes: 4 << i, Beside: r.sites[i-1].World, Redis: true, DiskBytes: runDiskBytes,
				Node: r.cfg.configure, Logger: newErrorLog(r.history).With("site", name),
			})
			time.Sleep(2 * time.Second) // until links and gossip work
		}
		s := &site{World: w, r: r, name: name, dial: w.Dialer(Operator), client: w.Client(client.WithTimeout(opTimeout)), control: w.Control("orch1")}
		for _, orchestrator := range s.orchestratorNames() {
			conn := w.Conn(orchestrator)
			r.watching.Go(func() { followTopology(ctx, topologyv1.NewTopologyServiceClient(conn), s.see) })
		}
		for s.topology() == nil {
			time.Sleep(100 * time.Millisecond)
		}
		r.sites = append(r.sites, s)
	}
}

// followTopology passes on every topology that an orchestrator sends, until ctx ends.
func followTopology(ctx context.Context, orchestrator topologyv1.TopologyServiceClient, see func(*topology.Topology)) {
	for ctx.Err() == nil {
		stream, err := orchestrator.WatchTopology(ctx, &topologyv1.WatchTopologyRequest{})
		t := &topology.Topology{}
		for err == nil {
			var m *topologyv1.WatchTopologyResponse
			if m, err = stream.Recv(); err != nil {
				break
			}
			known := t.Epoch
			if t, err = topology.Updated(t, m); err == nil && t.Epoch != known {
				see(t)
			}
		}
		select {
		case <-ctx.Done():
		case <-time.After(300 * time.Millisecond):
		}
	}
}

func (s *site) see(t *topology.Topology) {
	for {
		known := s.latest.Load()
		if known != nil && known.Epoch >= t.Epoch {
			return
		}
		if s.latest.CompareAndSwap(known, t) {
			return
		}
	}
}

// topology returns the newest topology that an orchestrator of the site has sent.
func (s *site) topology() *topology.Topology { return s.latest.Load() }

func (s *site) orchestratorNames() []string { return numbered("orch", s.cfg.Orchestrators) }

func (r *run) home() *site { return r.sites[0] }

// kvctl runs a command for the site. It returns the output, and whether the command has succeeded.
func (s *site) kvctl(format string, args ...any) (output string, ok bool) {
	line := fmt.Sprintf(format, args...)
	s.r.history.Note("%s: kvctl %s ...", s.name, line)
	output, code := s.run(strings.Fields(line))
	s.r.history.Note("%s: kvctl %s: exit code %d: %s", s.name, line, code, strings.Join(strings.Fields(output), " "))
	return output, code == 0
}

// run is kvctl without a note in the history.
func (s *site) run(args []string) (output string, code int) {
	contexts := map[string][]string{}
	for _, each := range s.r.sites {
		contexts[each.name] = each.Endpoints()
	}
	return s.r.cfg.Kvctl(s.dial, contexts, slices.Concat([]string{"--context", s.name}, args))
}

// insist repeats a command until it succeeds. It reports whether that has happened in time.
func (s *site) insist(format string, args ...any) bool {
	return s.r.await(func() string { return s.problemOf(format, args...) })
}

// problemOf runs a command. If that fails, it pauses, and describes the failure.
func (s *site) problemOf(format string, args ...any) string {
	output, ok := s.kvctl(format, args...)
	if ok {
		return ""
	}
	time.Sleep(2 * time.Second)
	return fmt.Sprintf("kvctl %s fails in %s: %s", fmt.Sprintf(format, args...), s.name, output)
}

// operationsEndWithin is how long an operation may take under load, once the faults have ended.
const operationsEndWithin = 4 * time.Minute

// await waits until there is no problem any longer, and reports whether that has happened in time. It gives up once an invariant is broken.
func (r *run) await(problem func() string) bool {
	for began := time.Now(); !isClosed(r.history.violated); time.Sleep(250 * time.Millisecond) {
		what := problem()
		if what == "" {
			return true
		}
		if min(time.Since(began), r.faults.endedFor()) > operationsEndWithin {
			r.history.violate(invariant.OperationsEnd, "%s after the last fault, %s", operationsEndWithin, what)
		}
	}
	return false
}

// describeSites notes in the history what an operator would look at if something does not end.
func (r *run) describeSites() {
	for _, s := range r.sites {
		s.kvctl("cluster status")
		s.kvctl("standby ls")
		s.kvctl("link ls")
		listed, _ := within(ringQuestion, s.control.ListOperations, &adminv1.ListOperationsRequest{})
		for _, o := range listed.GetOperations() {
			if o.GetOperation().GetEndedMs() == 0 {
				s.kvctl("operation show %d", o.GetOperation().GetId())
			}
		}
	}
}

// between calls f for each direction between the processes of two sites.
func between(a, b *site, f func(from, to string)) {
	for _, x := range a.processes {
		for _, y := range b.processes {
			f(x.host, y.host)
			f(y.host, x.host)
		}
	}
}

// closeSites closes the clients of all sites, and stops the sites other than home.
func (r *run) closeSites() {
	for _, t := range r.tenants.list() {
		if t.mirror != nil {
			t.mirror.Close()
		}
	}
	for _, s := range r.sites {
		s.client.Close()
	}
	for _, s := range r.sites[1:] {
		s.StopAll()
	}
}
