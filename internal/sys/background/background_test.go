package background

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

func TestOnlyLongTasksAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tasks := NewTasks()
		task := tasks.Begin()
		work := func(d time.Duration) {
			for range d / timeSlice {
				time.Sleep(timeSlice)
				task.Step(clockBytes)
			}
		}
		if work(countedAfter / 2); tasks.Running() != 0 {
			t.Error("a short task is counted")
		}
		if work(countedAfter); tasks.Running() != 1 || !chans.IsClosed(tasks.Rose()) {
			t.Errorf("%d tasks are counted, or nobody was told", tasks.Running())
		}
		task.End()
		task.End()
		if running, peak, next := tasks.Running(), tasks.TakePeak(), tasks.TakePeak(); running != 0 || peak != 1 || next != 0 {
			t.Errorf("after the end: %d running, and peaks of %d and %d, want 0, 1 and 0", running, peak, next)
		}
	})
}
