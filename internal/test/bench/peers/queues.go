package main

import (
	"bufio"
	"context"
	"embed"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// A program for job queues gets a role and a port. As a producer, it queues the number on each line of its input, and prints "job NUMBER" once
// that is acknowledged. As a worker, it prints the same for each job that it runs. Either may end at an error, and is then started again.
//
//go:embed testdata/jobs.py testdata/jobs.rb testdata/jobs.php testdata/backlog.py testdata/backlog.rb
var jobPrograms embed.FS

const (
	// jobInterval paces the producers, so that all are at work during all faults.
	jobInterval = 12 * time.Millisecond
	// A run ends once no job has run for so long. The second time is for programs that take jobs back from dead workers.
	quietTime, recoveryTime = 20 * time.Second, 150 * time.Second
)

// jobQueue is a program with what it has reported.
type jobQueue struct {
	name    string
	command []string
	// recovers is set if a job stays in Redis while it runs, so that a lost reply loses none.
	recovers bool

	workers balancer
	mu      sync.Mutex
	queued  int
	runs    map[string]int
	lastRun time.Time
}

// jobQueues returns the programs. Those in Python and Ruby are in the files with a name.
func jobQueues(file string) []*jobQueue {
	python := func(name string) []string { return []string{"/usr/bin/python3", file + ".py", name} }
	self, _ := os.Executable() // without it, the program fails to start
	return []*jobQueue{
		{name: "Celery", command: python("celery")},
		{name: "Sidekiq", command: []string{"ruby", file + ".rb"}},
		{name: "RQ", command: python("rq")},
		{name: "asynq", command: []string{self, asynqCommand}, recovers: true},
		{name: "Django channels", command: python("channels")},
		{name: "Laravel", command: []string{"php", "jobs.php"}, recovers: true},
	}
}

func measureQueues(ctx context.Context, args []string) (err error) {
	h, results := &harness{}, table{rows: [][]string{{"program", "store", "acknowledged", "never ran", "ran twice", "workers' replies cut off"}}}
	f := h.flags("queues")
	jobs, systems := f.Int("jobs", 10_000, "jobs of each program"), f.String("systems", "kvasir,redis", "the stores, separated by commas")
	backlog := f.Int("backlog", 100_000, "jobs in the backlog of each program, in whole thousands")
	if f.Parse(args) != nil {
		return flag.ErrHelp // Parse has printed the error
	}
	for _, k := range []kind{kvasirKind, redisKind} {
		if !slices.Contains(split(*systems), k.name) || *jobs == 0 {
			continue
		}
		queues := jobQueues("jobs")
		err = errors.Join(err, h.on(ctx, k, func(s system) error {
			return withPrograms(ctx, s.(failing), func(dir string) error { return workOff(ctx, s.(failing), dir, queues, *jobs) })
		}))
		for _, q := range queues {
			lost, twice, cut := q.lost(), 0, int(q.workers.cutOff.Load())
			for _, n := range q.runs {
				twice += min(n-1, 1)
			}
			results.add(q.name, k.name, number(float64(q.queued)), fmt.Sprint(lost), fmt.Sprint(twice), fmt.Sprint(cut))
			if k.name == kvasirKind.name && (lost > cut || lost > 0 && q.recovers) {
				err = errors.Join(err, fmt.Errorf("%s has lost %d jobs", q.name, lost))
			}
		}
	}
	if *jobs > 0 {
		printTable(&results, "Jobs while the server that does the work is killed twice, paused, and replaced")
	}
	if *backlog > 0 {
		err = errors.Join(err, os.Setenv("JOBS", strconv.Itoa(*backlog)), h.on(ctx, kvasirKind, func(s system) error {
			return withPrograms(ctx, s.(failing), func(dir string) error { return workOffBacklogs(ctx, s.(*kvasir), dir, jobQueues("backlog"), *backlog) })
		}))
	}
	return errors.Join(err, h.leftover)
}

// withPrograms prepares a store, and a directory with the programs. That stays after an error.
func withPrograms(ctx context.Context, s failing, use func(dir string) error) error {
	dir, err := os.MkdirTemp("", "kvasir-jobs-")
	if err = errors.Join(err, os.CopyFS(dir, jobPrograms), s.prepare(ctx)); err != nil {
		return err
	}
	if err := use(filepath.Join(dir, "testdata")); err != nil {
		return fmt.Errorf("%w\nthe logs of the programs are in %s", err, dir)
	}
	return os.RemoveAll(dir)
}

// workOff runs all programs side by side, in one database.
func workOff(ctx context.Context, s failing, dir string, queues []*jobQueue, jobs int) error {
	errs := make([]error, len(queues)+1)
	var running sync.WaitGroup
	for i, q := range queues {
		running.Go(func() { errs[i] = q.run(ctx, dir, s, jobs) })
	}
	began := time.Now()
	for i, f := range []fault{killed, killed, paused, replaced} {
		due := began.Add(time.Duration(jobs*(i+1)/6) * jobInterval)
		errs[len(queues)] = errors.Join(errs[len(queues)], rest(ctx, time.Until(due)), s.suffer(ctx, f))
		fmt.Fprintf(os.Stderr, "  after %.0f s, a server was %s\n", time.Since(began).Seconds(), f)
	}
	running.Wait()
	return errors.Join(errs...)
}

func (q *jobQueue) run(ctx context.Context, dir string, s failing, jobs int) error {
	var helpers sync.WaitGroup
	defer helpers.Wait()
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute+4*time.Duration(jobs)*jobInterval)
	defer cancel()
	producerPort, err1 := new(balancer).start(ctx, &helpers, s.route)
	workerPort, err2 := q.workers.start(ctx, &helpers, s.route)
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	q.runs = map[string]int{}
	for range 2 {
		helpers.Go(func() { q.supervise(ctx, dir, "work", workerPort, q.noteRuns) })
	}
	pace := time.Tick(jobInterval)
	q.supervise(ctx, dir, "produce", producerPort, func(in io.Writer, next func() string) (done bool) {
		for ; q.queued < jobs; q.queued++ {
			<-pace
			if fmt.Fprintln(in, q.queued); next() == "" {
				return false
			}
		}
		return true
	})
	for q.lost() > 0 && !q.quiet() && rest(ctx, time.Second) == nil {
	}
	if q.queued < jobs || q.lost() > jobs/2 {
		return fmt.Errorf("%s has queued %d jobs, of which %d have not run", q.name, q.queued, q.lost())
	}
	return nil
}

func (q *jobQueue) noteRuns(_ io.Writer, next func() string) (done bool) {
	for job := next(); job != ""; job = next() {
		q.mu.Lock()
		q.runs[job]++
		q.lastRun = time.Now()
		q.mu.Unlock()
	}
	return false
}

func (q *jobQueue) lost() (n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for job := range q.queued {
		n += 1 - min(q.runs[strconv.Itoa(job)], 1)
	}
	return n
}

func (q *jobQueue) quiet() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return time.Since(q.lastRun) > recoveryTime || time.Since(q.lastRun) > quietTime && !q.recovers
}

// supervise runs the program until talk is done. next returns the next job that it prints, or "" once it has ended.
func (q *jobQueue) supervise(ctx context.Context, dir, role, port string, talk func(in io.Writer, next func() string) (done bool)) {
	for done := false; !done && rest(ctx, 200*time.Millisecond) == nil; {
		cmd := exec.CommandContext(ctx, q.command[0], slices.Concat(q.command[1:], []string{role, port})...)
		log, err1 := os.OpenFile(filepath.Join(dir, q.name+".log"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o600)
		in, err2 := cmd.StdinPipe()
		out, err3 := cmd.StdoutPipe()
		cmd.Dir, cmd.Stderr = dir, log
		if err := errors.Join(err1, err2, err3, cmd.Start(), log.Close()); err != nil {
			fmt.Fprintf(os.Stderr, "cannot start %s: %v\n", q.name, err)
			return
		}
		lines := bufio.NewScanner(out)
		done = talk(in, func() string {
			for lines.Scan() {
				if job, is := strings.CutPrefix(lines.Text(), "job "); is {
					return job
				}
			}
			return ""
		})
		_, _ = cmd.Process.Kill(), cmd.Wait() // its log says why it has ended
	}
}
