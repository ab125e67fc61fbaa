package backup

import (
	"fmt"
	"os"
)

// spool is a temporary file. Its blocks are compressed and encrypted like the files of the target.
type spool struct {
	repository *Repository
	file       *os.File
	size       int64
}

// block is where something is in a spool.
type block struct {
	offset int64
	size   int
}

func (r *Repository) newSpool(dir string) (*spool, error) {
	file, err := os.CreateTemp(dir, "kvasir-sorting-*")
	if err != nil {
		return nil, err
	}
	_ = os.Remove(file.Name()) // so that a crash leaves nothing, where open files can be removed
	return &spool{repository: r, file: file}, nil
}

func (s *spool) write(content []byte) (block, error) {
	b, err := s.repository.seal(content)
	if err == nil {
		_, err = s.file.Write(b)
	}
	s.size += int64(len(b))
	return block{s.size - int64(len(b)), len(b)}, err
}

func (s *spool) read(at block) ([]byte, error) {
	b := make([]byte, at.size)
	_, err := s.file.ReadAt(b, at.offset)
	if err == nil {
		b, err = s.repository.open(b)
	}
	if err != nil {
		return nil, errSpool(err)
	}
	return b, nil
}

// errSpool hides the kind of an error: the target is not damaged.
func errSpool(err error) error { return fmt.Errorf("cannot read a temporary file: %s", err) }

func (s *spool) close() {
	_ = s.file.Close()
	_ = os.Remove(s.file.Name())
}
