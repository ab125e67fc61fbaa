package masterkey

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

const (
	// CommandTimeout bounds a run of the key command.
	CommandTimeout = 20 * time.Second
	// maxTextBytes bounds a key file, and the output of the command.
	maxTextBytes = 64 << 10
)

// Source says where the keys come from. The zero value has no keys.
type Source struct {
	KeyFile    string   `yaml:"key_file,omitempty" help:"file with the keys that encrypt the data directory, from kvctl encryption key; it must be outside data_dir"`
	KeyCommand []string `yaml:"key_command,omitempty" help:"program and arguments that print those keys, instead of key_file; it runs without a shell, for at most 20s"`
}

// IsSet reports whether the source names a file or a command.
func (s Source) IsSet() bool { return s.KeyFile != "" || len(s.KeyCommand) > 0 }

// Check returns an error if the source cannot be that of a data directory.
func (s Source) Check(dataDir string) error {
	if s.KeyFile == "" {
		return nil
	}
	if len(s.KeyCommand) > 0 {
		return errors.New("key_file and key_command are both set: keep one of them")
	}
	within, err := filepath.Rel(resolved(dataDir), resolved(s.KeyFile))
	if dataDir != "" && err == nil && filepath.IsLocal(within) {
		return fmt.Errorf("key_file %s is inside data_dir, so each copy of the directory would have the key: move it to another disk", s.KeyFile)
	}
	return nil
}

// resolved returns an absolute path without links, as far as the path exists.
func resolved(path string) string {
	path, _ = filepath.Abs(path)
	if target, err := filepath.EvalSymlinks(path); err == nil {
		return target
	}
	return path
}

// Read returns the keys that the source has now, or none if it is not set.
func (s Source) Read(ctx context.Context) (Keys, error) {
	if !s.IsSet() {
		return nil, nil
	}
	var text limitedText
	var name string
	var err error
	if s.KeyFile != "" {
		name = "encryption.key_file " + s.KeyFile
		err = copyFile(&text, s.KeyFile)
	} else {
		name = "encryption.key_command " + s.KeyCommand[0]
		err = run(ctx, &text, s.KeyCommand)
	}
	if text.exceeded {
		err = errTooLong
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	keys, err := Parse(text.text.String())
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return keys, nil
}

func copyFile(to io.Writer, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return errors.Unwrap(err) // the caller names the path
	}
	defer f.Close()
	_, err = io.Copy(to, f)
	return err
}

// run discards the command's standard error, which may show a key.
func run(ctx context.Context, stdout io.Writer, command []string) error {
	ctx, cancel := context.WithTimeout(ctx, CommandTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Stdout = stdout
	cmd.WaitDelay = time.Second // a child of the command may keep the output open
	err := cmd.Run()
	switch {
	case err == nil, errors.Is(err, exec.ErrWaitDelay):
		return nil
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return fmt.Errorf("it has not ended in time: the limit is %s", CommandTimeout)
	case cmd.ProcessState != nil:
		return fmt.Errorf("%w: run it as the user of this process to see why", err)
	}
	return err
}

var errTooLong = fmt.Errorf("it gives more than %d KiB: want one key on each line", maxTextBytes>>10)

// limitedText collects up to maxTextBytes.
type limitedText struct {
	text     strings.Builder
	exceeded bool
}

func (t *limitedText) Write(b []byte) (int, error) {
	if t.text.Len()+len(b) > maxTextBytes {
		t.exceeded = true
		return 0, errTooLong
	}
	return t.text.Write(b)
}
