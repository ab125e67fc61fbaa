package sim

import (
	"context"
	"math/rand/v2"
	"slices"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/test/harness/encrypted"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
)

// masterKeys are in the key's source of each encrypted run. Only their order changes.
var masterKeys = masterkey.Keys{masterkey.New(), masterkey.New(), masterkey.New()}

// keysOf returns the keys with which a checker opens a node's disk.
func keysOf(disk vfs.FS) masterkey.Keys {
	names, _ := disk.List("data") // a new disk has no such directory
	if slices.Contains(names, "KEYS") || slices.Contains(names, "KEYS-COPY") {
		return masterKeys
	}
	return nil
}

// encrypt changes the seams of a process so that it encrypts its disk, if the run has that feature.
func (r *run) encrypt(disk *vfs.FS, readKeys *func(context.Context) (masterkey.Keys, error)) {
	if !r.cfg.Has(Encryption) {
		return
	}
	*disk = encrypted.Checked(*disk, func(err error) { r.history.violate(invariant.NothingInClear, "%s", err) })
	*readKeys = func(context.Context) (masterkey.Keys, error) {
		first := int(r.rotations.Load()) % len(masterKeys)
		return slices.Concat(masterKeys[first:], masterKeys[:first]), nil
	}
}

// rotateKeys changes to the next master key, and sometimes has the nodes rewrite their tables. Both fail for processes that are down.
func (r *run) rotateKeys(rng *rand.Rand) {
	defer r.timeline.begin(Encryption)()
	r.rotations.Add(1)
	if _, ok := r.home().kvctl("encryption rotate"); ok {
		r.did("rotation")
	}
	if rng.IntN(2) == 0 {
		r.home().kvctl("encryption rewrite")
	}
}
