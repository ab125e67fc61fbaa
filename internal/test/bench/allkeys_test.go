package bench_test

import (
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
)

// TestAllKeys times the commands on all keys in database 0 of a new cluster, and in one Redis without persistence.
func TestAllKeys(t *testing.T) {
	keys, err := strconv.Atoi(os.Getenv("KVASIR_KEYS"))
	if err != nil {
		t.Skip("make bench NAME=allkeys runs it")
	}
	dir, err := os.MkdirTemp("/var/tmp", "kvasir-allkeys-") // on a disk
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	c := startCluster(t, dir, 3)
	shortenFeed := exec.Command(filepath.Join(os.Getenv("KVASIR_BIN"), "kvctl"), "--endpoints", c.nodes[0].ClientAddr, "namespace", "set", "redis", "--feed", "1m")
	if out, err := shortenFeed.CombinedOutput(); err != nil { // the feed would keep the values for a day
		t.Fatalf("%v: %s", err, out)
	}
	kvasir, redis := dialKeyspace(t, c.nodes[0].RedisAddr), dialKeyspace(t, resp.StartRedis(t))
	both := []keyspace{kvasir, redis}
	w := &tables{}
	defer t.Log(w)
	compare := func(state string, calls int, commands ...string) {
		fmt.Fprintf(w, "\nms, %s\tKvasir, median\tmost\tRedis, median\tmost\t\n", state)
		for _, command := range commands {
			fmt.Fprintf(w, "`%s`\t%s%s\n", command, kvasir.time(command, calls), redis.time(command, calls))
		}
	}
	reads := []string{"DBSIZE", "INFO", "RANDOMKEY", "SCAN"}

	for _, k := range both {
		k.inBatches("MSET", keys, strings.Repeat("v", 100))
	}
	compare(fmt.Sprint("with ", keys, " keys"), 100, reads...)
	for _, k := range both {
		k.inBatches("DEL", keys/4)
	}
	compare("after the first quarter was deleted", 100, reads...)

	dying := dialKeyspace(t, c.nodes[1].RedisAddr)
	kvasir.cursor = dying.scan("0")
	if err := syscall.Kill(c.nodes[1].PID, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	time.Sleep(10 * time.Second) // it may have been the proposer
	compare("after the node of the cursor was killed", 100, reads...)

	before := tableBytes(filepath.Join(dir, c.nodes[0].Name))
	compare("for the flush", 1, "FLUSHDB ASYNC")
	flushed := time.Now()
	kvasir.cursor, redis.cursor = "0", "0"
	compare("after the flush", 100, reads...)
	fmt.Fprint(w, "\nMiB in the tables of one node\tbefore the flush\tafter it\tseconds\t\n")
	time.Sleep(3 * time.Minute)
	fmt.Fprintf(w, "with a feed of a minute\t%d\t%d\t%.0f\t\n", before>>20, tableBytes(filepath.Join(dir, c.nodes[0].Name))>>20, time.Since(flushed).Seconds())
}

// keyspace is a connection to a database with the keys key:0 and so on.
type keyspace struct {
	t    *testing.T
	conn *resp.Conn
	// cursor is where the next measurement of SCAN begins.
	cursor string
}

func dialKeyspace(t *testing.T, address string) keyspace {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return keyspace{t: t, conn: resp.New(conn), cursor: "0"}
}

func (k keyspace) do(words ...string) string {
	reply, err := k.conn.Do(words...)
	if err != nil || strings.HasPrefix(reply, "-") {
		k.t.Fatalf("%s: %q, %v", words[0], reply, err)
	}
	return reply
}

// inBatches sends a command for the first keys. Each key is followed by some words.
func (k keyspace) inBatches(command string, keys int, after ...string) {
	const batchKeys = 2000
	for from := 0; from < keys; from += batchKeys {
		words := []string{command}
		for i := from; i < min(from+batchKeys, keys); i++ {
			words = append(append(words, fmt.Sprintf("key:%09d", i)), after...)
		}
		k.do(words...)
	}
}

// scan makes a step, and returns the next cursor.
func (k keyspace) scan(cursor string) string { return strings.Split(k.do("SCAN", cursor), "\r\n")[2] }

// time returns the cells for the median and the maximum of some calls.
func (k keyspace) time(command string, calls int) string {
	var millis []float64
	for range calls {
		began := time.Now()
		if command == "SCAN" {
			k.cursor = k.scan(k.cursor)
		} else {
			k.do(strings.Fields(command)...)
		}
		millis = append(millis, time.Since(began).Seconds()*1000)
	}
	return fmt.Sprintf("%.2f\t%.2f\t", median(millis), slices.Max(millis))
}

func tableBytes(dir string) (size int64) {
	_ = filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error { // files come and go
		if err == nil && filepath.Ext(path) == ".sst" {
			size += info.Size()
		}
		return nil
	})
	return size
}
