package devcluster

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// watchEvery is the time between two checks of Watch. It also checks at once when a child ends.
const watchEvery = 250 * time.Millisecond

// ErrStopped is returned when every process has been asked to stop, and has ended.
var ErrStopped = errors.New("the cluster was stopped")

// DiedError is returned if a process ended by itself.
type DiedError struct{ Name string }

// Error implements error.
func (e *DiedError) Error() string { return e.Name + " died" }

// Watch reports what happens to the processes, including those that other runs of kvctl start. It returns nil when
// ctx is done, and ErrStopped when the cluster is stopped. It restarts no process, because a development cluster
// is there to show failures. Only one goroutine may call it at a time.
func (c *Cluster) Watch(ctx context.Context) error {
	tick := time.NewTicker(watchEvery)
	defer tick.Stop()
	var before map[string]observedState
	for {
		st, err := loadState(c.dir)
		if err != nil {
			return err
		}
		now := map[string]observedState{}
		over := true
		for i := range st.Processes {
			p := &st.Processes[i]
			s := observedState{p.PID, p.StartTicks, p.state()}
			now[p.Name] = s
			over = over && s.state == Stopped && p.Stopping
			if b, known := before[p.Name]; !known || b != s {
				c.noticeChange(p, b, s, before == nil)
			}
			if c.opts.Together && s.state == Stopped && p.PID != 0 && !p.Stopping {
				return &DiedError{p.Name}
			}
		}
		if over {
			return ErrStopped
		}
		before = now
		select {
		case <-tick.C:
		case <-c.exited:
		case <-ctx.Done():
			return nil
		}
	}
}

// observedState is the state of a process at one time.
type observedState struct {
	pid        int
	startTicks uint64
	state      string
}

// noticeChange reports what happened between two sightings. before is zero if the process was not known, and first
// is set in the first check.
func (c *Cluster) noticeChange(p *process, before, now observedState, first bool) {
	started := now.pid != before.pid || now.startTicks != before.startTicks
	switch {
	case now.state == Stopped && (p.PID == 0 || p.Stopping):
		// It has not been started yet, or was asked to stop.
	case now.state == Stopped:
		text := fmt.Sprintf("%s died: %s\n%s", p.Name, c.howEnded(p.PID), quoteLog(tail(logPath(c.dir, p.Name), p.LogOffset), logPath(c.dir, p.Name)))
		if !c.opts.Together {
			text += "\nStart it again with: kvctl dev start " + p.Name
		}
		c.noticef("%s", text)
	case first && now.state == Running:
		// As it should be.
	case started && (before.state == Running || before.state == Paused):
		c.noticef("%s died (%s) and was started again (process %d)", p.Name, c.howEnded(before.pid), p.PID)
	case started && now.state == Running:
		c.noticef("%s was started (process %d)", p.Name, p.PID)
	case now.state == Paused:
		c.noticef("%s is paused; continue it with: kvctl dev resume %s", p.Name, p.Name)
	default:
		c.noticef("%s continues", p.Name)
	}
}
