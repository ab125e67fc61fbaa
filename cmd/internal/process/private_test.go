package process

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestMakePrivate(t *testing.T) {
	for name, c := range map[string]struct {
		file          string
		before, after fs.FileMode
		warns         bool
	}{
		"missing":               {after: 0o700},
		"a new disk":            {file: "lost+found", before: 0o755, after: 0o700},
		"of an earlier release": {file: "MANIFEST-000001", before: 0o755, after: 0o700},
		"open to its group":     {file: "MANIFEST-000001", before: 0o750, after: 0o750},
		"mistyped":              {file: "passwd", before: 0o755, after: 0o755, warns: true},
		"like /tmp":             {before: 0o777 | fs.ModeSticky, after: 0o777},
	} {
		t.Run(name, func(t *testing.T) {
			defer syscall.Umask(syscall.Umask(0o022))
			dir := filepath.Join(t.TempDir(), "kvasir", "node")
			if c.before != 0 {
				if err := errors.Join(os.MkdirAll(filepath.Join(dir, c.file), 0o755), os.Chmod(dir, c.before)); err != nil {
					t.Fatal(err)
				}
			}
			if err := makePrivate(dir); (err != nil) != c.warns {
				t.Errorf("the error is %v", err)
			}
			info, err := os.Stat(dir)
			if err != nil {
				t.Fatal(err)
			}
			if got := info.Mode().Perm(); got != c.after {
				t.Errorf("the mode is %o, want %o", got, c.after)
			}
			if umask := syscall.Umask(0o022); c.after&otherUsers != 0 && umask != 0o027 {
				t.Errorf("the directory stays open, and the umask is %o", umask)
			}
		})
	}
}
