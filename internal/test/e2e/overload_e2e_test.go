package e2e

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// counted counts what becomes of operations.
type counted struct {
	ycsb.Store
	overloaded, late, other atomic.Int64
	// others are the first few of the other failures.
	others sync.Map
}

func (c *counted) Read(ctx context.Context, key []byte) error {
	return c.count(c.Store.Read(ctx, key))
}

func (c *counted) Write(ctx context.Context, key, value []byte) error {
	return c.count(c.Store.Write(ctx, key, value))
}

func (c *counted) count(err error) error {
	switch {
	case err == nil, errors.Is(err, ycsb.ErrNotFound):
	case errors.Is(err, client.ErrOverloaded):
		c.overloaded.Add(1)
	case errors.Is(err, client.ErrTimeout), reason(err) == kverror.ReasonTooLate: // by the caller's deadline, or for a write to begin
		c.late.Add(1)
	default:
		if c.other.Add(1) <= 20 {
			c.others.Store(err.Error(), nil)
		}
	}
	return err
}

func keys(m *sync.Map) iter.Seq[any] {
	return func(yield func(any) bool) { m.Range(func(k, _ any) bool { return yield(k) }) }
}

func reason(err error) string {
	var e *client.Error
	if errors.As(err, &e) {
		return e.Reason
	}
	return ""
}

// What becomes of a cluster of which four times as much is asked as it can do: a table for
// docs/internals/measurements.md. The nodes have a quarter of a core together, so that the load, which has
// the last one, reaches that.
func TestE2EOverload(t *testing.T) {
	if !full {
		t.Skip("measures; in make e2e")
	}
	r := start(t, 3, 1)
	last, rest := lastCore(t)
	var nodes []int
	for _, p := range r.status() {
		setCores(t, p.PID, rest)
		if p.Role == devcluster.RoleData {
			nodes = append(nodes, p.PID)
		}
	}
	holdTo(t, 0.25, nodes)
	setCores(t, os.Getpid(), last)
	defer func() { setCores(t, os.Getpid(), allCores(t)) }()
	workload, err := ycsb.Core("a")
	if err != nil {
		t.Fatal(err)
	}
	run := func(threads int, target float64, d time.Duration) (ycsb.Result, *counted) {
		t.Helper()
		s := &counted{Store: ycsb.Kvasir(r.client())}
		cfg := ycsb.Config{
			Stores: []ycsb.Store{s}, Threads: threads, Duration: d, Workload: workload, Target: target, Records: 20_000, ValueBytes: 1024, Timeout: time.Second,
		}
		res, err := ycsb.Run(context.Background(), cfg, nil)
		if err != nil {
			t.Fatal(err)
		}
		return res, s
	}
	fill := ycsb.Config{Stores: []ycsb.Store{ycsb.Kvasir(r.client())}, Threads: 8, Operations: 1, Workload: workload, Records: 20_000, ValueBytes: 1024}
	if err := ycsb.Fill(context.Background(), fill); err != nil {
		t.Fatal(err)
	}
	// The peak is the most that is done with no operation failing, and as a median, for what a
	// machine that others share can do changes by the second.
	var peak ycsb.Result
	most := 0 // threads
	for _, threads := range []int{32, 64, 128, 256} {
		var tries []ycsb.Result
		failed := int64(0)
		for range 3 {
			res, _ := run(threads, 0, 4*time.Second)
			tries, failed = append(tries, res), failed+int64(res.Errors)
		}
		slices.SortFunc(tries, func(a, b ycsb.Result) int { return cmp.Compare(a.PerSecond, b.PerSecond) })
		t.Logf("%d threads: %.0f, %.0f, %.0f operations/s, %d failed", threads, tries[0].PerSecond, tries[1].PerSecond, tries[2].PerSecond, failed)
		if failed == 0 && tries[1].PerSecond > peak.PerSecond {
			peak, most = tries[1], threads
		}
	}
	before := resident(nodes)

	const factor = 4
	largest := before
	ctx, cancel := context.WithCancel(context.Background())
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		for ctx.Err() == nil {
			largest = max(largest, resident(nodes))
			time.Sleep(500 * time.Millisecond)
		}
	}()
	over, s := run(3000, factor*peak.PerSecond, time.Minute)
	cancel()
	<-watched
	ended := time.Now()
	var after ycsb.Result
	for after.PerSecond < 0.9*peak.PerSecond || after.Errors > 0 {
		if time.Since(ended) > 30*time.Second {
			t.Fatalf("30 s after the overload %.0f operations/s succeed and %d failed (%s)", after.PerSecond, after.Errors, after.FirstError)
		}
		after, _ = run(most, 0, 3*time.Second)
	}
	asked := float64(over.Operations+over.Errors) / over.Elapsed.Seconds()
	var table strings.Builder
	fmt.Fprintln(&table, "| | operations/s | read p50, p99 | update p50, p99 | refused as overloaded | too late | failed otherwise | largest node |\n|---|---|---|---|---|---|---|---|")
	row := func(what string, res ycsb.Result, s *counted, bytes int64) {
		ms := func(k ycsb.Kind) string {
			return fmt.Sprintf("%.0f, %.0f ms", float64(res.Kinds[k].P50)/1e3, float64(res.Kinds[k].P99)/1e3)
		}
		fmt.Fprintf(&table, "| %s | %.0f | %s | %s | %d | %d | %d | %d MiB |\n", what, res.PerSecond, ms(ycsb.Read), ms(ycsb.Update), s.overloaded.Load(), s.late.Load(), s.other.Load(), bytes>>20)
	}
	row(fmt.Sprintf("as much as %d threads get done", most), peak, &counted{}, before)
	row(fmt.Sprintf("%.1f times as much asked", asked/peak.PerSecond), over, s, largest)
	row(fmt.Sprintf("as before, %.0f s later", time.Since(ended).Seconds()), after, &counted{}, resident(nodes))
	t.Logf("goodput %.2f of the peak\n%s", over.PerSecond/peak.PerSecond, table.String())
	t.Logf("failed otherwise: %q", slices.Collect(keys(&s.others)))
	if s.overloaded.Load() == 0 {
		t.Error("nothing was refused as overloaded")
	}
	if n := s.other.Load(); n > s.overloaded.Load()/100 {
		t.Errorf("%d operations failed for other reasons", n)
	}
	if over.PerSecond < 0.7*peak.PerSecond {
		t.Errorf("%.0f operations/s succeeded, less than 70%% of %.0f", over.PerSecond, peak.PerSecond)
	}
}

// holdTo lets processes have so many cores together, in slices of 10 ms.
func holdTo(t *testing.T, cores float64, pids []int) {
	t.Helper()
	const period = 10_000 // µs
	quota := strconv.Itoa(int(cores * period))
	group, limits := "/sys/fs/cgroup/cpu", map[string]string{"cpu.cfs_period_us": strconv.Itoa(period), "cpu.cfs_quota_us": quota}
	if _, err := os.Stat("/sys/fs/cgroup/cgroup.controllers"); err == nil {
		group, limits = "/sys/fs/cgroup", map[string]string{"cpu.max": quota + " " + strconv.Itoa(period)}
	}
	parent := filepath.Join(group, "cgroup.procs")
	group = filepath.Join(group, fmt.Sprint("kvasir-test-", os.Getpid()))
	write := func(path, text string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Mkdir(group, 0o755); err != nil {
		t.Skipf("it takes a control group, and so root: %v", err)
	}
	t.Cleanup(func() {
		for _, pid := range pids {
			write(parent, strconv.Itoa(pid))
		}
		if err := os.Remove(group); err != nil {
			t.Error(err)
		}
	})
	for file, text := range limits {
		write(filepath.Join(group, file), text)
	}
	for _, pid := range pids {
		write(filepath.Join(group, "cgroup.procs"), strconv.Itoa(pid))
	}
}

// resident returns the memory of the largest of some processes, in bytes.
func resident(pids []int) (most int64) {
	for _, pid := range pids {
		var size, pages int64
		if b, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid)); err == nil {
			fmt.Sscan(string(b), &size, &pages)
		}
		most = max(most, pages*int64(os.Getpagesize()))
	}
	return most
}
