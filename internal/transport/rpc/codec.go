package rpc

import (
	"fmt"

	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/internal/sys/memlimit"
)

// codec encodes the messages of the request path without reflection, and all others as usual. It is set on
// each connection and server. It must not be registered with gRPC, since that would change the codec of
// every other gRPC client in the same program.
type codec struct{}

var _ encoding.CodecV2 = codec{}

// fast has the methods that are generated for the messages of the request path.
type fast interface {
	SizeVT() int
	MarshalToSizedBufferVT([]byte) (int, error)
	UnmarshalVTUnsafe([]byte) error
}

func (codec) Name() string { return "proto" }

func (codec) Marshal(v any) (mem.BufferSlice, error) {
	if r, ok := v.(*owedReply); ok {
		return r.encode()
	}
	b, err := encode(v)
	if err != nil {
		return nil, err
	}
	return mem.BufferSlice{mem.NewBuffer(b, messageBuffers)}, nil
}

// encode encodes a message into a buffer of messageBuffers.
func encode(v any) (*[]byte, error) {
	switch m := v.(type) {
	case fast:
		buf := messageBuffers.Get(m.SizeVT())
		if _, err := m.MarshalToSizedBufferVT(*buf); err != nil {
			messageBuffers.Put(buf)
			return nil, err
		}
		return buf, nil
	case proto.Message:
		buf := messageBuffers.Get(proto.Size(m))
		out, err := (proto.MarshalOptions{UseCachedSize: true}).MarshalAppend((*buf)[:0], m)
		if err != nil {
			messageBuffers.Put(buf)
			return nil, err
		}
		*buf = out
		return buf, nil
	}
	return nil, fmt.Errorf("rpc: cannot encode %T", v)
}

func (codec) Unmarshal(data mem.BufferSlice, v any) error {
	memlimit.Await(data.Len())
	switch m := v.(type) {
	case fast:
		// The byte fields of the message refer to these bytes, so the message must own them.
		return m.UnmarshalVTUnsafe(data.Materialize())
	case proto.Message:
		buf := data.MaterializeToBuffer(mem.DefaultBufferPool())
		defer buf.Free()
		return proto.Unmarshal(buf.ReadOnlyData(), m)
	}
	return fmt.Errorf("rpc: cannot decode into %T", v)
}
