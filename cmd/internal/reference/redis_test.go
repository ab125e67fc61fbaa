package reference

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"text/template"

	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// redisFunctions has a function for commands that exist, and one for those that do not. Each takes several names, and writes a row for each.
func redisFunctions(t *testing.T) template.FuncMap {
	undescribed := map[string]*engine.Command{}
	for _, cmd := range engine.Commands() {
		undescribed[strings.ToUpper(cmd.Name)] = cmd
	}
	t.Cleanup(func() {
		for _, name := range slices.Sorted(maps.Keys(undescribed)) {
			t.Errorf("the command %s needs a row in a section of templates/redis-commands.md.d", name)
		}
	})
	return template.FuncMap{
		"commands": func(names, cost, differences string) string {
			return lines(mapped(strings.Fields(names), func(name string) string {
				cmd := undescribed[name]
				if cmd == nil {
					t.Fatalf("the command %s is described twice, or does not exist", name)
				}
				delete(undescribed, name)
				return row(code(name), kindsFor(cmd), cost, differences)
			}))
		},
		"missing": func(names, why string) string {
			return row(strings.Join(mapped(strings.Fields(names), func(name string) string {
				if engine.Find([][]byte{[]byte(name)}) != nil {
					t.Errorf("the command %s exists", name)
				}
				return code(name)
			}), ", "), why)
		},
	}
}

// kindsFor returns the kinds of namespace in which the gateway serves a command.
func kindsFor(cmd *engine.Command) string {
	// The connection accepts these anywhere, but a plain namespace refuses every transaction that uses keys.
	ofTransactions := slices.Contains([]string{"multi", "exec", "discard", "watch", "unwatch"}, cmd.Name)
	switch {
	case cmd.Has(engine.Collections):
		return "redis"
	case !cmd.Has(engine.Plain) || ofTransactions:
		return "redis, conditional"
	}
	return "all"
}
