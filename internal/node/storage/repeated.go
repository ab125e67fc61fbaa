package storage

import "github.com/kvasirdb/kvasir/internal/core/record"

// A commit may write a key several times, and a later write has to see the earlier ones, which Pebble cannot read yet. So the commit
// keeps the greatest added version of each key that it repeats. Searching the batch for each write would take quadratic time, with the
// latches held: seconds for the thousands of changes that hints or a link bring for a busy namespace.

// addedVersion returns the greatest version of a key among the records that were added to the batch so far, or zero.
func (c *Commit) addedVersion(key storeKey) (record.Version, error) {
	if c.repeated == nil && len(c.keys) > 1 {
		if err := c.indexRepeated(); err != nil {
			c.repeated = nil
			return record.Version{}, err
		}
	}
	if v := c.repeated[string(key.bytes)]; v != nil {
		return *v, nil
	}
	return record.Version{}, nil
}

func (c *Commit) indexRepeated() error {
	c.repeated = map[string]*record.Version{}
	seen := make(map[uint64]bool, len(c.keys))
	for _, k := range c.keys {
		if seen[k.hash] && c.repeated[string(k.bytes)] == nil {
			c.repeated[string(k.bytes)] = &record.Version{}
		}
		seen[k.hash] = true
	}
	for r := c.batch.Reader(); len(c.repeated) > 0; {
		_, key, value, ok, err := r.Next()
		if err != nil || !ok {
			return err
		}
		if c.repeated[string(key)] != nil {
			rec, err := record.Decode(value)
			if err != nil {
				return err
			}
			c.noteAdded(key, rec.Version)
		}
	}
	return nil
}

// noteAdded must be called for each record that is added to the batch.
func (c *Commit) noteAdded(key []byte, added record.Version) {
	if v := c.repeated[string(key)]; v != nil && v.Compare(added) < 0 {
		*v = added
	}
}
