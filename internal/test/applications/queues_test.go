package applications

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
)

// peers is the module of the benchmarks, which has the programs for job queues. Each takes a role and a port. As "produce", it queues a job
// for each number that it reads, and then prints "job NUMBER". As "work", it prints that line when it runs the job.
const peers = "../bench/peers"

const workers = 2

// queue drives the producers and workers of a job queue.
type queue struct {
	t         *testing.T
	producers []producer
	mu        struct {
		sync.Mutex
		// runs says how often the workers have run each job.
		runs map[int]int
	}
}

type producer struct {
	input  io.Writer
	queued chan int
}

func startAsynq(t *testing.T, redisPort string) driver {
	root, err := programs.Root()
	must(t, err)
	program := filepath.Join(root, "bin", "peers", "bench-peers")
	if out, err := exec.Command("go", "build", "-C", peers, "-o", program, ".").CombinedOutput(); err != nil {
		t.Fatalf("build the program for asynq: %v: %s", err, out)
	}
	return queueOf(program, "asynq")(t, redisPort)
}

func queueOf(program string, args ...string) func(*testing.T, string) driver {
	return func(t *testing.T, redisPort string) driver {
		command := func(role string) *exec.Cmd {
			cmd := exec.Command(program, slices.Concat(args, []string{role, redisPort})...)
			cmd.Dir, cmd.Env = filepath.Join(peers, "testdata"), append(os.Environ(), "PYTHONDONTWRITEBYTECODE=1")
			return cmd
		}
		q := &queue{t: t}
		q.mu.runs = map[int]int{}
		for range workers {
			jobs := launchForJobs(t, command("work"))
			go q.countRuns(jobs)
		}
		for range clients {
			cmd := command("produce")
			input, err := cmd.StdinPipe()
			must(t, err)
			q.producers = append(q.producers, producer{input, launchForJobs(t, cmd)})
		}
		return q
	}
}

// launchForJobs returns the numbers of the jobs that a command prints. The channel is closed when the command ends.
func launchForJobs(t *testing.T, cmd *exec.Cmd) chan int {
	output, err := cmd.StdoutPipe()
	must(t, err)
	launch(t, cmd)
	jobs := make(chan int, 1)
	go func() {
		defer close(jobs)
		for lines := bufio.NewScanner(output); lines.Scan(); {
			var job int
			if _, err := fmt.Sscanf(lines.Text(), "job %d", &job); err == nil {
				jobs <- job
			}
		}
	}()
	return jobs
}

func (q *queue) countRuns(jobs chan int) {
	for job := range jobs {
		q.mu.Lock()
		q.mu.runs[job]++
		q.mu.Unlock()
	}
}

func (q *queue) runs(job int) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.mu.runs[job]
}

func (q *queue) submit(client, job int) error {
	p := q.producers[client]
	fmt.Fprintln(p.input, job) // a producer that has ended closes its output, too
	select {
	case _, open := <-p.queued:
		if !open {
			return errors.New("the producer has ended")
		}
		return nil
	case <-time.After(patience):
		return errors.New("the producer has not queued the job")
	}
}

func (q *queue) check(_, job int) error {
	for end := time.Now().Add(patience); q.runs(job) == 0; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			return errors.New("no worker has run the job")
		}
	}
	return nil
}

// checkTotal allows repeated jobs, because the libraries send a command again if its reply takes a few seconds.
func (q *queue) checkTotal(jobs int) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for job, runs := range q.mu.runs {
		if runs > 1 {
			q.t.Logf("job %d has run %d times", job, runs)
		}
	}
	if len(q.mu.runs) != jobs {
		return fmt.Errorf("the workers have run %d different jobs, want %d", len(q.mu.runs), jobs)
	}
	return nil
}
