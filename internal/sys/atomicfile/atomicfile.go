// Package atomicfile replaces files atomically.
package atomicfile

import (
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/google/renameio/v2"
)

// Write replaces the content of a file, or creates it. A reader, or a crash, sees the old content or the new one.
//
// The file gets exactly the given mode. renameio.WriteFile would keep the mode of an existing file, so that a new private key
// could be readable by everyone.
func Write(path string, content []byte, mode fs.FileMode) error {
	f, err := renameio.NewPendingFile(path, renameio.WithTempDir(filepath.Dir(path)), renameio.WithStaticPermissions(mode))
	if err != nil {
		return fmt.Errorf("cannot write %s: %w", path, err)
	}
	defer f.Cleanup()
	if _, err := f.Write(content); err != nil {
		return fmt.Errorf("cannot write %s: %w", path, err)
	}
	return f.CloseAtomicallyReplace()
}
