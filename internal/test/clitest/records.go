package clitest

import (
	"strings"

	"github.com/kvasirdb/kvasir/internal/cli/bench"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// Benched returns the namespaces that benches created and that are still there, how many benches
// have stored something, and how many records there are in the namespace default.
func (f *Fake) Benched() (left []*topologyv1.Namespace, stored, inDefault int) {
	f.Mu.Lock()
	defer f.Mu.Unlock()
	for _, ns := range f.Mu.Topology.GetNamespaces() {
		if strings.HasPrefix(ns.GetName(), bench.BenchPrefix) {
			left = append(left, ns)
		}
	}
	for name := range f.Mu.Records {
		if strings.HasPrefix(name, bench.BenchPrefix) {
			stored++
		}
	}
	return left, stored, len(f.Mu.Records["default"])
}

// Values returns the records of a namespace.
func (f *Fake) Values(namespace string) map[string]string {
	f.Mu.Lock()
	defer f.Mu.Unlock()
	out := map[string]string{}
	for k, rec := range f.Mu.Records[namespace] {
		out[k] = string(rec.GetValue())
	}
	return out
}

func (f *Fake) Clear() {
	f.Mu.Lock()
	defer f.Mu.Unlock()
	clear(f.Mu.Records)
}
