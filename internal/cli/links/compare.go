package links

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"slices"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// confusable reports whether an earlier version may have connected a link to its own cluster. The progress of such a link proves nothing.
// A cluster that checks access refuses the token of the other one.
func confusable(a, b *topology.Topology) bool {
	return (a.Settings.Access != topology.AccessOn || b.Settings.Access != topology.AccessOn) &&
		a.SharedAddress(topology.Convert(b.Nodes, func(n topology.Node) string { return n.Address })) != ""
}

// maxSuspects is how many differences are collected before they are checked again.
const maxSuspects = 10_000

// compare fails if a cluster lacks records that another one sends to it. Both may be written meanwhile, so a difference counts only if it
// is still there after drain.
func compare(ctx context.Context, from, to *side, l topology.Link, drain func() error) error {
	source, err := from.OpenClient(ctx, from.Timeout)
	if err != nil {
		return from.named(err)
	}
	defer source.Close()
	target, err := to.OpenClient(ctx, to.Timeout)
	if err != nil {
		return to.named(err)
	}
	defer target.Close()
	keys, in := client.Range{Prefix: []byte(l.Prefix), KeysOnly: true}, client.Namespace(l.Namespace)
	var suspects []client.Record
	confirm := func() (err error) {
		// The first drain brings a suspect to the target. The second one brings back a deletion that has removed it there.
		for _, c := range []*client.Client{target, source} {
			if len(suspects) > 0 && err == nil {
				err = drain()
			}
			suspects = slices.DeleteFunc(suspects, func(r client.Record) bool {
				if err != nil {
					return true
				}
				var now client.Value
				if now, err = c.Get(ctx, r.Key, in); errors.Is(err, client.ErrNotFound) {
					err = nil
					return c == source
				}
				return c == target && now.Receipt.Version.Compare(r.Version) >= 0 || c == source && now.Receipt.Version != r.Version
			})
		}
		if err != nil || len(suspects) == 0 {
			return err
		}
		return kverror.Errorf(codes.FailedPrecondition, "LINK_INCOMPLETE", "%s lacks at least %s of namespace %s that %s has, such as %s. "+
			"The clusters advertise the same addresses, which earlier versions confuse: upgrade both, and run kvctl link reset %s -n %[3]s",
			to.name, display.Plural(len(suspects), "record"), l.Namespace, from.name, display.Quoted(suspects[0].Key), l.Name)
	}
	next, stop := iter.Pull2(target.Scan(ctx, keys, in))
	defer stop()
	have, failure, more := next()
	for want, err := range source.Scan(ctx, keys, in) {
		for more && failure == nil && bytes.Compare(have.Key, want.Key) < 0 {
			have, failure, more = next()
		}
		if err != nil || failure != nil {
			return errors.Join(from.named(err), to.named(failure))
		}
		if !bytes.Equal(have.Key, want.Key) || have.Version.Compare(want.Version) < 0 {
			suspects = append(suspects, want)
		}
		if len(suspects) == maxSuspects {
			if err := confirm(); err != nil {
				return err
			}
		}
	}
	return confirm()
}
