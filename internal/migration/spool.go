package migration

import (
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/tempfile"
)

// spool is a pipe through encrypted temporary files. Redis drops a replica that leaves much unread, and Kvasir takes a snapshot more slowly than Redis
// sends it. One goroutine fills it, and one reads.
type spool struct {
	mu struct {
		sync.Mutex
		more sync.Cond
		// segments has the files that are not read to their ends. err is why no more will come.
		segments []*segment
		err      error
		// arrivals says when the bytes have come that may still be asked about.
		arrivals []arrival
	}
	// written belongs to the goroutine that fills, and read to the one that reads.
	written, read int64
}

// arrival says that the bytes from an offset on have come within arrivalInterval after a time.
type arrival struct {
	offset int64
	at     time.Time
}

const arrivalInterval = 100 * time.Millisecond

type segment struct {
	*tempfile.File
	read, written int64
}

const segmentBytes = 64 << 20

func newSpool() *spool {
	s := &spool{}
	s.mu.more.L = &s.mu
	return s
}

// fill copies a source until that fails. The reader gets the error after the last byte.
func (s *spool) fill(from io.Reader) {
	var last *segment
	var err error
	for buffer := make([]byte, 256<<10); err == nil; {
		var n int
		if n, err = from.Read(buffer); n > 0 {
			if last, err = s.append(last, buffer[:n]); err != nil {
				err = permanent{fmt.Errorf("cannot keep what Redis sends: %w; set TMPDIR to a directory with enough disk space for its snapshot", err)}
			}
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.err = err
	s.mu.more.Signal()
}

func (s *spool) append(last *segment, b []byte) (*segment, error) {
	fresh := last == nil || last.written >= segmentBytes
	if fresh {
		file, err := tempfile.Create(tempDir(), "kvctl-follow-")
		if err != nil {
			return nil, err
		}
		last = &segment{File: file}
	}
	n, err := last.Write(b)
	s.mu.Lock()
	defer s.mu.Unlock()
	if last.written += int64(n); fresh {
		s.mu.segments = append(s.mu.segments, last)
	}
	if all := s.mu.arrivals; len(all) == 0 || time.Since(all[len(all)-1].at) >= arrivalInterval {
		s.mu.arrivals = append(all, arrival{offset: s.written, at: time.Now()})
	}
	s.written += int64(n)
	s.mu.more.Signal()
	return last, err
}

// tempDir prefers /var/tmp, since /tmp is often in memory.
func tempDir() string {
	if info, err := os.Stat("/var/tmp"); os.Getenv("TMPDIR") == "" && err == nil && info.IsDir() {
		return "/var/tmp"
	}
	return os.TempDir()
}

// Read implements io.Reader.
func (s *spool) Read(into []byte) (int, error) {
	first, unread, err := s.await()
	if err != nil {
		return 0, err
	}
	n, err := first.ReadAt(into[:min(int64(len(into)), unread)], first.read)
	first.read += int64(n)
	s.read += int64(n)
	return n, err
}

// arrivalBefore returns when the last byte has come that was read, not counting some that the reader has only buffered. Redis 6 sends
// expiries as times to live, which must not begin again when a follower that is behind applies them.
// REQUIRES: there is such a byte, and it is not before that of the last call.
func (s *spool) arrivalBefore(buffered int) time.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.mu.arrivals) > 1 && s.mu.arrivals[1].offset < s.read-int64(buffered) {
		s.mu.arrivals = s.mu.arrivals[1:]
	}
	return s.mu.arrivals[0].at
}

func (s *spool) await() (_ *segment, unread int64, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		switch all := s.mu.segments; {
		case len(all) > 0 && all[0].read < all[0].written:
			return all[0], all[0].written - all[0].read, nil
		case len(all) > 1:
			defer all[0].Close()
			s.mu.segments = all[1:]
		case s.mu.err != nil:
			return nil, 0, s.mu.err
		default:
			s.mu.more.Wait()
		}
	}
}

// close gives the room back.
// REQUIRES: fill has returned, and nobody reads.
func (s *spool) close() {
	for _, segment := range s.mu.segments {
		segment.Close()
	}
}
