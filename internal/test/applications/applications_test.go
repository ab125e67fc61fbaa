// Package applications runs other people's software, unchanged, against a Redis namespace that is sharded and grows. The applications
// know only the Redis port of one node. The tests judge them by their own results.
package applications

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
)

// clients is how many units of work an application gets at once.
const clients = 4

// patience is far more than a unit of work needs on a busy machine, also while a node is replaced as a proposer.
const patience = 2 * time.Minute

// driver gives a running application numbered units of work. Each client, counted from 0, makes one call at a time.
type driver interface {
	// submit returns when the application has acknowledged a unit.
	submit(client, unit int) error
	// check returns an error unless the application has the result of an acknowledged unit.
	check(client, unit int) error
	// checkTotal returns an error unless the application has counted as many units as it has acknowledged.
	checkTotal(units int) error
}

type application struct {
	name string
	// unit says what a unit of work is.
	unit string
	// batch is the number of units in a measurement.
	batch int
	start func(t *testing.T, redisPort string) driver
}

var applications = []application{
	{"Sidekiq", "a job", 300, queueOf("ruby", "jobs.rb")},
	{"Celery", "a job", 300, queueOf("/usr/bin/python3", "jobs.py", "celery")},
	{"RQ", "a job", 150, queueOf("/usr/bin/python3", "jobs.py", "rq")},
	{"asynq", "a job", 300, startAsynq},
	{"rspamd", "a message learned and classified", 60, startRspamd},
	{"Kamailio", "a user registered, renewed and looked up", 300, startKamailio},
	{"stand-in for Ohm", "an object saved, its duplicate refused, and found", 300, startObjects},
}

// running is an application that has been started.
type running struct {
	application
	driver
	// units is the number of the last unit that was submitted. The first has the number 1.
	units atomic.Int64
}

// chosen returns the applications whose names match the regular expression in KVASIR_APPLICATIONS.
func chosen(t *testing.T) []application {
	pattern, err := regexp.Compile(os.Getenv("KVASIR_APPLICATIONS"))
	must(t, err)
	if pattern.String() == "" {
		t.Skip("make test-applications installs the applications, and runs them")
	}
	matching := slices.DeleteFunc(slices.Clone(applications), func(a application) bool { return !pattern.MatchString(a.name) })
	if len(matching) == 0 {
		t.Fatalf("no application matches %s", pattern)
	}
	return matching
}

// startAll returns when each application has completed some units, and so has opened its connections.
func startAll(t *testing.T, list []application, redisPort string) (all []*running) {
	for _, a := range list {
		all = append(all, &running{application: a, driver: a.start(t, redisPort)})
	}
	for _, r := range all {
		must(t, r.work(2*clients))
	}
	return all
}

// work submits further units as fast as the application takes them, and then checks them.
func (r *running) work(units int) error {
	first := int(r.units.Add(int64(units))) - units + 1
	if err := r.each(first, units, r.submit); err != nil {
		return err
	}
	return r.each(first, units, r.check)
}

// checkAll checks every unit since the start of the application.
func (r *running) checkAll() error {
	units := int(r.units.Load())
	if err := r.each(1, units, r.check); err != nil {
		return err
	}
	if err := r.checkTotal(units); err != nil {
		return fmt.Errorf("%s: %w", r.name, err)
	}
	return nil
}

// each divides a range of units among the clients.
func (r *running) each(first, units int, do func(client, unit int) error) error {
	var group errgroup.Group
	for client := range clients {
		group.Go(func() error {
			for unit := first + client; unit < first+units; unit += clients {
				if err := do(client, unit); err != nil {
					return fmt.Errorf("%s, unit %d: %w", r.name, unit, err)
				}
			}
			return nil
		})
	}
	return group.Wait()
}

// keepBusy submits and checks units until stop is called. The pauses leave processor time for the change of the cluster.
func keepBusy(t *testing.T, all []*running) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var busy sync.WaitGroup
	for _, r := range all {
		pause := 4 * time.Minute / time.Duration(r.batch)
		for client := range clients {
			busy.Go(func() {
				time.Sleep(pause * time.Duration(client) / clients)
				for ; ctx.Err() == nil; time.Sleep(pause) {
					unit := int(r.units.Add(1))
					err := r.submit(client, unit)
					if err == nil {
						err = r.check(client, unit)
					}
					if err != nil {
						t.Errorf("%s, unit %d: %v", r.name, unit, err)
						return
					}
				}
			})
		}
	}
	stop = func() {
		cancel()
		busy.Wait()
	}
	t.Cleanup(stop)
	return stop
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
