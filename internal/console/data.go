package console

import (
	"bytes"
	"context"
	"errors"
	"net/url"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

// The list is read once. An open page only follows the right to it.
var dataPage = &page{
	name: "data", Title: "Data", Link: "data", holdsValues: true, still: []string{"list"}, once: drawData,
	update: func(l *pageView) (any, error) {
		name, err := l.namespace()
		if err != nil {
			return nil, err
		}
		return nil, l.require(name, topology.Read, scanCall(name, client.Range{Prefix: []byte(l.form.Get("prefix"))}))
	},
}

const (
	pageRecords = 50
	// pageValueBytes is after how many bytes of values a page reads only keys.
	pageValueBytes = 2 << 20
	// previewBytes is how much of a key or a value a row shows.
	previewBytes = 160
)

// withheld says why a page shows no records. Nodes has the same page at other processes.
type withheld struct {
	Why   string
	Nodes []nodeLink
}

type nodeLink struct{ Name, Address string }

// withheld returns nil if this port shows records.
func (l *pageView) withheld(path string) *withheld {
	w := &withheld{Why: l.noRecords()}
	if w.Why == "" {
		return nil
	}
	if !l.cfg.Orchestrator {
		return w
	}
	t, err := l.session.topology.get(l.ctx)
	if err != nil {
		return w
	}
	address := url.URL{Scheme: "http", Path: "/" + path, RawQuery: l.form.Encode()}
	if l.cfg.AnyHost {
		address.Scheme = "https"
	}
	for _, n := range t.Nodes {
		if address.Host = n.AdminAddress; n.Role == topology.Data && n.LostEpoch == 0 && n.AdminAddress != "" {
			w.Nodes = append(w.Nodes, nodeLink{n.Name, address.String()})
		}
	}
	slices.SortFunc(w.Nodes, func(a, b nodeLink) int { return display.CompareNames(a.Name, b.Name) })
	w.Nodes = w.Nodes[:min(len(w.Nodes), fewNodes)]
	return w
}

// listing is a page of the records of a namespace. Its keys are written by keyText.
type listing struct {
	Withheld  *withheld
	Namespace string
	Names     []string
	// From is the first key that the page may have, and Next that of the next page, or "" if there is none.
	Prefix, From, Next string
	Rows               []recordRow
	Problem            error
	MayWrite           bool
	// Deleted is the key that the viewer has just deleted.
	Deleted string
	Command string
}

type recordRow struct {
	Key, Shown string
	// Value is nil if it was not read.
	Value         *excerpt
	Size, Expires string
}

func drawData(l *pageView) (any, error) {
	name, err := l.namespace()
	if err != nil {
		return nil, err
	}
	d := &listing{Withheld: l.withheld("data"), Namespace: name, Prefix: l.form.Get("prefix"), From: l.form.Get("from"), MayWrite: l.viewer.May(name, topology.Write) == nil}
	if d.Withheld != nil {
		return d, nil
	}
	ctx, cancel := context.WithTimeout(l.request.Context(), askTimeout)
	defer cancel()
	_, names, _ := l.readable(ctx) // the list says what is wrong
	if d.Names = names[:min(len(names), maxRows)]; !slices.Contains(d.Names, name) {
		d.Names = append(d.Names, name)
	}
	prefix, badPrefix := parseKey(d.Prefix)
	from, badFrom := parseKey(d.From)
	if d.Problem = errors.Join(badPrefix, badFrom); d.Problem != nil {
		return d, nil
	}
	d.Problem = l.withStore(name, func(s *store) error { return d.read(s, client.Range{Prefix: prefix, Start: from}) })
	if deleted, err := parseKey(l.form.Get("deleted")); err == nil && !slices.ContainsFunc(d.Rows, func(r recordRow) bool { return r.Key == keyText(deleted) }) {
		d.Deleted = shortKey(deleted)
	}
	if d.Command = "kvctl scan -n " + parse.ShellWord(name); d.Prefix != "" && keyText(prefix) == string(prefix) {
		d.Command += " --prefix " + parse.ShellWord(string(prefix))
	}
	return d, nil
}

// read fills the page. A scan cannot cut values short, and 50 of them may have 800 MiB. So once it has read pageValueBytes, it
// begins again at its last key, without values.
func (d *listing) read(s *store, keys client.Range) error {
	// One more record shows that there is a next page, and a scan that begins again repeats one.
	keys.Limit = pageRecords + 2
	var token, last []byte
	for valueBytes := 0; ; {
		var records []client.Record
		if err := s.audited(scanCall(s.Name, keys), func() (err error) {
			records, token, err = s.db.ScanPage(s.ctx, keys, token, client.Namespace(s.Name), clientopt.NodePages())
			return err
		}); err != nil {
			return err
		}
		for _, r := range records {
			switch {
			case len(d.Rows) > 0 && bytes.Equal(r.Key, last):
			case len(d.Rows) == pageRecords:
				d.Next = keyText(r.Key)
				return nil
			default:
				d.Rows, last, valueBytes = append(d.Rows, s.rowOf(r, keys.KeysOnly)), r.Key, valueBytes+len(r.Value)
			}
		}
		if len(token) == 0 {
			return nil
		}
		if !keys.KeysOnly && valueBytes >= pageValueBytes {
			keys.KeysOnly, keys.Start, token = true, last, nil
		}
	}
}

func (s *store) rowOf(r client.Record, keyOnly bool) recordRow {
	row := recordRow{Key: keyText(r.Key), Shown: shortKey(r.Key), Expires: expiryText(r.ExpiresAt)}
	if !keyOnly {
		row.Value, row.Size = excerptOf(r.Value, previewBytes), display.SizeText(len(r.Value))
	}
	if r.Type != "" { // its value is only a label
		row.Size = s.collectionSize(r.Key)
	}
	return row
}

func shortKey(key []byte) string {
	if len(key) > previewBytes {
		return display.Shortened(key, previewBytes)
	}
	return keyText(key)
}

func expiryText(at time.Time) string {
	if at.IsZero() {
		return "never"
	}
	return "in " + display.DurationText(max(time.Until(at).Round(time.Second), time.Second))
}
