package scriptshare_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/gateway/redis/scriptshare"
	"github.com/kvasirdb/kvasir/internal/redis/script"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// node is a service as other nodes reach it. Without a service, it is down.
type node struct {
	grpc.ClientConnInterface
	service *scriptshare.Service
	hangs   bool
}

func (n *node) Invoke(ctx context.Context, _ string, request, response any, _ ...grpc.CallOption) (err error) {
	if n.hangs {
		<-ctx.Done()
		return ctx.Err()
	}
	if n.service == nil {
		return status.Error(codes.Unavailable, "connection refused")
	}
	var got proto.Message
	switch r := request.(type) {
	case *adminv1.KeepScriptRequest:
		got, err = n.service.KeepScript(ctx, r)
	case *adminv1.FindScriptsRequest:
		got, err = n.service.FindScripts(ctx, r)
	case *adminv1.FlushScriptsRequest:
		got, err = n.service.FlushScripts(ctx, r)
	}
	proto.Merge(response.(proto.Message), got)
	return err
}

func newService(peers ...*node) *scriptshare.Service {
	conns := map[uint64]grpc.ClientConnInterface{}
	for i, n := range peers {
		conns[uint64(i)] = n
	}
	return scriptshare.New(scriptshare.Config{Peers: maps.All(conns)})
}

// has reports whether a service has a script itself.
func has(t *testing.T, e *scriptshare.Service, s *script.Script) bool {
	found, err := e.FindScripts(t.Context(), &adminv1.FindScriptsRequest{Hashes: []string{s.Hash}})
	return err == nil && len(found.GetScripts()) == 1
}

func load(t *testing.T, e *scriptshare.Service, text string) *script.Script {
	t.Helper()
	s, err := e.Load(t.Context(), []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestANodeThatHasMissedAScriptFindsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second, third, older := &node{}, &node{}, &node{hangs: true}, &node{}
		first.service, second.service, third.service = newService(second, third, older), newService(), newService(first, second, older, &node{hangs: true})
		s := load(t, first.service, "return 1")
		if !has(t, second.service, s) || has(t, third.service, s) {
			t.Fatal("the script is not at the nodes that answer")
		}
		first.service = nil
		hash, other := []byte(strings.ToUpper(s.Hash)), []byte(strings.Repeat("0", script.HashLen))
		if got := third.service.Exist(t.Context(), [][]byte{other, hash, []byte("\xff"), hash}); !slices.Equal(got, []bool{false, true, false, true}) {
			t.Errorf("they exist: %v", got)
		}
		began := time.Now()
		if found, err := third.service.Find(t.Context(), hash); found == nil || !has(t, third.service, s) || time.Since(began) > 0 {
			t.Errorf("it is not found without waiting for the node that hangs: %v", err)
		}
		if found, err := third.service.Find(t.Context(), other); found != nil || err != nil {
			t.Errorf("another one is found: %v, %v", found, err)
		}
		if third.service.Flush(t.Context()); has(t, second.service, s) || has(t, third.service, s) {
			t.Error("it is there after a flush")
		}
	})
}

func TestLoadedScriptsOutlastARestartOfEachNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := []*node{{}, {}, {}}
		start := func(i int) {
			nodes[i].service = newService(nodes[(i+1)%3], nodes[(i+2)%3], &node{}, &node{hangs: true})
			nodes[i].service.CopyFromPeers(t.Context())
		}
		for i := range nodes {
			start(i)
		}
		s := load(t, nodes[0].service, "return 1")
		for i, n := range nodes {
			if start(i); !has(t, n.service, s) {
				t.Errorf("node %d lacks the script after its restart", i)
			}
		}
	})
}

func TestScriptsFromEvalAreDroppedFirst(t *testing.T) {
	t.Parallel()
	e := newService()
	loaded := load(t, e, "return 1")
	for _, add := range []func([]byte) (*script.Script, error){e.Compile, func(text []byte) (*script.Script, error) { return e.Load(t.Context(), text) }} {
		if !has(t, e, loaded) {
			t.Error("scripts from EVAL have pushed out one from SCRIPT LOAD")
		}
		var all []*script.Script
		for i := range 100 {
			s, err := add(fmt.Appendf(nil, "return %100000d", i))
			if err != nil || !has(t, e, s) {
				t.Fatalf("script %d: %v", i, err)
			}
			all = append(all, s)
		}
		if kept := len(slices.DeleteFunc(all, func(s *script.Script) bool { return !has(t, e, s) })); kept < 30 || kept > 50 {
			t.Errorf("%d scripts of 100 kB are kept", kept)
		}
	}
}
