package rpc

import (
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"

	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// methodOf returns the method with a gRPC name, "/package.Service/Method", or nil.
func methodOf(name string) protoreflect.MethodDescriptor {
	full := strings.ReplaceAll(strings.TrimPrefix(name, "/"), "/", ".")
	found, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(full))
	method, _ := found.(protoreflect.MethodDescriptor)
	return method
}

// Repeatable reports whether a request may be sent again when its outcome is unknown. The idempotency_level
// of its method says so, and every dry run is repeatable.
func Repeatable(method string, request any) bool {
	if r, ok := request.(interface{ GetDryRun() bool }); ok && r.GetDryRun() {
		return true
	}
	m := methodOf(method)
	return m != nil && m.Options().(*descriptorpb.MethodOptions).GetIdempotencyLevel() != descriptorpb.MethodOptions_IDEMPOTENCY_UNKNOWN
}

// ControlResponse returns an empty response of a method of ControlService, for a process that
// forwards the request, or nil if the method is of another service.
func ControlResponse(method string) proto.Message {
	if !strings.HasPrefix(method, "/"+adminv1.ControlService_ServiceDesc.ServiceName+"/") {
		return nil
	}
	t, err := protoregistry.GlobalTypes.FindMessageByName(methodOf(method).Output().FullName())
	if err != nil {
		panic(err) // the generated package of the service registers its messages
	}
	return t.New().Interface()
}
