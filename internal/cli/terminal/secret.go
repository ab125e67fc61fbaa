package terminal

import (
	"fmt"
	"os"
)

// ProtectStdout prepares stdout for a secret. If it is a file that all users can read, as a shell creates one with the usual umask, only
// its owner can read it afterwards. A file that was shared with just a group stays as it is.
func (t *Terminal) ProtectStdout() error {
	f, isFile := t.Stdout.(*os.File)
	if !isFile {
		return nil
	}
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() || info.Mode()&0o004 == 0 {
		return nil
	}
	if err := f.Chmod(info.Mode() &^ 0o077); err != nil {
		return fmt.Errorf("the secret was not created, because all users could read it in the output file: choose a file of your own, or a pipe: %w", err)
	}
	return nil
}
