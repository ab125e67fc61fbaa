package clusterlink

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// stateStore keeps the state of each linked namespace in one record, which changes by compare-and-swap.
type stateStore struct {
	topology func() *topology.Topology
	client   atomic.Pointer[client.Client]
}

var (
	errNotConnected = kverror.Errorf(codes.Unavailable, kverror.ReasonNotReady, "the node has not begun its work for links yet")
	errOtherTerm    = kverror.Errorf(codes.Aborted, kverror.ReasonStaleEpoch, "the links of the namespace have just changed")
)

// connect reports whether the store can be used. One goroutine calls it.
func (s *stateStore) connect(ctx context.Context, open func(context.Context, ...client.Option) (*client.Client, error)) bool {
	if s.client.Load() == nil {
		c, _ := open(ctx, client.WithNamespace(topology.LinksNamespace)) // it fails only while this node does not serve
		s.client.Store(c)
	}
	return s.client.Load() != nil
}

func (s *stateStore) close() {
	if c := s.client.Load(); c != nil {
		c.Close()
	}
}

// keyOf names the cluster, because a backup may bring the record into another one.
func keyOf(t *topology.Topology, namespace uint32) []byte {
	return fmt.Appendf(nil, "%s/%d", t.ClusterID, namespace)
}

// decode returns a stored state as it is under the present topology.
func (s *stateStore) decode(namespace uint32, stored []byte) (state, error) {
	st := state{LinkState: &replicav1.LinkState{}, t: s.topology(), namespace: namespace}
	if err := proto.Unmarshal(stored, st.LinkState); err != nil {
		return st, fmt.Errorf("key %s of namespace %s is damaged: delete it, and reset the links: %w", keyOf(st.t, namespace), topology.LinksNamespace, err)
	}
	return st, st.follow()
}

func (s *stateStore) read(ctx context.Context, namespace uint32) (state, error) {
	c := s.client.Load()
	if c == nil {
		return state{}, errNotConnected
	}
	v, err := c.Get(ctx, keyOf(s.topology(), namespace))
	if err != nil && !errors.Is(err, client.ErrNotFound) {
		return state{}, err
	}
	return s.decode(namespace, v.Value)
}

// update changes a state unless a term has ended, and returns the result. change may be called several times.
// REQUIRES: connect has succeeded.
func (s *stateStore) update(ctx context.Context, namespace uint32, term uint64, change func(state) error) (st state, err error) {
	_, err = s.client.Load().Update(ctx, keyOf(s.topology(), namespace), func(stored []byte) (_ []byte, err error) {
		if st, err = s.decode(namespace, stored); err != nil {
			return nil, err
		}
		if st.Term != term {
			return nil, errOtherTerm
		}
		if err := change(st); err != nil {
			return nil, err
		}
		st.Sequence++
		return proto.Marshal(st.LinkState)
	})
	return st, err
}
