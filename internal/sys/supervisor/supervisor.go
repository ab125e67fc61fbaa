// Package supervisor runs a command so that none of its processes outlives a lease, even if the calling program is killed.
//
// A program that gets SIGKILL cannot clean up. So Start runs the program a second time, as the supervisor, and the supervisor runs the
// command. A socket connects the two programs. The supervisor terminates the command when that socket closes, or when the caller no
// longer extends the lease.
//
// The supervisor is a subreaper: orphans of the command become its children, so it also finds processes that have detached themselves.
// It has a process group of its own, so it survives a signal to the caller's group. The command runs in the caller's group, so it can
// read from the terminal, and gets Ctrl-C and Ctrl-Z.
package supervisor

import (
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"time"
)

// Config describes a command.
type Config struct {
	Args, Env      []string
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	// Lease is how long the command may run unless Extend is called. Then its processes get SIGKILL.
	Lease time.Duration
	// Notice is how long before the end of the lease the processes get SIGTERM.
	Notice time.Duration
	// Grace is the longest time between the SIGTERM that terminates the processes and SIGKILL.
	Grace time.Duration
}

// job is the first message to the supervisor. It has the fields of Config, and the caller's process group.
type job struct {
	Args                 []string
	Lease, Notice, Grace time.Duration
	Group                int
}

// request is any later message to the supervisor. Each method of Command sets one field.
type request struct {
	Lease       time.Duration
	Signal      syscall.Signal
	Interrupted bool
	Terminate   bool
}

// reply is a message from the supervisor. Each but the last one has only Lingering set.
type reply struct {
	Lingering  bool
	StartError string
	Result     Result
}

// Result says how a command has ended.
type Result struct {
	// Code is the exit code of the command's first process. As in a shell, it is 128 plus the signal if a signal ended the process.
	Code int
	// Expired is set if the command was terminated because its lease ran out.
	Expired bool
}

// ErrDied means that the supervisor ended before the command, so processes of the command may still be running.
var ErrDied = errors.New("the process that supervised the command has died")

// Command is a running command. Wait may run concurrently with the other methods, which are for one goroutine.
type Command struct {
	supervisor *exec.Cmd
	socket     *os.File
	requests   *gob.Encoder
}

// Start starts a command. Wait must be called afterwards.
// REQUIRES: the program calls Main when it starts.
func Start(cfg Config) (*Command, error) {
	self, err := executable()
	if err != nil {
		return nil, fmt.Errorf("cannot find this program's file: %w", err)
	}
	ends, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		return nil, fmt.Errorf("cannot create a socket for the supervisor: %w", err)
	}
	// The supervisor inherits its end under the number that it has here. ExtraFiles would replace descriptor 3, which the user may
	// have opened for the command.
	syscall.CloseOnExec(ends[0])
	defer syscall.Close(ends[1])
	socket := os.NewFile(uintptr(ends[0]), "supervisor")
	supervisor := &exec.Cmd{
		Path: self, Args: []string{"supervisor", marker, strconv.Itoa(ends[1])}, Env: cfg.Env,
		Stdin: cfg.Stdin, Stdout: cfg.Stdout, Stderr: cfg.Stderr,
		SysProcAttr: &syscall.SysProcAttr{Setpgid: true},
	}
	if err := supervisor.Start(); err != nil {
		socket.Close()
		return nil, fmt.Errorf("cannot start the supervisor: %w", err)
	}
	c := &Command{supervisor: supervisor, socket: socket, requests: gob.NewEncoder(socket)}
	c.send(job{Args: cfg.Args, Lease: cfg.Lease, Notice: cfg.Notice, Grace: cfg.Grace, Group: syscall.Getpgrp()})
	return c, nil
}

func (c *Command) send(message any) {
	_ = c.requests.Encode(message) // it only fails if the supervisor has ended, which Wait reports
}

// Extend lets the lease end after the given time from now. It has no effect once the command is being terminated.
func (c *Command) Extend(lease time.Duration) { c.send(request{Lease: lease}) }

// Signal sends a signal to all processes of the command. Once the first process has ended, the others are terminated.
func (c *Command) Signal(s syscall.Signal) { c.send(request{Signal: s}) }

// Interrupted is like Signal for a signal that the terminal has already sent to the command.
func (c *Command) Interrupted() { c.send(request{Interrupted: true}) }

// Terminate sends SIGTERM to all processes of the command, and SIGKILL after the grace period or at the end of the lease.
func (c *Command) Terminate() { c.send(request{Terminate: true}) }

// Wait waits until all processes of the command have ended. It calls lingering if others still run a second after the first one.
func (c *Command) Wait(lingering func()) (Result, error) {
	defer c.socket.Close()
	replies := gob.NewDecoder(c.socket)
	for {
		var r reply
		if err := replies.Decode(&r); err != nil {
			return Result{}, fmt.Errorf("%w (%v)", ErrDied, c.supervisor.Wait())
		}
		if r.Lingering {
			lingering()
			continue
		}
		err := c.supervisor.Wait()
		if r.StartError != "" {
			err = errors.New(r.StartError)
		}
		return r.Result, err
	}
}
