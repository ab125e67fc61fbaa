package access

import (
	"strings"
	"testing"

	_ "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// Every method of every service has an entry, so that nobody forgets who may call a new one.
func TestEveryMethodIsInTheTable(t *testing.T) {
	found := map[string]bool{}
	protoregistry.GlobalFiles.RangeFiles(func(f protoreflect.FileDescriptor) bool {
		if name := string(f.Package()); !strings.HasPrefix(name, "kvasir.") && name != "grpc.health.v1" {
			return true
		}
		for i := range f.Services().Len() {
			service := f.Services().Get(i)
			for j := range service.Methods().Len() {
				method := "/" + string(service.FullName()) + "/" + string(service.Methods().Get(j).Name())
				found[method] = true
				if _, ok := needs[method]; !ok {
					t.Errorf("%s is not in needs: say there who may call it", method)
				}
			}
		}
		return true
	})
	if len(found) < 40 {
		t.Errorf("only %d methods were found", len(found))
	}
	for method := range needs {
		if !found[method] {
			t.Errorf("needs has %s, which does not exist", method)
		}
	}
}

// Every operation inside a session needs a right, except for two.
func TestEveryOperationIsChecked(t *testing.T) {
	fields := (&kvv1.SessionCall{}).ProtoReflect().Descriptor().Oneofs().ByName("request").Fields()
	for i := range fields.Len() {
		call := &kvv1.SessionCall{}
		call.ProtoReflect().Mutable(fields.Get(i))
		method, request, want := operation(call)
		switch name := string(fields.Get(i).Name()); name {
		case "ping", "trace":
			if request != nil {
				t.Errorf("%s needs %s", name, want)
			}
		default:
			if n := needs["/kvasir.kv.v1.KVService/"+method]; request == nil || want == 0 || n.right|furtherRights(request) != want {
				t.Errorf("%s needs %s in a session, and %s as the method %q", name, want, n.right, method)
			}
		}
	}
}

func TestTransactionsThatWriteNeedBothRights(t *testing.T) {
	commit := &kvv1.CommitRequest{Operations: []*kvv1.BatchOperation{{Check: true}}}
	call := &kvv1.SessionCall{Request: &kvv1.SessionCall_Commit{Commit: commit}}
	if _, _, got := operation(call); got != topology.Read {
		t.Errorf("a check needs %s", got)
	}
	for _, commit.Operations = range [][]*kvv1.BatchOperation{{{Check: true}, {Delete: true}}, nil} {
		if _, _, got := operation(call); got != topology.Read|topology.Write {
			t.Errorf("the operations %v need %s", commit.Operations, got)
		}
	}
}

func TestCommandsOfRedisThatWriteNeedBothRights(t *testing.T) {
	if _, _, got := operation(&kvv1.SessionCall{Request: &kvv1.SessionCall_Redis{Redis: &kvv1.RedisRequest{Writes: true}}}); got != topology.Read|topology.Write {
		t.Errorf("they need %s", got)
	}
}
