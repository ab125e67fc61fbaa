package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	goredis "github.com/redis/go-redis/v9"
)

// neighbourBench measures a quiet queue while another namespace of its cluster is busy.
type neighbourBench struct {
	partitionBench
}

// busyLoad is a program that uses the namespace busy until it is ended. In its words, ENDPOINT and PORT stand for those of the first node.
type busyLoad struct {
	part, name string
	create     string // flags of the namespace
	words      []string
	// fills is set if the namespace needs records first, and imports if the program reads rows.
	fills, imports bool
}

func kvctlLoad(args string) []string { return strings.Fields("kvctl --endpoints ENDPOINT " + args) }

var busyLoads = []busyLoad{
	{part: "threads", name: "512 threads of puts", words: kvctlLoad("bench -n busy --duration 1h --reads 0 --threads 512")},
	{part: "values", name: "values of 500 KB", words: kvctlLoad("bench -n busy --duration 1h --reads 0 --threads 32 --records 200 --value-bytes 500000")},
	{part: "scripts", name: "32 slow scripts", create: "--redis --partition tag --database-0",
		words: append(strings.Fields("redis-benchmark -p PORT -c 32 -r 1000 -n 100000000 -q EVAL"), "for i = 1, 3000000 do end", "1", "{"+random+"}")},
	{part: "import", name: "an import", words: kvctlLoad("import - --format tsv -n busy"), imports: true},
	{part: "scans", name: "64 threads of scans", words: kvctlLoad("bench -n busy --duration 1h --workload e"), fills: true},
	{part: "exports", name: "exports", words: []string{"sh", "-c", "while kvctl --endpoints ENDPOINT export -n busy; do :; done"}, fills: true},
}

// neighbourRun is what one version has done beside one load.
type neighbourRun struct {
	// alone, median and beside are latencies of the quiet queue in milliseconds: its p99 alone, and its p50 and p99 beside the load.
	alone, median, beside float64
	// busy is how many requests of the load were served in a second.
	busy   float64
	failed int
}

func measureNeighbours(ctx context.Context, args []string) error {
	b := &neighbourBench{}
	b.records = 20_000
	f := b.flags("neighbours")
	parts := f.String("parts", "threads,values,scripts,import,scans,exports,before", "what to measure, separated by commas")
	f.StringVar(&b.before, "before", "", "directory with the programs of another version, to compare with")
	f.IntVar(&b.settings.rounds, "rounds", 3, "how often each load is measured; the result is the median")
	f.DurationVar(&b.duration, "duration", 8*time.Second, "length of a run")
	f.StringVar(&b.picture, "picture", "neighbours.png", "path of the picture")
	if f.Parse(args) != nil {
		return flag.ErrHelp // Parse has printed the error
	}
	t := &table{rows: [][]string{{"beside", "version", "p99 alone, ms", "p50, ms", "p99, ms", "times alone", "failed", "busy, requests/s", "ratio"}}}
	for _, part := range split(*parts) {
		var err error
		switch i := slices.IndexFunc(busyLoads, func(l busyLoad) bool { return l.part == part }); {
		case part == "before":
			err = b.besideBefore(ctx, 3*time.Second)
		case i < 0:
			err = fmt.Errorf("parts %q: want one or more of %s", *parts, f.Lookup("parts").DefValue)
		default:
			err = b.compare(ctx, busyLoads[i], t)
		}
		if err != nil {
			return errors.Join(err, b.leftover)
		}
	}
	if len(b.bars) == 0 {
		return b.leftover
	}
	printTable(t, "One client pushes and pops every 5 ms while another namespace is busy: medians of %d runs of %s", b.settings.rounds, b.duration)
	return errors.Join(b.leftover, b.draw())
}

func (b *neighbourBench) draw() error {
	const title = "Latency of a quiet job queue while another namespace overloads the cluster\nEach pair of bars is one load in the other namespace"
	const unit = "p99 latency of one push and one pop, in milliseconds (lower is better)"
	slices.Reverse(b.bars) // the first one is drawn at the bottom
	return drawBars(b.picture, title, unit, [2]string{"without the load:", "with the load:"}, b.bars, func(millis float64) string { return fmt.Sprintf("%.1f", millis) })
}

// compare adds the rows and bars of a load. Each run has a new cluster, and the versions take turns in going first.
func (b *neighbourBench) compare(ctx context.Context, load busyLoad, t *table) error {
	bins := slices.DeleteFunc([]string{b.bin, b.before}, func(bin string) bool { return bin == "" })
	runs := make([][]neighbourRun, len(bins))
	for turn := range b.settings.rounds * len(bins) {
		version, own := (turn+1)/2%len(bins), kvasirKind
		own.create = func(p place) system {
			p.bin = bins[version]
			return &kvasir{place: p}
		}
		if err := b.on(ctx, own, func(k system) error {
			run, err := b.run(ctx, k.(*kvasir), load)
			runs[version] = append(runs[version], run)
			return err
		}); err != nil {
			return fmt.Errorf("%s: %w", load.name, err)
		}
	}
	of := func(version int, figure func(neighbourRun) float64) float64 {
		var all []float64
		for _, r := range runs[version] {
			all = append(all, figure(r))
		}
		return median(all)
	}
	for v := range bins {
		busy, failed := func(r neighbourRun) float64 { return r.busy }, 0
		for _, r := range runs[v] {
			failed += r.failed
		}
		times := of(v, func(r neighbourRun) float64 { return r.beside / r.alone })
		millis := func(figure func(neighbourRun) float64) string { return fmt.Sprintf("%.1f", of(v, figure)) }
		t.add(load.name, [...]string{"this", "before"}[v], millis(func(r neighbourRun) float64 { return r.alone }), millis(func(r neighbourRun) float64 { return r.median }),
			millis(func(r neighbourRun) float64 { return r.beside }), fmt.Sprintf("%.1f", times), fmt.Sprint(failed), number(of(v, busy)), fmt.Sprintf("%.2f", of(v, busy)/of(len(bins)-1, busy)))
	}
	alone := of(0, func(r neighbourRun) float64 { return r.alone })
	beside := of(0, func(r neighbourRun) float64 { return r.beside })
	b.bars = append(b.bars, comparison{load.name, alone, beside})
	return nil
}

func (b *neighbourBench) run(ctx context.Context, k *kvasir, load busyLoad) (r neighbourRun, err error) {
	err = errors.Join(k.command(ctx, "namespace", "create", "1", "--redis"), k.command(ctx, strings.Fields("namespace create busy "+load.create)...))
	if load.fills && err == nil {
		err = errors.Join(k.command(ctx, strings.Fields("bench -n busy --fill --duration 1s --workload c")...), rest(ctx, 2*time.Second))
	}
	if err = errors.Join(err, rest(ctx, time.Second)); err != nil {
		return r, err
	}
	queue := goredis.NewClient(&goredis.Options{Addr: address(k.redisPort(0)), DB: 1, MaxRetries: -1, ReadTimeout: time.Minute})
	defer queue.Close()
	pushAndPop(ctx, queue, time.Second)
	alone, _ := pushAndPop(ctx, queue, b.duration/2)

	running, end := context.WithCancel(ctx)
	program := load.start(running, k)
	defer func() { end(); <-program }()
	pushAndPop(ctx, queue, 3*time.Second)
	before, err1 := served(ctx, k)
	began := time.Now()
	beside, failed := pushAndPop(ctx, queue, b.duration)
	after, err2 := served(ctx, k)
	if len(program) > 0 {
		err = fmt.Errorf("the load has ended: %w", <-program)
	}
	return neighbourRun{
		alone: alone[len(alone)*99/100], median: beside[len(beside)/2], beside: beside[len(beside)*99/100],
		busy: (after - before - float64(2*len(beside))) / time.Since(began).Seconds(), failed: failed,
	}, errors.Join(err, err1, err2)
}

// pushAndPop returns the milliseconds that each pair of commands has taken, in order.
func pushAndPop(ctx context.Context, queue *goredis.Client, d time.Duration) (millis []float64, failed int) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
		began := time.Now()
		if errors.Join(queue.LPush(ctx, "jobs", "a small job").Err(), queue.RPop(ctx, "jobs").Err()) != nil {
			failed++
		}
		millis = append(millis, time.Since(began).Seconds()*1000)
	}
	slices.Sort(millis)
	return millis, failed
}

// served returns how many requests the nodes have served without an error.
func served(ctx context.Context, k *kvasir) (sum float64, _ error) {
	for node := range replicas {
		metrics, err := k.metrics(ctx, node)
		if err != nil {
			return 0, err
		}
		for name, value := range metrics {
			if strings.HasPrefix(name, `kvasir_coordinator_request_duration_seconds_count{code="OK"`) {
				sum += value
			}
		}
	}
	return sum, nil
}

// start starts the program. The channel gets why it has ended, and is closed then.
func (l busyLoad) start(ctx context.Context, k *kvasir) <-chan error {
	words, replacer := slices.Clone(l.words), strings.NewReplacer("kvctl", filepath.Join(k.bin, "kvctl"), "ENDPOINT", k.endpoint, "PORT", fmt.Sprint(k.redisPort(0)))
	for i, word := range words {
		words[i] = replacer.Replace(word)
	}
	cmd, ended := exec.CommandContext(ctx, words[0], words[1:]...), make(chan error, 1)
	var complaints strings.Builder
	if cmd.Stderr, cmd.WaitDelay = &complaints, time.Second; l.imports {
		cmd.Stdin = &endlessRows{random: rand.NewChaCha8([32]byte{})}
	}
	go func() {
		defer close(ended)
		ended <- fmt.Errorf("%v\n%s", cmd.Run(), lastLines(complaints.String()))
	}()
	return ended
}

// endlessRows are lines of a key and 1,000 letters.
type endlessRows struct {
	random io.Reader
	line   []byte
}

func (e *endlessRows) Read(b []byte) (n int, _ error) {
	for n < len(b) {
		if len(e.line) == 0 {
			e.line = make([]byte, 1018)
			_, _ = e.random.Read(e.line) // it cannot fail
			for i, c := range e.line {
				e.line[i] = 'a' + c%26
			}
			e.line[16], e.line[1017] = '\t', '\n'
		}
		copied := copy(b[n:], e.line)
		n, e.line = n+copied, e.line[copied:]
	}
	return n, nil
}
