// Replicate feeds the products into another store, stops, and later continues where it stopped. The other store is a file here, and
// could be a search engine or a table of an SQL database.
//
// It uses the namespace playground of kvctl dev, which has a feed.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/client"
)

// table is the other store. It has the token beside the rows, so that both are saved together.
type table struct {
	Rows  map[string]row
	Token []byte
}

type row struct {
	Value   string
	Version client.Version
	// DeletedAt is set for a deleted key. Its row stays until the watermark has passed, since an older put may come again until then.
	DeletedAt uint64
	// unlisted is set while a list is under way that has not named the key yet.
	unlisted bool
}

// apply applies a change. It can be given the same change again.
func (t *table) apply(c client.Change) {
	switch key := string(c.Key); c.Kind {
	case client.Stored, client.Deleted:
		if have := t.Rows[key]; !have.unlisted && have.Version.Compare(c.Version) > 0 {
			return
		}
		if c.Kind == client.Deleted {
			t.Rows[key] = row{Version: c.Version, DeletedAt: c.Timestamp}
		} else {
			t.Rows[key] = row{Value: string(c.Value), Version: c.Version} // values that expire would need c.ExpiresAt, too
		}
	case client.Listing: // in the first run, and after a pause that was longer than the log
		for key, r := range t.Rows {
			r.unlisted = true
			t.Rows[key] = r
		}
	case client.Listed: // the others were deleted during the pause
		maps.DeleteFunc(t.Rows, func(_ string, r row) bool { return r.unlisted })
	case client.Watermark:
		maps.DeleteFunc(t.Rows, func(_ string, r row) bool { return r.DeletedAt != 0 && r.DeletedAt <= c.Timestamp })
		t.Token = c.Token
	}
}

// replicate applies changes to the table in a file, until done says so. A real program would run for ever.
func replicate(ctx context.Context, c *client.Client, file string, done func(*table) bool) error {
	t, err := load(file)
	if err != nil {
		return err
	}
	// Without a token, the watch begins with all present records.
	for change, err := range c.Watch(ctx, client.Range{Prefix: []byte("product/")}, client.From(t.Token), client.FromStart()) {
		if err != nil {
			return err // failures of nodes do not end up here: the library continues by itself
		}
		if change.Type != "" || change.Kind == client.Stored && change.WithoutValue {
			return fmt.Errorf("cannot copy %s: it has a collection of Redis, or the feed keeps no values", change.Key)
		}
		if t.apply(change); change.Kind != client.Watermark {
			continue
		}
		if err := t.save(file); err != nil {
			return err
		}
		if done(t) {
			break
		}
	}
	for _, key := range slices.Sorted(maps.Keys(t.Rows)) {
		if r := t.Rows[key]; r.DeletedAt == 0 {
			fmt.Printf("%s: %s\n", key, r.Value)
		}
	}
	return nil
}

func load(file string) (*table, error) {
	t := &table{Rows: map[string]row{}}
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return t, nil
	}
	if err != nil {
		return nil, err
	}
	return t, json.Unmarshal(text, t)
}

// save replaces the file as a whole. In a database this would be the commit of a transaction.
func (t *table) save(file string) error {
	text, err := json.Marshal(t)
	if err != nil {
		return err
	}
	if err := os.WriteFile(file+".new", text, 0o600); err != nil {
		return err
	}
	return os.Rename(file+".new", file)
}

func main() {
	ctx := context.Background()
	c, err := client.New(ctx, strings.Split(cmp.Or(os.Getenv("KVCTL_ENDPOINTS"), "127.0.0.1:7400"), ","), client.WithNamespace("playground"))
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	dir, err := os.MkdirTemp("", "replicate")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	file := filepath.Join(dir, "products.json")

	must(c.Put(ctx, []byte("product/lamp"), []byte("white")))
	must(c.Put(ctx, []byte("product/bulb"), []byte("40 W")))
	if err := replicate(ctx, c, file, func(*table) bool { return true }); err != nil {
		log.Fatal(err)
	}

	fmt.Println("stopped; meanwhile the products change")
	must(c.Put(ctx, []byte("product/lamp"), []byte("green")))
	must(c.Delete(ctx, []byte("product/bulb")))
	caughtUp := func(t *table) bool {
		return t.Rows["product/lamp"].Value == "green" && t.Rows["product/bulb"].Value == ""
	}
	if err := replicate(ctx, c, file, caughtUp); err != nil {
		log.Fatal(err)
	}
}

func must(_ client.Receipt, err error) {
	if err != nil {
		log.Fatal(err)
	}
}
