// Command kvctl talks to a Kvasir cluster, or runs one on this machine. Its commands are in package cli.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"golang.org/x/term"

	"github.com/kvasirdb/kvasir/cmd/internal/process"
	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/sys/supervisor"
)

func main() {
	supervisor.Main() // kvctl lock starts this program again to supervise its command
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends kvctl at once
	os.Exit(run(ctx))
}

func run(ctx context.Context) int {
	// Without a home directory there are no contexts, and not every command needs them.
	configDir, _ := connect.DefaultConfigDir()
	self, err := os.Executable()
	if err != nil {
		fmt.Fprintf(os.Stderr, "kvctl: cannot find its own directory: %s\n", err)
		return 1
	}
	app := &cli.App{
		Stdin:       os.Stdin,
		Stdout:      os.Stdout,
		Stderr:      os.Stderr,
		InTerminal:  term.IsTerminal(int(os.Stdin.Fd())),
		Terminal:    term.IsTerminal(int(os.Stdout.Fd())),
		ErrTerminal: term.IsTerminal(int(os.Stderr.Fd())),
		Size:        terminalSize,
		RawTerminal: rawTerminal,
		Getenv:      os.Getenv,
		ConfigDir:   configDir,
		BinDir:      filepath.Dir(self),
		Software:    process.Software(),
	}
	return app.Run(ctx, os.Args[1:])
}

// terminalSize returns the size of the terminal of stdout, or else of stderr.
func terminalSize() (columns, rows int) {
	for _, f := range []*os.File{os.Stdout, os.Stderr} {
		if columns, rows, err := term.GetSize(int(f.Fd())); err == nil {
			return columns, rows
		}
	}
	return 0, 0
}

// rawTerminal implements cli.App.RawTerminal.
func rawTerminal() (restore func(), _ error) {
	was, err := term.MakeRaw(int(os.Stdin.Fd()))
	if err != nil {
		return nil, err
	}
	return func() { _ = term.Restore(int(os.Stdin.Fd()), was) }, nil // it only fails if the terminal has been closed
}
