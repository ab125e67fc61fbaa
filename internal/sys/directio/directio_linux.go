package directio

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// depth is how many reads may be in progress. Further callers wait.
const depth = 128

// Enable makes the reads of a descriptor bypass the page cache. It returns an error except on ext4 and XFS. Others accept the flag, but may
// read within io_submit, one block after the other, or have a cache that Cached does not see.
func Enable(fd uintptr) error {
	var fs unix.Statfs_t
	if err := unix.Fstatfs(int(fd), &fs); err != nil {
		return err
	}
	if fs.Type != unix.EXT4_SUPER_MAGIC && fs.Type != unix.XFS_SUPER_MAGIC {
		return errors.ErrUnsupported
	}
	_, err := unix.FcntlInt(fd, unix.F_SETFL, unix.O_DIRECT)
	return err
}

// Cached reports whether the page cache has, or is reading, any of n bytes of a file. It returns an error before Linux 6.5.
func Cached(fd uintptr, at int64, n int) (bool, error) {
	var stat unix.Cachestat_t
	err := unix.Cachestat(uint(fd), &unix.CachestatRange{Off: uint64(at), Len: uint64(n)}, &stat, 0)
	return stat.Cache > 0, err
}

// iocb and ioEvent are the kernel's, from linux/aio_abi.h.
type iocb struct {
	data           uint64
	_              uint64
	opcode         uint16
	_              int16
	fd             uint32
	buffer, bytes  uint64
	offset         int64
	_              uint64
	flags, eventFd uint32
}

type ioEvent struct {
	data, _   uint64
	result, _ int64
}

const (
	opRead        = 0 // IOCB_CMD_PREAD
	notifyEventFd = 1 // IOCB_FLAG_RESFD
)

// request is the memory of one read.
type request struct {
	iocb   iocb
	buffer []byte
	// read receives the number of bytes, or a negative one after an error.
	read chan int64
}

// Reader is safe for concurrent use. A request goes from free to its caller, and through queued to submit. The kernel then has it until
// complete, or submit after an error, sends its result.
type Reader struct {
	context uintptr
	// completions is an eventfd, for which Go's network poller waits.
	completions  *os.File
	buffers      []byte
	requests     [depth]request
	free, queued chan *request
	running      sync.WaitGroup
}

// NewReader returns a reader. Close must be called.
func NewReader() (*Reader, error) {
	r := &Reader{free: make(chan *request, depth), queued: make(chan *request, depth)}
	fd, err := unix.Eventfd(0, unix.EFD_NONBLOCK|unix.EFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("eventfd: %w", err)
	}
	r.completions = os.NewFile(uintptr(fd), "completions")
	if r.buffers, err = unix.Mmap(-1, 0, depth*bufferBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON); err != nil {
		return nil, errors.Join(fmt.Errorf("mmap: %w", err), r.completions.Close())
	}
	if _, _, errno := unix.Syscall(unix.SYS_IO_SETUP, depth, uintptr(unsafe.Pointer(&r.context)), 0); errno != 0 {
		return nil, errors.Join(fmt.Errorf("io_setup: %w", errno), r.completions.Close(), unix.Munmap(r.buffers))
	}
	for i := range r.requests {
		q := &r.requests[i]
		q.buffer, q.read = r.buffers[i*bufferBytes:][:bufferBytes], make(chan int64, 1)
		q.iocb = iocb{data: uint64(i), opcode: opRead, buffer: uint64(uintptr(unsafe.Pointer(&q.buffer[0]))), flags: notifyEventFd, eventFd: uint32(fd)}
		r.free <- q
	}
	r.running.Go(r.submit)
	r.running.Go(r.complete)
	// A filter may refuse single calls. Without requests, these do nothing.
	for name, call := range map[string]uintptr{"io_submit": unix.SYS_IO_SUBMIT, "io_getevents": unix.SYS_IO_GETEVENTS} {
		if _, _, errno := unix.Syscall6(call, r.context, 0, 0, 0, 0, 0); errno != 0 && errno != unix.EINTR {
			return nil, errors.Join(fmt.Errorf("%s: %w", name, errno), r.Close())
		}
	}
	return r, nil
}

// ReadAt reports whether it has filled b from a file. It has not if b is larger than MaxBytes, if the file ends earlier, or after an error.
// REQUIRES: Enable has succeeded for fd. Otherwise all readers would wait for the disk in turn.
func (r *Reader) ReadAt(fd uintptr, b []byte, at int64) bool {
	if len(b) > MaxBytes || at < 0 {
		return false
	}
	skip := at % PageBytes
	end := skip + int64(len(b))
	q := <-r.free
	defer func() { r.free <- q }()
	q.iocb.fd, q.iocb.offset, q.iocb.bytes = uint32(fd), at-skip, uint64((end+PageBytes-1)/PageBytes*PageBytes)
	r.queued <- q
	if <-q.read < end { // the file may end within the last page
		return false
	}
	copy(b, q.buffer[skip:end])
	return true
}

// submit passes the queued requests to the kernel until the reader is closed.
func (r *Reader) submit() {
	all := make([]*iocb, 0, depth)
	for q := range r.queued {
		runtime.Gosched() // goroutines that are about to read run first
		batch := append(all, &q.iocb)
		for range len(r.queued) {
			batch = append(batch, &(<-r.queued).iocb)
		}
		for len(batch) > 0 {
			n, _, errno := unix.Syscall(unix.SYS_IO_SUBMIT, r.context, uintptr(len(batch)), uintptr(unsafe.Pointer(&batch[0])))
			if errno != 0 { // it is about the first request only
				r.requests[batch[0].data].read <- -1
				n = 1
			}
			batch = batch[n:]
		}
	}
}

// complete passes results from the kernel to the callers until the reader is closed. The kernel signals the eventfd after it has added an
// event, and never has more than depth events, so none is left behind.
func (r *Reader) complete() {
	var count [8]byte
	var noWait unix.Timespec
	events := make([]ioEvent, depth)
	for {
		if _, err := r.completions.Read(count[:]); err != nil {
			return
		}
		n, errno := uintptr(0), unix.EINTR
		for errno == unix.EINTR {
			n, _, errno = unix.Syscall6(unix.SYS_IO_GETEVENTS, r.context, 0, depth, uintptr(unsafe.Pointer(&events[0])), uintptr(unsafe.Pointer(&noWait)), 0)
		}
		if errno != 0 {
			panic(fmt.Sprint("directio: io_getevents: ", errno)) // all its other errors are about the arguments
		}
		for _, e := range events[:n] {
			r.requests[e.data].read <- e.result
		}
	}
}

// Close frees what the reader has in the kernel.
// REQUIRES: no ReadAt is running or follows.
func (r *Reader) Close() error {
	close(r.queued)
	err := r.completions.Close()
	r.running.Wait()
	if _, _, errno := unix.Syscall(unix.SYS_IO_DESTROY, r.context, 0, 0); errno != 0 {
		err = errors.Join(err, fmt.Errorf("io_destroy: %w", errno))
	}
	return errors.Join(err, unix.Munmap(r.buffers))
}
