package process

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/cmd/internal/shutdown"
)

// closeTimeout is how long a stop may take besides the wait for requests. The units and the chart allow for the longest drain_timeout
// before they kill a process, so it has to end a stop that hangs by itself.
const closeTimeout = time.Minute

// endInTime returns the result of serve, or an error if it has not returned within timeout after the end of ctx.
func endInTime(ctx context.Context, timeout time.Duration, serve func() error) error {
	result := make(chan error, 1)
	go func() { result <- serve() }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-result:
		return err
	case <-time.After(timeout):
		return fmt.Errorf("the stop has not finished within %s: ending as after a crash, which loses nothing that was acknowledged; check the disk", timeout)
	}
}

func (p Program[C]) stopNowCommand(read func() (settings[C], error)) *cobra.Command {
	return &cobra.Command{
		Use: "stop-now", Short: "Make a server that is waiting to stop (stop_wait) stop now; requests may then fail", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			s, err := read()
			if err != nil {
				return err
			}
			cfg, _ := p.Shutdown(&s.cfg)
			return shutdown.StopNow(cmd.Context(), cfg)
		},
	}
}

// stopNowText returns the command line of stop-now for a process with this --config.
func (p Program[C]) stopNowText(file string) string {
	if file == "" {
		return p.Name + " stop-now"
	}
	return p.Name + " stop-now --config " + file
}
