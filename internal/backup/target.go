package backup

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/parse"
)

// Target is a place for files.
type Target interface {
	// Put stores a file. It appears as a whole or not at all.
	Put(ctx context.Context, name string, content []byte) error
	// Get returns ErrNoFile if there is no such file.
	Get(ctx context.Context, name string) ([]byte, error)
	// List returns the files whose names begin with a prefix, in the order of their names.
	List(ctx context.Context, prefix string) ([]File, error)
	Delete(ctx context.Context, name string) error
	// String returns the name by which people know the target.
	String() string
}

// File is a file of a target.
type File struct {
	Name string
	Size int64
	// Modified is by the clock of the target, which may differ from that of this machine.
	Modified time.Time
	// Archived says that the store has moved the content to where it cannot be read at once.
	Archived bool
}

// ErrNoFile is the error for a file that does not exist.
var ErrNoFile = errors.New("no such file")

// errArchived is the error for the content of an archived file. It counts as damaged, so new backups do not depend on the file,
// and send its content again.
var errArchived error = archivedError{}

type archivedError struct{}

func (archivedError) Error() string {
	return "the store has archived it: restore it there, and let no rule of the bucket archive backups"
}

func (archivedError) Unwrap() error { return ErrDamaged }

// OpenTarget returns a target by its name: a path, or s3://BUCKET/PREFIX. getenv returns environment variables.
func OpenTarget(name string, getenv func(string) string) (Target, error) {
	if hidden := parse.HidePasswords(name); hidden != name {
		return nil, fmt.Errorf("the target %s contains a password: write s3://BUCKET/PREFIX, and set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY", hidden)
	}
	if rest, ok := strings.CutPrefix(name, "s3://"); ok {
		return openS3(rest, getenv)
	}
	if scheme, _, ok := strings.Cut(name, "://"); ok {
		return nil, fmt.Errorf("%s:// is not supported: want a directory or s3://BUCKET/PREFIX", scheme)
	}
	if strings.HasPrefix(strings.ToLower(name), "s3:") { // it would be a directory of this machine
		return nil, fmt.Errorf("the target is %s: want s3://BUCKET/PREFIX, or ./%s for a directory", name, name)
	}
	if name == "" {
		return nil, errors.New("the target is empty: want a directory or s3://BUCKET/PREFIX")
	}
	path, err := filepath.Abs(name)
	return directory(path), err
}
