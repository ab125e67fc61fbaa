package importexport

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// otherKeys warns of the keys of the namespace that the import has not stored, or with --replace deletes them. After a rehearsal, these are
// the keys that Redis has lost since: a queue that was worked off would otherwise have its jobs again.
// REQUIRES: run has returned.
func (im *importer) otherKeys(ctx context.Context, term *terminal.Terminal) error {
	replace, deleted := im.flags.redis.replace, 0
	if replace && im.stored.Load() == 0 {
		return errors.New("--replace has deleted nothing, because Redis has no keys: check the address, or use kvctl del --all")
	}
	for token, more := []byte(nil), true; more; more = len(token) > 0 {
		page, next, err := im.client.ScanPage(ctx, client.Range{KeysOnly: true}, token, client.Namespace(im.namespace), client.R("quorum"))
		token, page = next, slices.DeleteFunc(page, im.hasStored)
		switch {
		case !replace && err != nil: // the user may only have the right to write
			term.Warn("cannot tell whether the namespace has keys that Redis does not have: %s", err)
			return nil
		case !replace && len(page) > 0:
			term.Warn("the namespace has keys that are not in this import, such as %.100q: if they are left from an earlier one, delete them with --replace", page[0].Key)
			return nil
		case err == nil:
			err = im.delete(ctx, page)
		}
		if deleted += len(page); err != nil {
			return fmt.Errorf("--replace has not deleted all other keys; run the import again: %w", err)
		}
	}
	if replace {
		term.Sayf("deleted %s that Redis does not have", display.Plural(deleted, "key"))
	}
	return nil
}

func (im *importer) hasStored(rec client.Record) bool {
	_, has := im.keys.hashes[maphash.Bytes(im.seed, rec.Key)]
	return has
}

func (im *importer) delete(ctx context.Context, records []client.Record) error {
	for batch := range slices.Chunk(records, max(1, min(im.maxRows, im.maxBatch/topology.MaxKeyBytes))) {
		ops := topology.Convert(batch, func(rec client.Record) client.Operation { return client.Operation{Key: rec.Key, Delete: true} })
		results, err := im.client.Batch(ctx, ops, im.options...)
		if err != nil {
			return err
		}
		for _, r := range results {
			if r.Err != nil {
				return r.Err
			}
		}
	}
	return nil
}
