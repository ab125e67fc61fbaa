package process

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// otherUsers are the permissions of users who are neither the owner of a file nor in its group.
const otherUsers = 0o007

// MakePrivate creates a data directory that only its owner can enter, or closes an existing one to other users. It holds records and
// the tokens of links in plain text. A directory that is open only to its group stays so: somebody has decided that.
func MakePrivate(dir string, logger *slog.Logger) {
	if err := makePrivate(filepath.Clean(dir)); err != nil {
		logger.Warn("cannot make the data directory private, so other users may be able to read it: give the process a directory of its own, with mode 700", "err", err)
	}
}

func makePrivate(dir string) error {
	// If the directory cannot be made, opening the store fails and says why.
	_ = os.MkdirAll(filepath.Dir(dir), 0o755)
	_ = os.Mkdir(dir, 0o700)
	info, err := os.Stat(dir)
	if err != nil || !info.IsDir() || info.Mode()&otherUsers == 0 {
		return nil
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return e.Name() == "lost+found" })
	// A mistyped data_dir, such as /var/lib or /tmp, must not lock other programs out.
	ours := info.Mode()&fs.ModeSticky == 0 && !slices.ContainsFunc(entries, ofAnotherUser) &&
		(len(entries) == 0 || slices.ContainsFunc(entries, func(e fs.DirEntry) bool { return strings.HasPrefix(e.Name(), "MANIFEST-") }))
	if ours && os.Chmod(dir, info.Mode()&^0o077) == nil {
		return nil
	}
	// A volume of Kubernetes belongs to root, so only the files in it can be closed. Their group keeps its rights, because the
	// next Pod may run as another user.
	syscall.Umask(syscall.Umask(0o077) | otherUsers)
	if !ours && len(entries) > 0 {
		return errors.New(dir + " has files of other users or programs")
	}
	for _, e := range entries {
		if file, gone := e.Info(); gone == nil && file.Mode()&fs.ModeSymlink == 0 {
			err = errors.Join(err, os.Chmod(filepath.Join(dir, e.Name()), file.Mode()&^otherUsers))
		}
	}
	return err
}

func ofAnotherUser(e fs.DirEntry) bool {
	info, err := e.Info()
	return err == nil && int(info.Sys().(*syscall.Stat_t).Uid) != os.Geteuid()
}
