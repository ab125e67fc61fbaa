package importexport

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/bulk/rows"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// refusedOffset is in lane.offsets after a row was refused.
const refusedOffset = -1

// storeMembers stores a row of a collection.
func (l *lane) storeMembers(ctx context.Context, it item) error {
	a := dump.Addition{Key: it.Key, Type: it.Type, Replace: !it.Continued, ExpiresAt: it.ExpiresAt, Never: it.Never, MaxWordBytes: l.im.maxValue}
	_, begun := l.offsets[it.hash]
	malformed := json.Unmarshal(it.Value, &a.Members)
	offset, err := l.offsetOf(ctx, it, a.Members)
	if err == nil && malformed != nil {
		err = dump.Refusal("members: " + malformed.Error())
	}
	if err == nil {
		err = a.Write(ctx, l.im.client, l.im.namespace)
	}
	delete(l.unfinished, it.hash)
	if _, is := err.(dump.Refusal); is || errors.Is(err, client.ErrInvalidArgument) {
		l.offsets[it.hash] = refusedOffset
		l.im.refuse(it.Row, err)
		return nil
	}
	if l.offsets[it.hash] = offset + len(a.Members); it.More {
		it.Value = nil
		l.unfinished[it.hash] = it.Row
	}
	if err == nil && it.Continued && begun {
		return nil
	}
	return l.im.note([]item{it}, []client.Result{{Err: err}})
}

// offsetOf returns how many members stand before those of a row, or a dump.Refusal if the row does not fit there. A file may have been split,
// so a row can also continue what an earlier import has stored.
func (l *lane) offsetOf(ctx context.Context, it item, members []dump.Member) (int, error) {
	const remedy = ": import all rows of the key in their order, beginning with the first"
	have, begun := l.offsets[it.hash]
	switch {
	case !it.Continued:
		return 0, nil
	case have == refusedOffset:
		return 0, dump.Refusal("it continues a row that was refused")
	case !begun && it.Offset == 0:
		return 0, dump.Refusal("it continues a row that is missing" + remedy)
	case !begun:
		key, err := dump.Open(ctx, l.im.client, l.im.namespace, it.Key, 0)
		if err == nil {
			have, err = storedBefore(key, members)
		}
		if err != nil {
			return 0, err
		}
		expires := func(m dump.Member) bool { return m.FieldExpiry() != 0 }
		if it.Type == "hash" && (key.FieldsMayExpire || slices.ContainsFunc(members, expires)) { // some that were stored may have expired
			have = max(have, it.Offset)
		}
	}
	if it.Offset != 0 && it.Offset != have {
		return 0, dump.Refusal(fmt.Sprintf("the row continues after member %d, but the key has %d"+remedy, it.Offset, have))
	}
	return have, nil
}

// storedBefore returns how many members a key has before the next ones. The groups of a stream follow its entries and its history, but
// only the entries count for its length.
func storedBefore(key dump.Key, next []dump.Member) (n int, _ error) {
	if key.Type != "stream" || len(next) == 0 || len(next[0]) == 0 || !slices.Contains([]string{"group", "consumer", "pending", "released", "idmp"}, next[0][0]) {
		return key.Len()
	}
	for members, err := range key.Pieces(false) {
		if err != nil {
			return 0, err
		}
		n += len(members)
	}
	return n, nil
}

// unfinished describes the collections whose last rows were not in the input.
// REQUIRES: run has returned.
func (im *importer) unfinished() (omissions []string) {
	for _, l := range im.lanes {
		for hash, row := range l.unfinished {
			if !hasExpired(row) {
				omissions = append(omissions, fmt.Sprintf("key %.100q has only its first %d members: import the rows that continue line %d",
					row.Key, l.offsets[hash], row.Line))
			}
		}
	}
	return omissions
}

func hasExpired(row rows.Row) bool {
	return !row.ExpiresAt.IsZero() && !row.ExpiresAt.After(time.Now())
}
