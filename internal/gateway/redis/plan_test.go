package redis

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

func TestPlan(t *testing.T) {
	namespace := func(rule string) *topology.Namespace {
		r, _ := partition.Parse(rule)
		return &topology.Namespace{Conditional: true, Partition: r}
	}
	ordinary, byKey, byTag, whole := &topology.Namespace{}, namespace("key"), namespace("tag"), namespace("none")
	many := ""
	for i := range 101 {
		many += fmt.Sprint(" k", i)
	}
	for _, c := range []struct {
		commands string // several are an EXEC
		ns       *topology.Namespace
		want     []path
	}{
		{"get k", nil, []path{direct}},
		{"mset a 1 b 2", ordinary, []path{direct}},
		{"incr k", whole, []path{direct}},
		{"del k k", byKey, []path{round, transaction}},
		{"mget k k", byKey, []path{transaction}},
		{"publish c m", whole, []path{direct}},
		{"getset k v", byKey, []path{direct}},
		{"set k v get", byTag, []path{round, transaction}},
		{"mget a b", byKey, []path{transaction}},
		{"del a b", whole, []path{round, transaction}},
		{"del" + many, byKey, []path{transaction}},
		{"del" + many, whole, []path{round, transaction}},
		{"msetnx a 1 b 2", byKey, []path{transaction}},
		{"llen k", byTag, []path{round, transaction}},
		{"lmove a b left left", byTag, []path{transaction}},
		{"setbit k 1 1", byKey, []path{round, transaction}},
		{"eval s 0", whole, []path{round, transaction}},
		{"eval s 0", byTag, []path{transaction}},
		{"get a;get b", whole, []path{transaction, round}},
		{"get a;get b", byTag, []path{transaction}},
		{"mget a b", whole, []path{transaction, round}},
		{"incr a;publish c m", whole, []path{round, transaction}},
		{"llen a;publish c m", whole, []path{transaction}},
		{"incr a;client id", whole, []path{transaction}},
	} {
		p := &engine.Program{Multi: strings.Contains(c.commands, ";")}
		for command := range strings.SplitSeq(c.commands, ";") {
			p.Commands = append(p.Commands, bytes.Fields([]byte(command)))
		}
		if got := plan(p, p.Footprint(), c.ns); !slices.Equal(got, c.want) {
			t.Errorf("%.30s in %v has the plan %v, want %v", c.commands, c.ns, got, c.want)
		}
	}
}

func TestEachCommandOfConnectionsHasAFunction(t *testing.T) {
	functions := sessionCommands()
	for _, cmd := range engine.Commands() {
		if cmd.Has(engine.Connection) != (functions[cmd.Name] != nil) {
			t.Errorf("the table and the functions disagree on %s", cmd.Name)
		}
	}
}
