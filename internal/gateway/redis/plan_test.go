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
	const now, first = topology.Supported, topology.LevelFirst
	for _, c := range []struct {
		commands string // several are an EXEC
		ns       *topology.Namespace
		level    topology.Level
		want     []path
	}{
		{"get k", nil, now, []path{direct}},
		{"mset a 1 b 2", ordinary, now, []path{direct}},
		{"incr k", whole, now, []path{direct}},
		{"del k k", byKey, now, []path{direct}},
		{"publish c m", whole, now, []path{direct}},
		{"getset k v", byKey, now, []path{direct}},
		{"set k v get", byTag, now, []path{round, transaction}},
		{"mget a b", byKey, now, []path{transaction}},
		{"mget a b", byKey, first, []path{transaction}},
		{"del a b", whole, now, []path{round, transaction}},
		{"del" + many, byKey, now, []path{transaction}},
		{"del" + many, whole, now, []path{round, transaction}},
		{"msetnx a 1 b 2", byKey, now, []path{transaction}},
		{"llen k", byTag, now, []path{round, transaction}},
		{"lmove a b left left", byTag, now, []path{transaction}},
		{"setbit k 1 1", byKey, now, []path{round, transaction}},
		{"setbit k 1 1", byKey, first, []path{transaction}},
		{"eval s 0", whole, now, []path{round, transaction}},
		{"eval s 0", byTag, now, []path{transaction}},
		{"get a;get b", whole, now, []path{transaction, round}},
		{"get a;get b", byTag, now, []path{transaction}},
		{"mget a b", whole, now, []path{transaction, round}},
		{"incr a;publish c m", whole, now, []path{round, transaction}},
		{"llen a;publish c m", whole, now, []path{transaction}},
		{"incr a;client id", whole, now, []path{transaction}},
	} {
		p := &engine.Program{Multi: strings.Contains(c.commands, ";")}
		for command := range strings.SplitSeq(c.commands, ";") {
			p.Commands = append(p.Commands, bytes.Fields([]byte(command)))
		}
		if got := plan(p, p.Footprint(), c.ns, c.level); !slices.Equal(got, c.want) {
			t.Errorf("%.30s in %v at level %d has the plan %v, want %v", c.commands, c.ns, c.level, got, c.want)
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
