package engine_test

import (
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/rdb"
)

func TestNoLibraryIsStoredDuringAnUpgrade(t *testing.T) {
	const code = "#!lua name=lib\nredis.register_function('f', function() end)"
	command := [][]byte{[]byte("function"), []byte("restore"), rdb.DumpFunctions([]string{code}), []byte("flush")}
	env := &engine.Env{Version: topology.MinVersion, MaxValueBytes: 1 << 20, Limits: engine.Limits{Bytes: engine.SmallBytes}}
	r, err := engine.Execute(t.Context(), &engine.Program{Commands: [][][]byte{command}}, countedRows{}, env)
	if err != nil || !strings.Contains(string(r.Reply), "finish the upgrade") || r.Written != nil {
		t.Errorf("%q, %v; written: %q", r.Reply, err, r.Written)
	}
}
