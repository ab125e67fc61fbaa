package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/google/renameio/v2"
)

// directory is a target on a file system. Several users may write to it: for example the one of the nodes by the schedule, and
// root with kvctl.
type directory string

func (d directory) String() string { return string(d) }

func (d directory) path(name string) string {
	return filepath.Join(string(d), filepath.FromSlash(name))
}

func (d directory) Put(ctx context.Context, name string, content []byte) error {
	if err := ctx.Err(); err != nil {
		return err // an interrupted backup gets no manifest
	}
	return d.explain(d.put(d.path(name), content))
}

func (d directory) put(path string, content []byte) error {
	if err := os.MkdirAll(string(d), 0o700); err != nil {
		return err
	}
	info, err := os.Stat(string(d))
	if err != nil {
		return err
	}
	parent := filepath.Dir(path)
	if err := d.makeDirectories(parent, info); err != nil {
		return err
	}
	pending, err := renameio.TempFile(parent, path)
	if err != nil {
		return err
	}
	defer pending.Cleanup()
	if _, err := pending.Write(content); err != nil {
		return err
	}
	if err := share(pending.File, info, 0o666); err != nil {
		return err
	}
	if err := pending.CloseAtomicallyReplace(); err != nil {
		return err
	}
	f, err := os.Open(parent)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close()) // so that a manifest is never there without its objects
}

// makeDirectories makes the directories below the target that a path needs.
func (d directory) makeDirectories(path string, target fs.FileInfo) error {
	if _, err := os.Stat(path); path == string(d) || !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := d.makeDirectories(filepath.Dir(path), target); err != nil {
		return err
	}
	err := os.Mkdir(path, 0o700)
	if errors.Is(err, fs.ErrExist) {
		return nil // another goroutine or process has made it
	}
	if err != nil {
		return err
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(share(f, target, 0o777), f.Close())
}

// share lets those use a new file or directory who may write to the target's directory: its owner if root makes the file, its
// group if that may write, and everybody if everybody may. Nobody else may read backups, even where they may list the directory.
func share(f *os.File, target fs.FileInfo, mask fs.FileMode) error {
	mode, may := fs.FileMode(0o700), target.Mode()
	if sameGroup := takeOwner(f, target); sameGroup && may&0o020 != 0 {
		mode |= may & 0o070
	}
	if may&0o002 != 0 && may&fs.ModeSticky == 0 {
		mode |= may & 0o007
	}
	return f.Chmod(mode & mask)
}

// explain says what to do about an error.
func (d directory) explain(err error) error {
	switch {
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%w: the user of this process has no access to %s: run kvctl with sudo --preserve-env=HOME; for a node, give the directory to the node's user (chown -R)", err, d)
	case errors.Is(err, syscall.EROFS):
		// systemd makes the paths in ReadWritePaths writable when it starts the process, and skips those that are missing then.
		if _, statErr := os.Stat(string(d)); errors.Is(statErr, fs.ErrNotExist) {
			return fmt.Errorf("the directory %s does not exist on this machine (%w): create or mount it, then restart this process with systemctl", d, err)
		}
		return fmt.Errorf("%w: if systemd has started this process, its unit must name %s in ReadWritePaths, and the directory must exist before the unit starts", err, d)
	}
	return err
}

func (d directory) Get(_ context.Context, name string) ([]byte, error) {
	b, err := os.ReadFile(d.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		if _, err := os.Stat(string(d)); err != nil {
			return nil, fmt.Errorf("%w: %w", ErrNoFile, err)
		}
		return nil, ErrNoFile
	}
	return b, d.explain(err)
}

func (d directory) List(ctx context.Context, prefix string) ([]File, error) {
	var out []File
	top := d.path(prefix)
	err := filepath.WalkDir(top, func(path string, e fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil // deleted meanwhile, or never there
		}
		if e != nil && e.IsDir() && path != top && !objectsPart.MatchString(e.Name()) {
			return fs.SkipDir // it belongs to the file server, which may not let others read it: @eaDir, .snapshot, lost+found
		}
		if err != nil || e.IsDir() {
			return errors.Join(err, ctx.Err())
		}
		info, err := e.Info()
		if errors.Is(err, fs.ErrNotExist) {
			return nil // deleted meanwhile
		}
		if err != nil {
			return err // a manifest that is not listed does not protect its objects
		}
		name, err := filepath.Rel(string(d), path)
		if !strings.HasPrefix(e.Name(), ".") { // not complete yet
			out = append(out, File{Name: filepath.ToSlash(name), Size: info.Size(), Modified: info.ModTime()})
		}
		return err
	})
	slices.SortFunc(out, func(a, b File) int { return strings.Compare(a.Name, b.Name) })
	return out, d.explain(err)
}

func (d directory) Delete(_ context.Context, name string) error {
	err := os.Remove(d.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return d.explain(err)
}
