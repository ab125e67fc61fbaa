package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
)

// For a backlog, a program gets one of these roles, and the number of jobs in JOBS. It prints "job begins" before its call, and "job" and
// the length of its queue after that.
//
//	fill    schedules jobs of 1 KB for one moment, or queues them if the program cannot schedule
//	due     has them fall due
//	empty   empties the queue

// maxTries is how often a role may be tried. A library may give up on a call that the cluster then completes.
const maxTries = 10

// workOffBacklogs runs one program after the other, since each would make the others wait, as in one Redis.
func workOffBacklogs(ctx context.Context, k *kvasir, dir string, queues []*jobQueue, jobs int) (errs error) {
	results := table{rows: [][]string{{"program", "jobs", "fall due", "tries", "statistics say", "emptied", "tries", "left"}}}
	for _, q := range queues {
		row := []string{q.name, number(float64(jobs))}
		for _, role := range []string{"fill", "due", "empty"} {
			length, tries, took, err := q.play(ctx, k, dir, role)
			if want := map[string]int{"due": jobs}[role]; err == nil && role != "fill" && length != want {
				err = fmt.Errorf("its queue has %d jobs, want %d", length, want)
			}
			if err != nil {
				errs = errors.Join(errs, fmt.Errorf("%s, %s: %w", q.name, role, err))
			}
			if role != "fill" {
				row = append(row, fmt.Sprintf("%.1f s", took.Seconds()), strconv.Itoa(tries), number(float64(length)))
			}
		}
		results.add(row...)
	}
	printTable(&results, "A backlog in Kvasir; the node that does the work is killed as the jobs fall due, and again as the queue is emptied")
	return errs
}

// play runs a role until it succeeds. The program is connected to a node that stays alive.
func (q *jobQueue) play(ctx context.Context, k *kvasir, dir, role string) (length, tries int, took time.Duration, err error) {
	r, err := k.client.Put(ctx, []byte("probe"), nil, client.Namespace("redis"))
	if err != nil {
		return 0, 0, 0, err
	}
	node := 0
	if r.Coordinator == "node1" {
		node = 1
	}
	var fault sync.WaitGroup
	var began time.Time
	var failure error
	ctx, cancel := context.WithTimeout(ctx, 15*time.Minute)
	defer cancel()
	err = errors.New("it does not succeed")
	q.supervise(ctx, dir, role, strconv.Itoa(k.redisPort(node)), func(_ io.Writer, next func() string) (done bool) {
		if tries++; next() != "" && began.IsZero() {
			if began = time.Now(); role != "fill" {
				fault.Go(func() {
					failure = errors.Join(k.kvctl(ctx, "kill", r.Coordinator), rest(ctx, faultLasts), k.kvctl(ctx, "start", r.Coordinator), k.readProcesses())
				})
			}
		}
		length, err = strconv.Atoi(next())
		return err == nil || role == "fill" || tries == maxTries
	})
	took = time.Since(began)
	fault.Wait()
	return length, tries, took, errors.Join(err, failure)
}
