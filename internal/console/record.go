package console

import (
	"errors"
	"mime"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/partition"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
)

// recordPage is a part of Data. Its updates do not ask the cluster, so that a failure there takes nobody's typing away.
var recordPage = &page{
	name: "record", Title: dataPage.Title, Link: "record", holdsValues: true,
	still: []string{"view"}, once: func(l *pageView) (any, error) { return drawRecord(l, nil) },
	update: func(l *pageView) (any, error) {
		_, err := l.mayReadRecord()
		return nil, err
	},
}

const (
	// editableBytes bounds the values that are shown whole, and excerptBytes is how much of larger ones is shown.
	editableBytes = 256 << 10
	excerptBytes  = 16 << 10
)

// mayReadRecord returns the namespace of the address, if the viewer may read it.
func (l *pageView) mayReadRecord() (string, error) {
	name, err := l.namespace()
	if err != nil {
		return "", err
	}
	return name, l.require(name, topology.Read, getCall(name, []byte(l.form.Get("key"))))
}

// recordData is a record with its form. Without a Key it is the form for a new one.
type recordData struct {
	Withheld *withheld
	// Prefix is that of the list to which the page leads back.
	Namespace, Key, Prefix string
	// Problem is why the record is not known, and Failure that of the viewer's change, or nil.
	Problem error
	Failure *failure
	Saved   string
	// Found is nil if the key has no value.
	Found *foundRecord
	// Collection is set instead for a collection of Redis.
	Collection *foundCollection
	// Editor is nil if the viewer may not write.
	Editor *editor
	// DefaultTTL says when a new record expires.
	DefaultTTL  string
	Conditional bool
	// Command is "" for a key that cannot be typed as it is.
	Command string
}

type foundRecord struct {
	Size, Version, Expires       string
	WrittenMillis, ExpiresMillis uint64
	// Value is nil if the editor shows it.
	Value *excerpt
}

type foundCollection struct {
	Label, Size, Expires string
	// Members has lines for the first members. More is set if there are others, and Highest then has the last ones of a sorted set.
	Members, Highest string
	More             bool
}

// highestMembers is how many members foundCollection.Highest has at most.
const highestMembers = 20

func (s *store) collectionSize(key []byte) string {
	size, err := dump.SizeBytes(s.ctx, s.db, s.Name, key)
	if err != nil {
		return unknown
	}
	return display.SizeText(size)
}

func (s *store) collection(name []byte) (*foundCollection, error) {
	v, err := s.get(name, clientopt.Raw()) // with the viewer's rights
	if v == nil {
		return nil, err
	}
	f := &foundCollection{Label: strings.Trim(string(partition.Shown(v.Value)), "()"), Size: s.collectionSize(name), Expires: expiryText(v.ExpiresAt)}
	key, err := dump.Open(s.ctx, s.db, s.Name, name, 0)
	if err != nil {
		return nil, err
	}
	for members, err := range key.Pieces(true) {
		if f.Members += dump.Lines(members); err != nil {
			return nil, err
		}
		if f.More = len(f.Members) > excerptBytes; f.More {
			f.Members = strings.ToValidUTF8(f.Members[:excerptBytes], "")
			break
		}
	}
	if f.More && key.Type == "zset" {
		highest, _ := key.Highest(highestMembers) // they may be too large to be shown
		f.Highest = dump.Lines(highest)
		f.Highest = strings.ToValidUTF8(f.Highest[:min(len(f.Highest), excerptBytes)], "")
	}
	return f, nil
}

// drawRecord draws the record of the address, or that of a change which has failed.
func drawRecord(l *pageView, failed *change) (any, error) {
	name, err := l.namespace()
	if err != nil {
		return nil, err
	}
	d := &recordData{Withheld: l.withheld("record"), Namespace: name, Key: l.form.Get("key"), Prefix: l.form.Get("prefix"), DefaultTTL: "never"}
	if d.Withheld != nil {
		return d, nil
	}
	if failed != nil && errors.Is(failed.err, client.ErrConflict) {
		d.Key = keyText(failed.key)
	}
	var present *client.Value
	key, err := parseKey(d.Key)
	if d.Problem = err; err == nil {
		d.Key = keyText(key)
		d.Problem = l.withStore(name, func(s *store) (err error) {
			present, err = d.read(s, key, l.form.Get("saved"))
			return err
		})
	}
	if d.Problem == nil && d.Collection == nil && l.viewer.May(name, topology.Write) == nil {
		d.Editor = editorOf(present)
	}
	if failed != nil {
		d.Failure, d.Editor = failed.explain(), failed.retry(d.Editor)
	}
	if present != nil {
		d.Found = foundOf(present, d.Editor == nil || d.Editor.Digest != editorOf(present).Digest)
	}
	if d.Key != "" && d.Key == string(key) {
		d.Command = "kvctl get -n " + parse.ShellWord(name) + " -- " + parse.ShellWord(d.Key)
	}
	return d, nil
}

// read returns the record, or nil. saved is the version that the viewer has just written, or "".
func (d *recordData) read(s *store, key []byte, saved string) (*client.Value, error) {
	if d.Conditional = s.Conditional; s.TTL > 0 {
		d.DefaultTTL = "after " + display.DurationText(s.TTL)
	}
	if len(key) == 0 {
		return nil, nil
	}
	present, err := s.get(key)
	if dump.IsWrongType(err) {
		d.Collection, err = s.collection(key)
		return nil, err
	}
	if written, bad := client.ParseVersion(saved); bad == nil && err == nil {
		switch {
		case present == nil:
			d.Saved = "Saved, but this read has found no value."
		case sameWrite(present.Receipt.Version, written):
			d.Saved = "Saved."
		case present.Receipt.Version.Compare(written) > 0:
			d.Saved = "Saved, and changed again since then."
		default:
			d.Saved = "Saved, but this read has found an older value: load the page again."
		}
	}
	return present, err
}

func foundOf(v *client.Value, withValue bool) *foundRecord {
	f := &foundRecord{
		Size: display.SizeText(len(v.Value)), Version: v.Receipt.Version.String(), Expires: expiryText(v.ExpiresAt),
		WrittenMillis: uint64(v.Receipt.Version.Time().UnixMilli()),
	}
	if !v.ExpiresAt.IsZero() {
		f.ExpiresMillis = uint64(v.ExpiresAt.UnixMilli())
	}
	if len(v.Value) > editableBytes {
		f.Value = excerptOf(v.Value, excerptBytes)
	} else if withValue {
		f.Value = excerptOf(v.Value, editableBytes)
	}
	return f
}

var notInFileNames = regexp.MustCompile(`[^\w.-]+`)

// serveValue sends a value as a file. Its type and name never make a browser show or run it.
func (s *server) serveValue(w http.ResponseWriter, r *http.Request) {
	l := s.newPageView(r)
	key, err := parseKey(l.form.Get("key"))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	name, err := l.mayReadRecord()
	if why := l.noRecords(); err == nil && why != "" {
		err = errors.New(why)
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusForbidden)
		return
	}
	var v *client.Value
	switch err := l.withStore(name, func(s *store) (err error) { v, err = s.get(key); return err }); {
	case err != nil:
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	case v == nil:
		http.Error(w, "the key has no value", http.StatusNotFound)
	default:
		file := notInFileNames.ReplaceAllString(string(key[:min(len(key), 100)]), "_") + ".bin"
		w.Header().Set("Content-Type", "application/octet-stream")
		w.Header().Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": file}))
		w.Header().Set("Content-Length", strconv.Itoa(len(v.Value)))
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(writeTimeout + rpc.TransferTime(int64(len(v.Value))))) // as in servePage
		_, _ = w.Write(v.Value)                                                                                                  // the length tells the browser if it is cut off
	}
}
