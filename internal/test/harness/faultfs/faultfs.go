// Package faultfs completes Pebble's errorfs, which injects nothing into recycled files. Most files of a write-ahead log are recycled.
package faultfs

import (
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// Wrap is errorfs.Wrap.
func Wrap(fs vfs.FS, injector errorfs.Injector) vfs.FS {
	return wrapped{errorfs.Wrap(fs, injector), injector}
}

type wrapped struct {
	vfs.FS
	injector errorfs.Injector
}

func (w wrapped) ReuseForWrite(old, name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := w.FS.ReuseForWrite(old, name, category)
	if err != nil {
		return nil, err
	}
	return errorfs.WrapFile(f, errorfs.InjectorFunc(func(op errorfs.Op) error {
		op.Path = name
		return w.injector.MaybeError(op)
	})), nil
}
