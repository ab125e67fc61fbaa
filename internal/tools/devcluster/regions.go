package devcluster

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/atomicfile"
	"github.com/kvasirdb/kvasir/internal/transport/wan"
)

// NodesPerRegion is how many nodes a region has by default, and how many replicas and zones at most.
const NodesPerRegion = 3

// maxDelay leaves room within the timeout of health checks.
const maxDelay = 300 * time.Millisecond

// RegionNames returns the regions, or nothing.
func (s Settings) RegionNames() []string {
	return strings.FieldsFunc(s.Regions, func(r rune) bool { return r == ',' || r == ' ' })
}

// layout returns the setting regions.
func (s Settings) layout() string {
	names := s.RegionNames()
	return strings.Join(topology.Convert(names, func(name string) string { return fmt.Sprintf("%s=%d", name, min(NodesPerRegion, s.Nodes/len(names))) }), ",")
}

func (s Settings) validateRegions() error {
	_, err := quorum.ParseLayout(s.layout())
	switch names := s.RegionNames(); {
	case s.Regions != "" && s.Link:
		return errors.New("--regions makes one cluster, and --link two: choose one of them")
	case s.Nodes < len(names):
		return fmt.Errorf("--nodes %d: want at least one for each region", s.Nodes)
	case err != nil || s.Regions != "" && len(names) < 2:
		return fmt.Errorf("--regions %s: want 2 to %d different names in lower case, such as eu,us,ap", s.Regions, quorum.MaxRegions)
	case s.Delay != 0 && !s.hasNetwork():
		return errors.New("--delay needs --regions or --link")
	case s.Delay < 0 || s.Delay > maxDelay:
		return fmt.Errorf("--delay %s: want at most %s", s.Delay, maxDelay)
	}
	return nil
}

func (s Settings) hasNetwork() bool { return s.Regions != "" || s.Link }

// regionOf returns the region of a process. The name of a zone begins with it, and orchestrators take the regions in turn.
func (s Settings) regionOf(m member) string {
	switch names := s.RegionNames(); {
	case len(names) == 0:
		return ""
	case m.Role == RoleOrchestrator:
		return names[((s.Port-m.Port)/portStride-1)%len(names)]
	}
	region, _, _ := strings.Cut(m.Zone, ".")
	return region
}

func networkPath(dir string) string { return filepath.Join(dir, "network.json") }

// networkEnviron returns what tells a process of the emulated network.
func (s Settings) networkEnviron(dir string, m member) []string {
	if !s.hasNetwork() {
		return nil
	}
	return []string{wan.EnvFile + "=" + networkPath(dir), wan.EnvRegion + "=" + s.regionOf(m)}
}

func (st *state) writeNetwork(dir string) error {
	if !st.Settings.hasNetwork() {
		return nil
	}
	network := wan.Network{RoundTrip: st.Settings.Delay, Regions: map[string]string{}, Cut: st.Cut}
	for _, p := range st.Processes {
		network.Regions[p.clientAddr()] = st.Settings.regionOf(p.member)
	}
	b, err := json.Marshal(network)
	return cmp.Or(err, atomicfile.Write(networkPath(dir), b, 0o644))
}

// Cut cuts some regions off, or the link, and connects all others again.
func (c *Cluster) Cut(ctx context.Context, regions ...string) error {
	st, _, unlock, err := c.locked(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	possible := st.Settings.RegionNames()
	switch {
	case st.Settings.Link:
		possible = []string{wan.Outside}
	case len(possible) == 0:
		return errors.New("this cluster is in one place: start another one with kvctl dev --regions or kvctl dev --link")
	}
	for _, r := range regions {
		if !slices.Contains(possible, r) {
			return fmt.Errorf("%q cannot be cut off: want %s", r, strings.Join(possible, " or "))
		}
	}
	st.Cut = regions
	return errors.Join(st.save(c.dir), st.writeNetwork(c.dir))
}
