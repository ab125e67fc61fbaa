package witness

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// fileNames are written in turn, so that a crash harms only one of them. They are overwritten in place: a sync then
// costs no more than one of a store's log.
var fileNames = [2]string{"POSITIONS-0", "POSITIONS-1"}

// content is what a file holds: one line of JSON after its checksum. What follows the line is left from before.
type content struct {
	Seq   uint64              `json:"seq"`
	Nodes map[uint64]Position `json:"nodes"`
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func (c content) encode() ([]byte, error) {
	b, err := json.Marshal(c)
	return fmt.Appendf(nil, "%08x %s\n", crc32.Checksum(b, castagnoli), b), err
}

// decode returns false for a file that is new or damaged. It then counts as empty: notes only ever add safety.
func decode(b []byte) (c content, ok bool) {
	line, _, ended := bytes.Cut(b, []byte("\n"))
	sum, body, _ := bytes.Cut(line, []byte(" "))
	if !ended || fmt.Sprintf("%08x", crc32.Checksum(body, castagnoli)) != string(sum) {
		return content{}, false
	}
	return c, json.Unmarshal(body, &c) == nil
}

// noteFile keeps notes on disk.
type noteFile struct {
	files [2]vfs.File
	seq   uint64
}

// openNotes opens or creates the files in a directory, and returns the newest notes.
func openNotes(fs vfs.FS, dir string) (_ *noteFile, notes map[uint64]Position, _ error) {
	n := &noteFile{}
	notes = map[uint64]Position{}
	for i, name := range fileNames {
		path := filepath.Join(dir, name)
		f, err := fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
		if err != nil {
			n.close()
			return nil, nil, fmt.Errorf("open %s: %w", path, err)
		}
		n.files[i] = f
		b, err := io.ReadAll(f)
		if err != nil {
			n.close()
			return nil, nil, fmt.Errorf("read %s: %w", path, err)
		}
		if c, ok := decode(b); ok && c.Seq >= n.seq && c.Nodes != nil {
			n.seq, notes = c.Seq, c.Nodes
		}
	}
	d, err := fs.OpenDir(dir)
	if err == nil {
		err = errors.Join(d.Sync(), d.Close())
	}
	if err != nil {
		n.close()
		return nil, nil, fmt.Errorf("sync %s: %w", dir, err)
	}
	return n, notes, nil
}

// write returns when notes are on disk.
func (n *noteFile) write(notes map[uint64]Position) error {
	next := n.seq + 1
	b, err := content{next, notes}.encode()
	if err != nil {
		return err
	}
	f := n.files[next%2]
	if _, err := f.WriteAt(b, 0); err != nil {
		return err
	}
	if err := f.SyncData(); err != nil {
		return err
	}
	n.seq = next
	return nil
}

func (n *noteFile) close() {
	for _, f := range n.files {
		if f != nil {
			_ = f.Close() // what matters was synced
		}
	}
}
