package coordinator

import (
	"bytes"
	"cmp"
	"context"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/quorum"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// errReadOnly has the code PermissionDenied for the sake of released clients, which do not know the reason. With FailedPrecondition they
// would report an unknown outcome.
func errReadOnly(ns *topology.Namespace) error {
	refuse := func(format string, args ...any) error {
		return kverror.Errorf(codes.PermissionDenied, kverror.ReasonReadOnly, format, args...)
	}
	switch {
	case ns.Replaces != 0:
		return refuse("the namespace is read-only while it is filled to replace another one: write to that one")
	case ns.IsCopy():
		return refuse("the namespace is a read-only standby: write to cluster %s, or see kvctl standby --help", ns.Standby.Peer)
	}
	return refuse("the namespace is read-only: try again later, or allow writes with kvctl namespace set NAME --read-only=false")
}

// checkNothingNew refuses records of a link that would change a read-only namespace. To refuse all would stall a link whose other side
// has written nothing: its first copy also brings this cluster's own records back.
func (c *Coordinator) checkNothingNew(r *run, ns *topology.Namespace, entries []*replicav1.Entry) error {
	errs := make([]error, len(entries))
	r.each(len(entries), func(r *run, i int) {
		rec, damaged := record.Decode(entries[i].GetRecord())
		res, err := c.read(r, readJob{namespace: ns.Name, key: entries[i].GetKey(), quorum: quorum.Majority, repair: topology.RepairOff})
		staysAbsent := err == nil && res.winner.Kind == 0 && !rec.IsLive(c.cfg.Clock.Now())
		if errs[i] = cmp.Or(damaged, err); errs[i] == nil && !staysAbsent && rec.Version.Compare(res.winner.Version) > 0 {
			errs[i] = errReadOnly(ns)
		}
	})
	return cmp.Or(errs...)
}

// SettleNamespace compares a page of keys on all replicas, and settles those that differ. It returns the resume token of the next page, or
// nil. See DESIGN.md, "A read-only namespace".
func (c *Coordinator) SettleNamespace(ctx context.Context, ns *topology.Namespace, resumeToken []byte) ([]byte, error) {
	token, marked := bytes.CutPrefix(resumeToken, []byte{byVnodesFormat})
	group, r := splitGroup(&kvv1.ScanRequest{KeysOnly: true, ResumeToken: token, ByVnodes: marked || len(token) == 0 && ns.Cutover != topology.NoCutover})
	s, err := c.newScan(c.ownGoroutine(ctx), r, ns, quorum.All)
	if err != nil {
		return nil, err
	}
	if ns.HasHeads() { // stored rows are decided, so only heads matter
		var first []byte
		if first, s.end = ns.Partition.HeadRange(nil, nil); len(r.GetResumeToken()) == 0 {
			s.start = first
		}
	}
	s.room, s.done, s.settles, s.visit = usualPageRecords, false, true, func([]byte, record.Record) {}
	if err := c.scans.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer c.scans.Release(1)
	if !r.GetByVnodes() {
		err = s.readPage()
		return s.page.GetResumeToken(), err
	}
	complete := s.keepToGroup(group)
	if err := s.readPage(); err != nil {
		return nil, err
	} else if complete(); len(s.page.GetResumeToken()) == 0 {
		return nil, nil
	}
	return append([]byte{byVnodesFormat}, s.page.GetResumeToken()...), nil
}

// byVnodesFormat begins the token of a comparison by vnodes. That reads much less, but only during a cutover are all nodes known to have it.
const byVnodesFormat = 2

// settle makes all later reads of a key return the same record.
func (s *scan) settle(t *topology.Topology, key []byte) error {
	if s.ns.Conditional {
		_, err := s.c.settle(s.run, t, s.ns, bytes.Clone(key), record.Version{}, nil)
		return err
	}
	// Read repair would not wait for the stale replicas after a read of all.
	res, err := s.c.read(s.run, readJob{namespace: s.ns.Name, key: key, quorum: quorum.All, repair: topology.RepairOff})
	if err != nil || res.winner.Kind == 0 {
		return err
	}
	w, err := s.c.newWrite(writeJob{
		topology: res.topology, namespace: res.namespace, vnode: res.vnode, goals: res.namespace.Writes(quorum.All), run: s.run,
		entries: []*replicav1.Entry{{Key: key, Record: res.raw}}, source: replicav1.Source_SOURCE_REPAIR, readAt: res.readAt,
	})
	if err != nil {
		return err
	}
	w.send()
	return w.wait()
}

// isFull reports whether a namespace refuses writes that add data. Only coordinators ask, and before they send anything. If replicas
// refused records, then repairs, hints, moves and the resolving of locks would stop.
func (c *Coordinator) isFull(ns *topology.Namespace) bool {
	return ns.Limits.MaxBytes > 0 && ns.Limits.Full(c.cfg.Size(ns.ID)) && !mutant.On("size-limit-ignored")
}

// errNamespaceFull has the code PermissionDenied for the same reason as errReadOnly.
func errNamespaceFull(namespace string) error {
	return kverror.Errorf(codes.PermissionDenied, kverror.ReasonNamespaceFull,
		"namespace %s has reached its size limit: nothing was written; delete keys, or raise the limit with kvctl namespace set %s --max-bytes SIZE",
		namespace, parse.ShellWord(namespace)).With("namespace", namespace)
}
