package shipped

import (
	"bufio"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// unpackDebs returns a directory with the files of the packages.
func unpackDebs(t *testing.T) string {
	if os.Getenv("KVASIR_DEBS") == "" {
		t.Skip("make test-shipped runs it")
	}
	root := openDir(t)
	for deb := range strings.FieldsSeq(os.Getenv("KVASIR_DEBS")) {
		output(t, "dpkg-deb", "--extract", deb, root)
	}
	return root
}

func TestUnits(t *testing.T) {
	root := unpackDebs(t)
	bin, units := root+"/usr/bin", root+"/usr/lib/systemd/system/"
	unit := read(t, units+"kvnode.service")
	orchestrator, node := underUnit(t, bin, read(t, units+"kvorch.service")), underUnit(t, bin, unit)
	index, launchers := newCorpus(t), [4]launcher{orchestrator, node, node, node}
	c := startCluster(t, bin, fillAndLose(t, bin, index, launchers), launchers)
	c.restore(index)

	// People keep units that they have copied, and tighten them.
	for i, unit := range []string{
		"SystemCallFilter=@system-service",
		"SystemCallFilter=@system-service cachestat\nSystemCallFilter=~@aio",
		unit + "SystemCallFilter=~io_getevents",
	} {
		p := c.processes[1+i]
		p.kill()
		must(t, os.Remove(p.dir+".log"))
		p.launch = underUnit(t, bin, unit)
		c.start(p)
	}
	c.awaitHealth()
	c.serve(index, "refused", func() {})
	for _, p := range c.processes[1:] {
		if n := strings.Count(read(t, p.dir+".log"), noDirectReads); n != 1 {
			t.Errorf("%s says %d times that %s", p.dir, n, noDirectReads)
		}
	}
}

func TestImage(t *testing.T) {
	bin, image := unpackDebs(t)+"/usr/bin", os.Getenv("KVASIR_IMAGE")
	if image == "" {
		t.Skip("it needs a Docker engine")
	}
	l := inImage(image)
	fillAndLose(t, bin, newCorpus(t), [4]launcher{l, l, l, l})
}

// fillAndLose imports a large file, serves it while a node is killed, and kills all processes once the last write is saved. At the
// full size it is saved by the archive, which takes minutes, and otherwise by a backup.
func fillAndLose(t *testing.T, bin string, index corpus, launchers [4]launcher) (backups string) {
	backups = openDir(t)
	must(t, os.Chown(backups, user, user))
	c := startCluster(t, bin, backups, launchers)
	c.kvctl("import", index.write(t, index.records))
	if slow.FullSize() {
		c.beginArchive(backups, index)
	}

	victim := c.processes[2]
	c.serve(index, "archived", victim.kill)
	lastWrite := time.Now()
	c.start(victim)
	c.awaitHealth()
	c.outgrewMemory(c.processes[1])
	if slow.FullSize() {
		c.awaitArchive(backups, lastWrite)
	} else {
		c.kvctl("backup", "schedule", backups, "--every", "24h")
		c.await(func(out string) bool { return strings.Contains(out, `"namespaces"`) }, "backup", "ls", backups, "-o", "json")
	}
	for _, p := range c.processes {
		p.kill()
		checkPrivate(t, p.dir)
	}
	return backups
}

// beginArchive returns when the nodes have made a first backup, and archive the changes.
func (c *cluster) beginArchive(backups string, index corpus) {
	// A replica that catches up fills the feed, so the first backup needs all its buffers.
	behind := c.processes[3]
	behind.kill()
	c.kvctl("import", index.write(c.t, index.records/8))
	c.start(behind)
	c.kvctl("namespace", "set", "default", "--feed", "1h")
	c.kvctl("backup", "schedule", backups, "--every", "24h", "--continuous")
	c.awaitArchive(backups, time.Time{})
}

// restore restores what fillAndLose has written, and compares every record.
func (c *cluster) restore(index corpus) {
	t := c.t
	c.kvctl("restore", c.processes[0].backups, "--cluster")
	counts := map[string]int{}
	for r, err := range c.client().Scan(c.ctx, client.Range{}) {
		must(t, err)
		prefix, _, _ := strings.Cut(string(r.Key), "/")
		if i := counts[prefix]; string(r.Key) != string(key(prefix, i)) || string(r.Value) != index.value(i) {
			t.Fatalf("in the place of %s, the new cluster has %s with %q", key(prefix, i), r.Key, r.Value)
		}
		counts[prefix]++
	}
	if t.Logf("the new cluster has %v", counts); counts[imported] != index.records || counts["archived"] != requests {
		t.Errorf("want %d imported records, and %d from the archive", index.records, requests)
	}
}

const (
	imported      = "package"
	noDirectReads = "direct reads are not possible"
)

func key(prefix string, i int) []byte { return fmt.Appendf(nil, "%s/%08d", prefix, i) }

// corpus has texts that are repeated until they fill importBytes.
type corpus struct {
	texts   []string
	records int
}

func (c corpus) value(i int) string { return c.texts[i%len(c.texts)] }

// packageIndex returns the entries of Debian's index.
func packageIndex(t *testing.T) []string {
	texts := strings.Split(strings.ToValidUTF8(output(t, "apt-cache", "dumpavail"), "?"), "\n\n")
	if len(texts) < 10_000 {
		t.Fatal("the index of packages is missing: run apt-get update")
	}
	return texts
}

// noise returns texts that hardly compress, so that few of them fill a disk.
func noise() (texts []string) {
	random, content := rand.NewChaCha8([32]byte{}), make([]byte, 2400)
	for range 10_000 {
		_, _ = random.Read(content) // it never fails
		texts = append(texts, base64.StdEncoding.EncodeToString(content))
	}
	return texts
}

func newCorpus(t *testing.T) corpus {
	c := corpus{texts: noise()}
	if slow.FullSize() {
		c.texts = packageIndex(t)
	}
	for size := 0; size < importBytes; c.records++ {
		size += len(c.value(c.records))
	}
	return c
}

// write returns a file with the first records, for kvctl import.
func (c corpus) write(t *testing.T, records int) string {
	f, err := os.Create(filepath.Join(openDir(t), "packages.jsonl"))
	must(t, err)
	w := bufio.NewWriter(f)
	for e, i := json.NewEncoder(w), 0; i < records; i++ {
		must(t, e.Encode(map[string]string{"key": string(key(imported, i)), "value": c.value(i)}))
	}
	must(t, w.Flush())
	must(t, f.Close())
	return f.Name()
}

func (c *cluster) client() *client.Client {
	db, err := client.New(c.ctx, c.endpoints, client.WithTimeout(time.Minute))
	must(c.t, err)
	c.t.Cleanup(func() { db.Close() })
	return db
}

// serve reads imported records at random, and writes as many below a prefix. No request may fail.
func (c *cluster) serve(index corpus, prefix string, halfway func()) {
	db := c.client()
	callers, ctx := errgroup.WithContext(c.ctx)
	callers.SetLimit(16)
	for i := range requests {
		if i == requests/2 {
			halfway()
		}
		callers.Go(func() error {
			n := rand.IntN(index.records)
			if r, err := db.Get(ctx, key(imported, n)); err != nil || string(r.Value) != index.value(n) {
				return fmt.Errorf("get %s: %q, %v", key(imported, n), r.Value, err)
			}
			_, err := db.Put(ctx, key(prefix, i), []byte(index.value(i)))
			return err
		})
	}
	must(c.t, callers.Wait())
}

// awaitArchive waits until there is a backup whose archive reaches past a moment.
func (c *cluster) awaitArchive(backups string, moment time.Time) {
	c.t.Helper()
	c.await(func(out string) bool {
		var all []struct {
			Namespaces []struct {
				Until time.Time `json:"changes_until"`
			}
		}
		return json.Unmarshal([]byte(out), &all) == nil && len(all) > 0 && all[0].Namespaces[0].Until.After(moment)
	}, "backup", "ls", backups, "-o", "json")
}

// outgrewMemory fails unless a node has read past the page cache, or has said that this system does not allow it.
func (c *cluster) outgrewMemory(p *process) {
	resp, err := (&http.Client{Timeout: patience}).Get("http://" + address(p.port+1) + "/metrics")
	must(c.t, err)
	defer resp.Body.Close()
	metrics, err := io.ReadAll(resp.Body)
	must(c.t, err)
	sign := regexp.MustCompile(`kvasir_storage_direct_reads_total [1-9].*|` + noDirectReads + `.*`).FindString(string(metrics) + read(c.t, p.dir+".log"))
	if c.t.Log(sign); sign == "" {
		c.t.Error("the data has not outgrown the memory of a node")
	}
}

// checkPrivate fails if other users can read a file in a directory.
func checkPrivate(t *testing.T, dir string) {
	must(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		switch {
		case err != nil:
			return err
		case info.IsDir() && info.Mode()&0o007 == 0:
			return fs.SkipDir
		case !info.IsDir() && info.Mode()&0o007 != 0:
			return fmt.Errorf("every user can read %s", path)
		}
		return nil
	}))
}
