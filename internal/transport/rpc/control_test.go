package rpc_test

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Processes that pass requests on ask the option whether they may send them twice, so nobody may
// forget it.
func TestControlMethodsSayWhetherTheyMayBeRepeated(t *testing.T) {
	methods := adminv1.File_kvasir_admin_v1_admin_proto.Services().ByName("ControlService").Methods()
	for i := range methods.Len() {
		m := methods.Get(i)
		if m.Options().(*descriptorpb.MethodOptions).IdempotencyLevel == nil {
			t.Errorf("%s has no idempotency_level", m.FullName())
		}
		name := "/kvasir.admin.v1.ControlService/" + string(m.Name())
		if got := rpc.ControlResponse(name); got == nil || got.ProtoReflect().Descriptor() != m.Output() {
			t.Errorf("the response of %s is %T", m.FullName(), got)
		}
	}
}

// A request that is sent twice can be refused once and take effect, too. Only processes cope with that: they ask again until they succeed.
func TestChangesOfOperatorsAreNotRepeated(t *testing.T) {
	ofProcesses := []string{"RegisterNode", "ReportOperation", "GrantLease", "EvictCopies", "RaiseLevel", "RegisterOrchestrator"}
	methods := adminv1.File_kvasir_admin_v1_admin_proto.Services().ByName("ControlService").Methods()
	for i := range methods.Len() {
		m := methods.Get(i)
		level := m.Options().(*descriptorpb.MethodOptions).GetIdempotencyLevel()
		if level == descriptorpb.MethodOptions_IDEMPOTENT && !slices.Contains(ofProcesses, string(m.Name())) {
			t.Errorf("%s changes something, and may be sent twice", m.Name())
		}
	}
}

func TestRepeatable(t *testing.T) {
	for _, tc := range []struct {
		method  string
		request any
		want    bool
	}{
		{adminv1.ControlService_ListChanges_FullMethodName, &adminv1.ListChangesRequest{}, true},
		{adminv1.ControlService_GrantLease_FullMethodName, &adminv1.GrantLeaseRequest{}, true},
		{adminv1.ControlService_HoldBack_FullMethodName, &adminv1.HoldBackRequest{}, false},
		{adminv1.ControlService_CreateNamespace_FullMethodName, &adminv1.CreateNamespaceRequest{}, false},
		{adminv1.ControlService_UpdateSettings_FullMethodName, &adminv1.UpdateSettingsRequest{}, false},
		{adminv1.ControlService_UpdateSettings_FullMethodName, &adminv1.UpdateSettingsRequest{DryRun: true}, true},
		{"/kvasir.admin.v1.ControlService/Unknown", nil, false},
	} {
		if got := rpc.Repeatable(tc.method, tc.request); got != tc.want {
			t.Errorf("%s %v: %v, want %v", tc.method, tc.request, got, tc.want)
		}
	}
	if got := rpc.ControlResponse(adminv1.StatusService_GetNodeStatus_FullMethodName); got != nil {
		t.Errorf("another service gets a %T", got)
	}
}
