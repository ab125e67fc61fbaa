package storage

import (
	"bytes"
	"errors"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvasirdb/kvasir/internal/core/census"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// censusBlock has the records of a range.
type censusBlock struct {
	partition.KeyRange
	rows []census.Row
	// cleared are the keys of the records that range tombstones delete. rows lacks them.
	cleared [][]byte
}

// readBlock reads the first records of a range.
func (z *Censuses) readBlock(p Place, wanted partition.KeyRange) (censusBlock, error) {
	s, block := z.store, censusBlock{KeyRange: wanted}
	tombstones := s.RangeTombstones(p)
	lower, upper := recordRange(p, wanted.Start, wanted.End)
	err := s.each(lower, upper, func(key, encoded []byte) (bool, error) {
		key = bytes.Clone(key[placeKeyLen:])
		if len(block.rows)+len(block.cleared) == census.BlockRecords {
			block.End = key
			return false, nil
		}
		if tombstones.Deletes(key, encoded) {
			block.cleared = append(block.cleared, key)
			return true, nil
		}
		rec, err := record.Decode(encoded)
		block.rows = append(block.rows, census.RowOf(key, &rec))
		return true, err
	})
	return block, err
}

// removeCleared removes the records of a block that range tombstones delete. Caches may keep them, since reads skip them anyway. It does
// not wait for the disk: a record that comes back after a crash is removed again.
// REQUIRES: changing is held, and the block has not changed.
func (z *Censuses) removeCleared(p Place, block censusBlock) (err error) {
	if len(block.cleared) == 0 {
		return nil
	}
	s := z.store
	b := s.db.NewBatch()
	defer b.Close()
	if len(block.rows) == 0 {
		lower, upper := recordRange(p, block.Start, block.End)
		err = b.DeleteRange(lower, upper, nil)
	} else {
		for _, key := range block.cleared {
			err = errors.Join(err, b.Delete(appendRecordKey(nil, p.Namespace, p.Vnode, key), nil))
		}
	}
	if err == nil {
		err = s.commit(func() error { return b.Commit(pebble.NoSync) })
	}
	for _, key := range block.cleared {
		s.Trees.touch(p, key)
	}
	s.Disk.deleted.notePlace(p)
	return err
}
