package supervisor

import (
	"encoding/gob"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"
	"time"
)

// marker is the first argument of a supervisor. The second is the descriptor of its socket.
const marker = "--supervise-command"

// killInterval is how often SIGKILL is repeated, because a process can fork between being listed and being killed.
const killInterval = 20 * time.Millisecond

// Main runs the supervisor and exits if Start has started this process. Otherwise it returns at once.
func Main() {
	if len(os.Args) != 3 || os.Args[1] != marker {
		return
	}
	if err := serve(os.Args[2]); err != nil {
		fmt.Fprintf(os.Stderr, "cannot supervise the command: %s\n", err)
		os.Exit(1)
	}
	os.Exit(0)
}

// serve runs the job that arrives on a socket, and replies how it has ended.
func serve(descriptor string) error {
	fd, err := strconv.Atoi(descriptor)
	if err != nil {
		return err
	}
	syscall.CloseOnExec(fd)
	socket := os.NewFile(uintptr(fd), "caller")
	requests := gob.NewDecoder(socket)
	s := &supervision{replies: gob.NewEncoder(socket), gotSIGTERM: map[int]bool{}}
	if err := requests.Decode(&s.job); err != nil {
		return err
	}
	// A service manager signals all processes at once, and the supervisor must be the last to end. The command would inherit signal.Ignore.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT)
	s.extend(s.job.Lease)
	first, err := start(s.job)
	if err != nil {
		s.send(reply{StartError: err.Error()})
		return nil
	}
	s.run(receive(requests), reap(first))
	s.send(reply{Result: s.result})
	return nil
}

// start starts the first process of a command, and returns its ID.
func start(j job) (int, error) {
	runtime.LockOSThread() // Linux sends the parent-death signal when the thread that started the process ends
	cmd := exec.Command(j.Args[0], j.Args[1:]...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: j.Group}
	if err := adopt(cmd); err != nil {
		return 0, err
	}
	if err := cmd.Start(); err != nil {
		return 0, err
	}
	return cmd.Process.Pid, nil
}

// receive returns the caller's requests. When the caller has died, the last one is to terminate the command.
func receive(from *gob.Decoder) <-chan request {
	requests := make(chan request)
	go func() {
		for {
			var r request
			if err := from.Decode(&r); err != nil {
				requests <- request{Terminate: true}
				return
			}
			requests <- r
		}
	}()
	return requests
}

// reap waits for all children. The channel delivers the exit code of the first process, and is closed when no child is left.
func reap(first int) <-chan int {
	codes := make(chan int, 1)
	go func() {
		defer close(codes)
		for {
			var status syscall.WaitStatus
			pid, err := syscall.Wait4(-1, &status, 0, nil)
			switch {
			case errors.Is(err, syscall.ECHILD):
				return
			case pid == first && status.Signaled():
				codes <- 128 + int(status.Signal())
			case pid == first:
				codes <- status.ExitStatus()
			}
		}
	}()
	return codes
}

// lingerDelay is how long the other processes may outlast the first one before the caller is told about them.
const lingerDelay = time.Second

// supervision is the state of the supervisor process.
type supervision struct {
	job     job
	replies *gob.Encoder
	result  Result
	// leaseEnd is when the lease ends. The timer expiring fires job.Notice earlier, and kill fires when SIGKILL is due.
	leaseEnd       time.Time
	expiring, kill <-chan time.Time
	// signalled is set once the command has been asked to end, and firstEnded once its first process has ended.
	signalled, firstEnded bool
	// gotSIGTERM has the processes that got SIGTERM. Many programs skip their cleanup if they get a second one.
	gotSIGTERM map[int]bool
}

// run returns when all processes of the command have ended.
func (s *supervision) run(requests <-chan request, codes <-chan int) {
	var lingering <-chan time.Time
	for {
		select {
		case r := <-requests:
			s.handle(r)
		case code, more := <-codes:
			if !more {
				return
			}
			s.result.Code, s.firstEnded = code, true
			lingering = time.After(lingerDelay)
		case <-lingering:
			s.send(reply{Lingering: true})
		case <-s.expiring:
			s.result.Expired = true
			s.terminate()
		case <-s.kill:
			s.signal(syscall.SIGKILL)
			s.kill = time.After(killInterval)
		}
		if s.signalled && s.firstEnded {
			s.terminate()
		}
	}
}

func (s *supervision) send(r reply) {
	_ = s.replies.Encode(r) // it only fails if the caller has died
}

func (s *supervision) handle(r request) {
	switch {
	case r.Terminate:
		s.terminate()
	case r.Interrupted:
		s.signalled = true
	case r.Signal != 0:
		s.signalled = true
		s.signal(r.Signal)
	case !s.isTerminating():
		s.extend(r.Lease)
	}
}

func (s *supervision) isTerminating() bool { return s.kill != nil }

func (s *supervision) extend(lease time.Duration) {
	s.leaseEnd = time.Now().Add(lease)
	s.expiring = time.After(lease - s.job.Notice)
}

// terminate sends SIGTERM, and schedules SIGKILL. Only the first call has an effect.
func (s *supervision) terminate() {
	if s.isTerminating() {
		return
	}
	s.expiring = nil
	s.kill = time.After(min(s.job.Grace, time.Until(s.leaseEnd)))
	for _, pid := range descendants() {
		if !s.gotSIGTERM[pid] {
			_ = syscall.Kill(pid, syscall.SIGTERM) // it may have ended
		}
	}
}

// signal sends a signal to all processes of the command.
func (s *supervision) signal(sig syscall.Signal) {
	for _, pid := range descendants() {
		_ = syscall.Kill(pid, sig) // it may have ended
		if sig == syscall.SIGTERM {
			s.gotSIGTERM[pid] = true
		}
	}
}

// descendants returns the processes below this one. Parents come before their children, so that a script is signalled before it
// could see its program end and start the next one.
func descendants() []int {
	children := childrenByParent()
	found := children[os.Getpid()]
	for i := 0; i < len(found); i++ {
		found = append(found, children[found[i]]...)
	}
	return found
}
