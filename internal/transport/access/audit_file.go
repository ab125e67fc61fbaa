package access

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"gopkg.in/natefinch/lumberjack.v2"
)

const (
	// maxWaiting bounds the bytes of the lines that wait for the disk.
	maxWaiting = 4 << 20
	// maxWrite bounds the bytes of one write, so that a file is hardly larger than it should be.
	maxWrite = 256 << 10
	// maxLineBytes is more than a line can have.
	maxLineBytes = 128 << 10
	// reopenInterval is how often the file is opened again while it is written, in case somebody has moved or deleted it.
	reopenInterval = time.Second
	// retryInterval is the time between two attempts to write while the disk refuses it.
	retryInterval = time.Second
)

// auditFile writes whole lines to a file, and begins a new one when that is full. Any goroutine may call add. One goroutine
// calls write and close.
type auditFile struct {
	path    string
	out     *lumberjack.Logger
	logger  *slog.Logger
	wake    chan struct{} // has a token if lines may wait
	closing chan struct{}
	// written and lost count lines.
	written, lost atomic.Uint64

	mu struct {
		sync.Mutex
		waiting []byte
		lost    uint64 // since the log last had a line about that
	}

	// Only write uses the fields below.
	opened time.Time // zero: the file has to be opened and repaired
	failed bool
}

func newAuditFile(path string, s AuditSettings, logger *slog.Logger) *auditFile {
	const mebibyte = 1 << 20
	return &auditFile{
		path: path, logger: logger, wake: make(chan struct{}, 1), closing: make(chan struct{}),
		out: &lumberjack.Logger{Filename: path, MaxSize: int((s.FileBytes + mebibyte - 1) / mebibyte), MaxBackups: s.Files - 1},
	}
}

// add gives a line to the writing goroutine, or counts it as lost.
func (f *auditFile) add(line []byte) {
	f.mu.Lock()
	fits := len(f.mu.waiting)+len(line) <= maxWaiting
	if fits {
		f.mu.waiting = append(f.mu.waiting, line...)
	} else {
		f.mu.lost++
	}
	f.mu.Unlock()
	if !fits {
		f.lost.Add(1)
		return
	}
	select {
	case f.wake <- struct{}{}:
	default:
	}
}

// take returns the lines that wait. If others are lost, the last line says how many.
func (f *auditFile) take(lostLine func(uint64) []byte) []byte {
	f.mu.Lock()
	defer f.mu.Unlock()
	lines := f.mu.waiting
	if f.mu.lost > 0 {
		lines = append(lines, lostLine(f.mu.lost)...)
	}
	f.mu.waiting, f.mu.lost = nil, 0
	return lines
}

// write writes the lines that wait. While the disk refuses them, it tries again until the log is closed.
func (f *auditFile) write(lostLine func(uint64) []byte) {
	for lines := f.take(lostLine); len(lines) > 0; lines = f.take(lostLine) {
		for len(lines) > 0 {
			n, err := f.writeSome(lines)
			lines = lines[n:]
			f.report(err)
			if err == nil {
				continue
			}
			select {
			case <-f.closing:
				return
			case <-time.After(retryInterval):
			}
		}
	}
}

// writeSome writes some whole lines, and returns their length.
func (f *auditFile) writeSome(lines []byte) (written int, err error) {
	if len(lines) > maxWrite {
		lines = lines[:bytes.LastIndexByte(lines[:maxWrite], '\n')+1]
	}
	if time.Since(f.opened) > reopenInterval {
		if err := errors.Join(f.out.Close(), truncatePartialLine(f.path)); err != nil {
			return 0, err
		}
		f.opened = time.Now()
	}
	n, err := f.out.Write(lines)
	if err != nil {
		f.opened = time.Time{}
		_ = errors.Join(f.out.Close(), truncatePartialLine(f.path)) // best effort: the next attempt does it, too
	}
	written = bytes.LastIndexByte(lines[:n], '\n') + 1
	f.written.Add(uint64(bytes.Count(lines[:written], []byte{'\n'})))
	return written, err
}

// report logs that lines cannot be written, and that they can be written again.
func (f *auditFile) report(err error) {
	switch {
	case err != nil && !f.failed:
		f.logger.Error("cannot write the audit log: its lines wait in memory, and are lost when too many wait", "file", f.path, "err", err)
	case err == nil && f.failed:
		f.logger.Info("the audit log is written again", "file", f.path, "lost_lines", f.lost.Load())
	}
	f.failed = err != nil
}

func (f *auditFile) close() {
	if err := f.out.Close(); err != nil {
		f.logger.Warn("cannot close the audit log", "file", f.path, "err", err)
	}
}

// lineStart begins every line.
const lineStart = `{"time":"`

// truncatePartialLine cuts off the last line of a log if it was not written whole, because the disk was full or the process was killed.
func truncatePartialLine(path string) error {
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(cutLastLine(file), file.Close())
}

func cutLastLine(file *os.File) error {
	size, err := file.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	end := make([]byte, min(size, maxLineBytes))
	if _, err := file.ReadAt(end, size-int64(len(end))); err != nil {
		return err
	}
	part := end[bytes.LastIndexByte(end, '\n')+1:]
	if len(part) == 0 {
		return nil
	}
	if n := min(len(part), len(lineStart)); string(part[:n]) != lineStart[:n] {
		return fmt.Errorf("%s is not an audit log: name another file", file.Name())
	}
	return file.Truncate(size - int64(len(part)))
}
