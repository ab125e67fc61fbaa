package console

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

var errUnchanged = errors.New("nothing has changed")

// change is a save or a delete that a viewer has asked for.
type change struct {
	deletes bool
	key     []byte
	// form is nil if it could not be read.
	form *editor
	// gone is set if the record that the viewer saw no longer exists.
	gone    bool
	written client.Version
	err     error
}

// serveChange sends the browser on to another address after a change, so that loading the page again does not repeat it. After a
// failure it shows the record with what the viewer typed.
func (s *server) serveChange(w http.ResponseWriter, r *http.Request, deletes bool) {
	l, c := s.newPageView(r), &change{deletes: deletes}
	name, err := l.namespace()
	if c.err = err; err == nil {
		c.err = c.execute(w, l, name)
	}
	if c.err != nil {
		p := *recordPage
		p.once = func(l *pageView) (any, error) { return drawRecord(l, c) }
		s.writePage(w, l, &p)
		return
	}
	next, query := "record?", url.Values{"namespace": {name}, "key": {keyText(c.key)}, "saved": {c.written.String()}}
	if deletes {
		next, query = "data?", url.Values{"namespace": {name}, "deleted": {keyText(c.key)}}
	}
	if prefix := l.form.Get("prefix"); prefix != "" {
		query.Set("prefix", prefix)
	}
	w.Header().Set("Location", next+query.Encode()) // http.Redirect would lose the path below which the console is served
	w.WriteHeader(http.StatusSeeOther)
}

func (c *change) execute(w http.ResponseWriter, l *pageView, namespace string) (err error) {
	if c.key, err = parseKey(l.form.Get("key")); err != nil {
		return err
	}
	call := putCall(namespace, c.key)
	if c.deletes {
		call = deleteCall(namespace, c.key)
	}
	// The body is only read for somebody who may send one.
	if err := l.require(namespace, topology.Write, call); err != nil {
		return err
	}
	if why := l.noRecords(); why != "" {
		return errors.New(why)
	}
	if err := l.viewer.May(namespace, topology.Read); err != nil {
		return err
	}
	if c.form, err = readEditor(w, l.request, l.maxValueBytes()); err != nil {
		return err
	}
	if len(c.key) == 0 {
		if c.key, err = parseKey(c.form.Key); err != nil {
			return err
		}
	}
	if len(c.key) == 0 {
		return errors.New("the key is missing")
	}
	if c.deletes {
		return l.withStore(namespace, c.delete)
	}
	return l.withStore(namespace, c.save)
}

// maxValueBytes returns the cluster's limit. If the cluster does not answer, the form is still read, so that it can be shown again.
func (l *pageView) maxValueBytes() int {
	ctx, cancel := context.WithTimeout(l.request.Context(), firstPatience)
	defer cancel()
	if t, err := l.session.topology.get(ctx); err == nil {
		return t.Settings.MaxValueBytes
	}
	return topology.DefaultSettings().MaxValueBytes
}

// sameWrite reports whether two versions are those of one value, whose expiry may have been changed.
func sameWrite(a, b client.Version) bool {
	return a.Timestamp == b.Timestamp && a.Incarnation == b.Incarnation
}

// check returns the present record, or nil, and the options of a write to it. The error is ErrConflict if that is not the value that
// the viewer saw. In a conditional namespace the options make the cluster check again as it writes; in others a change that comes
// in the moment between is overwritten.
func (c *change) check(s *store) (present *client.Value, options []client.CallOption, err error) {
	if present, err = s.get(c.key); err != nil {
		return nil, nil, err
	}
	seen, _ := client.ParseVersion(c.form.Version) // zero for a new record
	if c.gone = present == nil && !seen.IsZero(); c.gone || present != nil && !sameWrite(present.Receipt.Version, seen) {
		return nil, nil, client.ErrConflict
	}
	options = []client.CallOption{client.Namespace(s.Name)}
	if s.Conditional && present == nil {
		options = append(options, client.IfAbsent())
	} else if s.Conditional {
		options = append(options, client.IfUnchanged(present.Receipt.Version, present.ExpiresAt))
	}
	return present, options, nil
}

func (c *change) delete(s *store) error {
	_, options, err := c.check(s)
	if err != nil {
		return err
	}
	return s.audited(deleteCall(s.Name, c.key), func() error {
		_, err := s.db.Delete(s.ctx, c.key, options...)
		return err
	})
}

// save writes what the viewer has changed, and no more: a new expiry alone sends no value, and a new value alone gets the present expiry.
func (c *change) save(s *store) error {
	value, err := c.form.value()
	if err != nil {
		return err
	}
	var ttl time.Duration
	if text := strings.TrimSpace(c.form.TTL); text != "" {
		if ttl, err = display.ParseTTL(text); err != nil {
			return fmt.Errorf("expiry %q: %w", text, err)
		}
	}
	present, options, err := c.check(s)
	if err != nil {
		return err
	}
	sameValue := present != nil && (value == nil || bytes.Equal(value, present.Value))
	switch {
	case ttl == 0 && sameValue:
		return errUnchanged
	case ttl != 0 && present != nil && expiryField(present.ExpiresAt) != c.form.Expires:
		return client.ErrConflict
	case sameValue:
		return s.audited(&kvv1.SessionCall{Request: &kvv1.SessionCall_SetTtl{SetTtl: &kvv1.SetTTLRequest{Namespace: s.Name, Key: c.key}}}, func() error {
			receipt, err := s.db.SetTTL(s.ctx, c.key, ttl, options...)
			c.written = receipt.Version
			return err
		})
	case ttl != 0:
		options = append(options, client.TTL(ttl))
	case present == nil: // the default of the namespace
	case present.ExpiresAt.IsZero():
		options = append(options, client.TTL(client.Never))
	default:
		options = append(options, client.ExpiresAt(present.ExpiresAt))
	}
	return s.audited(putCall(s.Name, c.key), func() error {
		receipt, err := s.db.Put(s.ctx, c.key, value, options...)
		c.written = receipt.Version
		return err
	})
}

// failure says what became of a change, and what to do.
type failure struct{ Status, Headline, Details string }

func (c *change) explain() *failure {
	f := &failure{"unavailable", "Nothing was saved", c.err.Error()}
	again := "Below is the record as it is now, and what you typed. Save again to write your change over it."
	if c.deletes {
		f.Headline, again = "Nothing was deleted", "Below is the record as it is now."
	}
	switch {
	case errors.Is(c.err, errUnchanged):
		return &failure{"unknown", "Nothing was saved, because you changed nothing", ""}
	case errors.Is(c.err, client.ErrOutcomeUnknown):
		f.Headline = "Your change may or may not have taken effect"
	case c.gone && c.deletes:
		f.Status, f.Details = "unknown", "The record was deleted already, or has expired."
	case c.gone, errors.Is(c.err, client.ErrNotFound):
		f.Details = "The record was deleted or has expired since you opened it. Saving would create a new one, with the expiry that the form names."
	case errors.Is(c.err, client.ErrConflict) && c.form.Version == "":
		f.Status, f.Details = "degraded", "The key has a value already. "+again
	case errors.Is(c.err, client.ErrConflict):
		f.Status, f.Details = "degraded", "The record has changed since you opened it. "+again
	}
	if c.form != nil && c.form.file != nil {
		f.Details = strings.TrimSuffix(f.Details, ".") + ". Choose the file again."
	}
	return f
}

// retry returns the form for another try. fresh is that of the present record, or nil. Only after a conflict, which the page shows,
// does the form get the present version. A text that the viewer has not changed is then replaced, too: it would bring the old value back.
func (c *change) retry(fresh *editor) *editor {
	switch {
	case c.form == nil || c.deletes:
		return fresh
	case fresh == nil || !errors.Is(c.err, client.ErrConflict) && !errors.Is(c.err, client.ErrNotFound):
		return c.form
	case c.form.typed():
		fresh.Text, fresh.Format, fresh.Digest = c.form.Text, c.form.Format, ""
	}
	fresh.TTL = c.form.TTL
	return fresh
}
