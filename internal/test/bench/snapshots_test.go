package bench_test

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
)

const (
	snapshotValueBytes = 100
	// countedWrites are made for each count of rounds and bytes.
	countedWrites = 6000
)

// TestSnapshots compares the programs in KVASIR_BIN with those in KVASIR_BEFORE. Both clusters run at once, and are measured in turn.
func TestSnapshots(t *testing.T) {
	records, err := strconv.Atoi(os.Getenv("KVASIR_RECORDS"))
	if err != nil {
		t.Skip("KVASIR_RECORDS says how many records to scan, or is 0 for the other measurements; it asserts nothing")
	}
	dir, err := os.MkdirTemp("/var/tmp", "kvasir-snapshots-") // on a disk
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	var both [2]*processes
	for i, bin := range []string{os.Getenv("KVASIR_BIN"), os.Getenv("KVASIR_BEFORE")} {
		both[i] = startClusterOf(t, bin, filepath.Join(dir, fmt.Sprint(i)), 3)
		for _, flags := range []string{"key", "none --partition none", "watched --feed 10m", "large --partition none"} {
			args := append([]string{"--endpoints", both[i].nodes[0].ClientAddr, "namespace", "create"}, strings.Fields(flags+" --conditional")...)
			if out, err := exec.Command(filepath.Join(bin, "kvctl"), args...).CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
		}
	}
	w := &tables{}
	if records == 0 {
		compareWrites(t, w, both)
		compareOrderedChanges(t, w, both)
		timeSnapshots(t, w, both[0])
	} else {
		compareScans(t, w, both, records)
		compareShortScans(t, w, both)
	}
	t.Log(w)
}

// requestFunc makes a request for some random keys of a namespace.
type requestFunc func(c *client.Client, rng *rand.Rand, in client.CallOption) error

func putRandom(c *client.Client, rng *rand.Rand, in client.CallOption) error {
	_, err := c.Put(context.Background(), fmt.Append(nil, "user", rng.IntN(100_000)), randomValue(rng)[:snapshotValueBytes], in)
	return err
}

func transferRandom(c *client.Client, rng *rand.Rand, in client.CallOption) error {
	_, err := c.Commit(context.Background(), []client.Operation{
		{Key: fmt.Append(nil, "payer", rng.IntN(100_000)), Increment: true, By: -1}, {Key: fmt.Append(nil, "payee", rng.IntN(100_000)), Increment: true, By: 1},
	}, in)
	return err
}

// repeatWhile has some threads make requests until more returns false for their number of them. It returns how long each request has taken.
func (c *processes) repeatWhile(t *testing.T, namespace string, threads int, request requestFunc, more func(made int) bool) (took []time.Duration) {
	var mu sync.Mutex
	var running sync.WaitGroup
	for range threads {
		running.Go(func() {
			rng := rand.New(rand.NewPCG(rand.Uint64(), 1))
			for made := 0; more(made); made++ {
				began := time.Now()
				if err := request(c.Client, rng, client.Namespace(namespace)); err != nil {
					t.Error(err)
				}
				mu.Lock()
				took = append(took, time.Since(began))
				mu.Unlock()
			}
		})
	}
	running.Wait()
	return took
}

// transferring makes transfers until the result is called, which returns how long each has taken.
func (c *processes) transferring(t *testing.T, namespace string) (stop func() []time.Duration) {
	ctx, cancel := context.WithCancel(t.Context())
	took := make(chan []time.Duration)
	go func() {
		took <- c.repeatWhile(t, namespace, 4, transferRandom, func(int) bool { return ctx.Err() == nil })
	}()
	return func() []time.Duration {
		cancel()
		return <-took
	}
}

var (
	writtenBytes = regexp.MustCompile(`wchar: (\S+)`)
	paxosRounds  = regexp.MustCompile(`\nkvasir_conditional_rounds_sum (\S+)`)
)

// counts returns the nodes' Paxos rounds, and the bytes that they have written to disks and sockets.
func (c *processes) counts(t *testing.T) (rounds, bytes float64) {
	number := func(pattern *regexp.Regexp, text []byte, err error) float64 {
		found := pattern.FindSubmatch(text)
		if err != nil || found == nil {
			t.Fatalf("no %s: %v", pattern, err)
		}
		n, _ := strconv.ParseFloat(string(found[1]), 64)
		return n
	}
	for _, n := range c.nodes {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", n.PID))
		bytes += number(writtenBytes, text, err)
		resp, err := http.Get("http://" + n.AdminAddr + "/metrics")
		if err != nil {
			t.Fatal(err)
		}
		text, err = io.ReadAll(resp.Body)
		resp.Body.Close()
		rounds += number(paxosRounds, text, err)
	}
	return rounds, bytes
}

func compareWrites(t *testing.T, w *tables, both [2]*processes) {
	fmt.Fprint(w, "\nfor each write, without a snapshot\tPaxos rounds\tbefore\tbytes to disks and sockets\tbefore\tratio\t\n")
	for _, row := range []struct {
		what, namespace string
		threads         int
		write           requestFunc
	}{
		{"put, 1 thread", "key", 1, putRandom}, {"put, 16 threads", "key", 16, putRandom}, {"transfer, 16 threads", "key", 16, transferRandom},
		{"put in one partition, 1 thread", "none", 1, putRandom}, {"put in one partition, 16 threads", "none", 16, putRandom},
	} {
		var rounds, bytes [2]float64
		for i, c := range both {
			roundsBefore, bytesBefore := c.counts(t)
			made := float64(len(c.repeatWhile(t, row.namespace, row.threads, row.write, func(made int) bool { return made < countedWrites/row.threads })))
			time.Sleep(time.Second) // for what follows the replies
			roundsAfter, bytesAfter := c.counts(t)
			rounds[i], bytes[i] = (roundsAfter-roundsBefore)/made, (bytesAfter-bytesBefore)/made
		}
		fmt.Fprintf(w, "%s\t%.2f\t%.2f\t%.0f\t%.0f\t%.2f\t\n", row.what, rounds[0], rounds[1], bytes[0], bytes[1], bytes[0]/bytes[1])
	}
}

// quantiles returns the cells for the median, the 99th percentile and the maximum, in milliseconds.
func quantiles(took []time.Duration) string {
	slices.Sort(took)
	ms := func(q float64) float64 { return took[int(q*float64(len(took)-1))].Seconds() * 1000 }
	return fmt.Sprintf("%.1f\t%.1f\t%.1f\t", ms(0.5), ms(0.99), ms(1))
}

func compareOrderedChanges(t *testing.T, w *tables, both [2]*processes) {
	fmt.Fprint(w, "\nms, while 4 threads make transfers\tp50\tp99\tmost\t\n")
	for i, c := range both {
		stop := c.transferring(t, "watched")
		var delays []time.Duration
		for change, err := range c.Watch(t.Context(), client.Range{}, client.Namespace("watched"), client.Until(time.Now().Add(10*time.Second))) {
			if err != nil {
				t.Fatal(err)
			}
			if change.Kind == client.Stored {
				delays = append(delays, time.Since(change.Time))
			}
		}
		stop()
		fmt.Fprintf(w, "an ordered change arrives%s\t%s\n", []string{"", ", before"}[i], quantiles(delays))
	}
}

func timeSnapshots(t *testing.T, w *tables, c *processes) {
	for _, namespace := range []string{"key", "none"} {
		stop := c.transferring(t, namespace)
		time.Sleep(5 * time.Second)
		fmt.Fprintf(w, "partition %s: a transfer without snapshots\t%s\n", namespace, quantiles(stop()))
		stop = c.transferring(t, namespace)
		var took []time.Duration
		for range 50 {
			time.Sleep(100 * time.Millisecond)
			began := time.Now()
			if _, err := c.Snapshot(t.Context(), 0, client.Namespace(namespace)); err != nil {
				t.Fatal(err)
			}
			took = append(took, time.Since(began))
		}
		fmt.Fprintf(w, "partition %s: a transfer with ten snapshots a second\t%s\n", namespace, quantiles(stop()))
		fmt.Fprintf(w, "partition %s: a snapshot is taken\t%s\n", namespace, quantiles(took))
	}
}

func compareScans(t *testing.T, w *tables, both [2]*processes, records int) {
	fmt.Fprintf(w, "\nseconds to scan %d records, median of three\tsnapshot\tbefore\tratio\t\n", records)
	for _, row := range [][2]string{{"key", "partition key"}, {"large", "partition none"}} {
		in := client.Namespace(row[0])
		var seconds [2][]float64
		for _, c := range both {
			c.fill(t, records, snapshotValueBytes, in)
		}
		time.Sleep(10 * time.Second) // for compactions
		for range 3 {
			for i, c := range both {
				began := time.Now()
				for _, err := range c.Scan(t.Context(), client.Range{Prefix: []byte("user0")}, in) {
					if err != nil {
						t.Fatal(err)
					}
				}
				seconds[i] = append(seconds[i], time.Since(began).Seconds())
			}
		}
		fmt.Fprintf(w, "%s\t%.2f\t%.2f\t%.2f\t\n", row[1], median(seconds[0]), median(seconds[1]), median(seconds[0])/median(seconds[1]))
	}
}

func compareShortScans(t *testing.T, w *tables, both [2]*processes) {
	scan := func(c *client.Client, rng *rand.Rand, in client.CallOption) error {
		for _, err := range c.Scan(context.Background(), client.Range{Start: fmt.Appendf(nil, "user%016x", rng.IntN(10_000)), Limit: 50}, in) {
			if err != nil {
				return err
			}
		}
		return nil
	}
	fmt.Fprint(w, "\nscans of 50 records a second\tsnapshot\tbefore\tratio\t\n")
	for _, row := range [][2]string{{"key", "partition key"}, {"large", "partition none"}} {
		for _, threads := range []int{1, 16} {
			const seconds = 3
			var rate [2]float64
			for i, c := range both {
				end := time.Now().Add(seconds * time.Second)
				rate[i] = float64(len(c.repeatWhile(t, row[0], threads, scan, func(int) bool { return time.Now().Before(end) }))) / seconds
			}
			fmt.Fprintf(w, "%s, threads: %d\t%.0f\t%.0f\t%.2f\t\n", row[1], threads, rate[0], rate[1], rate[0]/rate[1])
		}
	}
}
