// Package bench has kvctl bench, which puts the load of package ycsb on a cluster.
package bench

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"math"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// benchFlags are the flags of bench.
type benchFlags struct {
	terminal.RecordFlags
	ycsb.Config
	// workload is a letter, or "" with --reads.
	workload   string
	fill, keep bool
}

func Bench(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	f := &benchFlags{workload: "a"}
	var reads float64
	var distribution ycsb.Distribution
	cmd := &cobra.Command{
		Use:   "bench",
		Short: "Benchmark a cluster with the YCSB workloads",
		Long: `Sends requests through the client library, and prints operations per second and latencies. These are
the core workloads of YCSB:

  a  half reads, half updates             d  95% reads of new records, 5% inserts
  b  95% reads, 5% updates                e  95% scans of 1 to 100 records, 5% inserts
  c  only reads                           f  half reads, half read-modify-writes

Some records are requested more often than others (zipfian; with d the newest ones). --distribution
changes that.

Each of the --threads sends its next operation when its previous one has been answered. With
--target, operations start at that rate, and latencies count from the time at which an operation was
due: an operation that waits for a slow one is slow as well.

The command creates a temporary namespace, kvctl-bench-..., with the settings of the namespace
default. It stores the records there, measures, and drops the namespace, also after Ctrl-C or an
error. The namespace remains if you pass --keep, or if kvctl is killed (see kvctl namespace ls).
Several benchmarks can run at the same time.

With -n NAME, the benchmark uses an existing namespace, and its records remain there afterwards.
Their keys are "user" followed by 16 digits. Reads only find records that were stored before, so
start with --fill.

The benchmark uses the namespace's quorums, replicas and read repair. Each replica that acknowledges
a write has it on disk.`,
		Example: `  kvctl bench                                    # workload a
  kvctl bench --workload c -r one --threads 16
  kvctl bench --workload b --target 2000 --duration 1m
  kvctl bench --reads 0 --distribution uniform -o json
  kvctl bench -n orders-test --fill              # in an existing namespace, which keeps the records`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if cmd.Flags().Changed("reads") {
				f.Workload, f.workload = ycsb.Mix(reads, ycsb.Zipfian), ""
			}
			if distribution != "" {
				f.Workload.Distribution = distribution
			}
			if f.Namespace == "" {
				return benchAlone(cmd.Context(), term, cluster, f)
			}
			if f.keep {
				return terminal.Usagef("--keep cannot be combined with -n: the records remain in namespace %s anyway", f.Namespace)
			}
			return runBench(cmd.Context(), term, cluster, f)
		},
	}
	f.AddWrite(cmd)
	f.AddRead(cmd)
	fl := cmd.Flags()
	fl.VarP(terminal.NameFlag(&f.Namespace, ""), "namespace", "n",
		"existing namespace to measure in, which keeps the records (default: a new one, which is dropped at the end)")
	fl.BoolVar(&f.keep, "keep", false, "do not drop the new namespace at the end")
	f.Threads, f.Records, f.ValueBytes = 64, 100_000, 1024
	f.Workload, _ = ycsb.Core(f.workload)
	fl.Var(&terminal.Value[ycsb.Workload]{Target: &f.Workload, Kind: "letter", Text: f.workload, Parse: func(s string) (ycsb.Workload, error) {
		f.workload = s
		return ycsb.Core(s)
	}}, "workload", "a to f")
	fl.Var(terminal.ChanceFlag(&reads), "reads", "share of reads, 0 to 1, in place of a workload; the rest are updates")
	cmd.MarkFlagsMutuallyExclusive("workload", "reads")
	fl.Var(&terminal.Value[ycsb.Distribution]{Target: &distribution, Kind: "name", Text: "", Parse: func(s string) (ycsb.Distribution, error) {
		if d := ycsb.Distribution(s); slices.Contains(ycsb.Distributions, d) {
			return d, nil
		}
		return "", errors.New("want uniform, zipfian or latest")
	}}, "distribution", "which records are requested: uniform, zipfian or latest (default the workload's)")
	fl.Var(terminal.DurationFlag(&f.Duration, 10*time.Second, time.Millisecond), "duration", "how long to measure")
	fl.Var(terminal.CountFlag(&f.Threads, 1, 100_000), "threads", "operations in progress at the same time (default 64)")
	fl.Var(rateFlag(&f.Target), "target", "operations per second (default as many as are answered)")
	fl.Var(terminal.CountFlag(&f.Records, 1, math.MaxInt32), "records", "number of records (default 100000)")
	fl.Var(terminal.SizeFlag(&f.ValueBytes, 16<<20), "value-bytes", "size of a value (default 1024)")
	fl.BoolVar(&f.fill, "fill", false, "store every record first, so that reads find them; always done without -n")
	return cmd
}

// rateFlag is a number greater than 0.
func rateFlag(target *float64) pflag.Value {
	return &terminal.Value[float64]{Target: target, Kind: "rate", Text: "", Parse: func(s string) (float64, error) {
		r, err := strconv.ParseFloat(s, 64)
		if err != nil || !(r > 0) || math.IsInf(r, 0) {
			return 0, errors.New("want a number above 0")
		}
		return r, nil
	}}
}

// benchAlone measures in a namespace of its own.
func benchAlone(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, f *benchFlags) (err error) {
	// A terminal that is closed ends the bench in order, as Ctrl-C does.
	ctx, release := signal.NotifyContext(ctx, syscall.SIGHUP)
	defer release()
	if f.Namespace, err = createBenchNamespace(ctx, cluster); err != nil {
		return err
	}
	defer func() {
		if f.keep {
			term.Sayf("The records are in namespace %[1]s. To measure with them again: kvctl bench -n %[1]s. "+
				"To drop them: kvctl namespace drop %[1]s --yes", f.Namespace)
			return
		}
		err = errors.Join(err, dropBenchNamespace(cluster, f.Namespace))
	}()
	f.fill = true
	return runBench(ctx, term, cluster, f)
}

// runBench measures in an existing namespace.
func runBench(ctx context.Context, term *terminal.Terminal, cluster *connect.Connection, f *benchFlags) error {
	if t, err := cluster.Topology(ctx); err != nil {
		return err
	} else if t.Namespace(f.Namespace) == nil && !t.Partial { // a short run could end before the first operation has failed
		return topology.ErrNamespaceNotFound(f.Namespace)
	}
	c, err := cluster.OpenClient(ctx, cluster.Timeout)
	if err != nil {
		return err
	}
	defer c.Close()
	defer term.ShowProgress("")
	f.Stores, f.Timeout = []ycsb.Store{ycsb.Kvasir(c, f.Options()...)}, cluster.Timeout
	f.Seed = uint64(time.Now().UnixNano()) // with the keys of the last run, it would only measure the caches
	if f.fill {
		term.ShowProgress(fmt.Sprintf("storing %s records first", display.CountText(f.Records)))
		err := ycsb.Fill(ctx, f.Config)
		if ctx.Err() != nil {
			return terminal.InterruptedError{Text: "interrupted before all records were stored, so nothing was measured"}
		}
		if err != nil {
			return fmt.Errorf("cannot store the records: %w", err)
		}
	}
	last := ycsb.Progress{}
	res, err := ycsb.Run(ctx, f.Config, func(p ycsb.Progress) {
		text := fmt.Sprintf("%s  %s operations/s", display.DurationText(p.Elapsed.Round(time.Second)), display.CountText(p.Done-last.Done))
		if p.Failed > 0 {
			text += fmt.Sprintf(", %s failed so far", display.CountText(p.Failed))
		}
		term.ShowProgress(text)
		last = p
	})
	term.ShowProgress("")
	if err != nil {
		return err
	}
	if err := term.Print(f.document(res), func(w io.Writer) { f.write(w, res) }); err != nil {
		return err
	}
	if res.Errors > 0 {
		return fmt.Errorf("%s operations failed; the first error: %s", display.CountText(res.Errors), res.FirstError)
	}
	return nil
}

func (f *benchFlags) document(res ycsb.Result) display.Object {
	latencies := map[string]display.Object{} // of the kinds of operations that were sent
	ms := func(us int64) float64 { return float64(us) / 1000 }
	for k, l := range res.Kinds {
		if l.Count > 0 {
			latencies[ycsb.Kind(k).String()] = display.Object{
				"count", l.Count, "mean_ms", math.Round(l.Mean) / 1000, "p50_ms", ms(l.P50), "p90_ms", ms(l.P90),
				"p99_ms", ms(l.P99), "p999_ms", ms(l.P999), "max_ms", ms(l.Max),
			}
		}
	}
	return display.Object{
		"namespace", f.Namespace, "workload,omitempty", f.workload, "distribution", f.Workload.Distribution, "threads", f.Threads,
		"target_per_second,omitempty", f.Target, "value_bytes", f.ValueBytes, "records", f.Records,
		"elapsed_ms", math.Round(res.Elapsed.Seconds() * 1000), "operations", res.Operations, "per_second", math.Round(res.PerSecond),
		"latencies", latencies, "reads_not_found", res.NotFound, "errors", res.Errors, "overdue", res.Overdue,
	}
}

func (f *benchFlags) write(w io.Writer, res ycsb.Result) {
	if f.workload != "" {
		fmt.Fprintf(w, "workload %s: ", f.workload)
	}
	fmt.Fprintf(w, "%s operations/s over %s", display.CountText(int64(res.PerSecond)), display.DurationText(res.Elapsed))
	if f.Target > 0 {
		fmt.Fprintf(w, ", target %s", display.CountText(int64(f.Target)))
	}
	fmt.Fprintf(w, "; %d threads, %s records, %s, values of %s\n\n",
		f.Threads, display.CountText(f.Records), f.Workload.Distribution, display.SizeText(f.ValueBytes))
	t := display.NewTable("", ">COUNT", ">MEAN", ">P50", ">P90", ">P99", ">P99.9", ">MAX")
	for k, l := range res.Kinds {
		if l.Count == 0 {
			continue
		}
		us := func(n int64) string { return display.DurationText(time.Duration(n) * time.Microsecond) }
		t.Add(ycsb.Kind(k).String(), display.CountText(l.Count), us(int64(l.Mean)), us(l.P50), us(l.P90), us(l.P99), us(l.P999), us(l.Max))
	}
	t.Write(w)
	if res.Overdue > 0 {
		fmt.Fprintf(w, "\n%s operations were due and never started: the cluster does not reach the target\n", display.CountText(res.Overdue))
	}
	if res.NotFound > 0 {
		fmt.Fprintf(w, "\n%s reads found nothing: --fill stores every record first\n", display.CountText(res.NotFound))
	}
}

// BenchPrefix begins the names of the namespaces that benches create.
const BenchPrefix = "kvctl-bench-"

// createBenchNamespace creates a namespace for one bench, and returns its unique name. It has the settings of the
// namespace default, so that the results are the same as there.
func createBenchNamespace(ctx context.Context, cluster *connect.Connection) (string, error) {
	t, err := cluster.FormedTopology(ctx)
	if err != nil {
		return "", err
	}
	model, err := connect.NamespaceOf(t, topology.DefaultNamespace)
	if err != nil {
		return "", err
	}
	name, settings := BenchPrefix+strings.ToLower(rand.Text()[:8]), t.SettingsLike(model).Proto()
	settings.Conditional, settings.Partition, settings.ProposerRegion = nil, nil, nil
	if feed := model.Feed; feed.On() {
		settings.FeedMs, settings.FeedValues = new(uint64(feed.Keep.Milliseconds())), new(!feed.KeysOnly)
	}
	_, err = cluster.Leader().CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{Name: name, Settings: settings})
	if err == nil {
		return name, nil
	}
	why := terminal.Reworded(err, "cannot create a namespace for the bench: %s. "+
		"To measure in an existing namespace, which keeps the records, use -n NAME", err)
	if kverror.AsError(err).NothingDone() {
		return "", why
	}
	return "", errors.Join(why, dropBenchNamespace(cluster, name)) // it may have been created in spite of the error
}

const (
	// dropPatience is how long a bench tries to drop its namespace, because the orchestrators may be electing a
	// leader. dropPause is the time between two attempts.
	dropPatience = 10 * time.Second
	dropPause    = 200 * time.Millisecond
)

// dropBenchNamespace drops the namespace of a bench, even after an interrupt, which has ended all other contexts.
func dropBenchNamespace(cluster *connect.Connection, name string) error {
	ctx, cancel := context.WithTimeout(context.Background(), dropPatience)
	defer cancel()
	for {
		_, err := cluster.Leader().DropNamespace(ctx, &adminv1.DropNamespaceRequest{Name: name})
		e := kverror.AsError(err)
		if err == nil || e.Code == codes.NotFound { // an earlier attempt, whose answer was lost, has dropped it
			return nil
		}
		if e.Code != codes.Unavailable && e.Code != codes.DeadlineExceeded || !terminal.Sleep(ctx, dropPause) {
			return terminal.Reworded(err, "cannot drop the namespace %s with the records of the bench: %s. Drop it with: kvctl namespace drop %s --yes",
				name, err, name)
		}
	}
}
