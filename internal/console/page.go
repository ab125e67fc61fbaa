package console

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

const (
	// tick is the time between two updates of a page. firstPatience is how long a new page waits for the cluster.
	tick          = time.Second
	firstPatience = 2 * time.Second
	// maxStreams bounds the pages that are updated every tick. Further ones get one update, and come again after crowdedPause.
	maxStreams   = 32
	crowdedPause = 10 * time.Second
	// writeTimeout is how long a browser may take to read an update.
	writeTimeout = 10 * time.Second
	// maxFormBytes bounds a key with a value.
	maxFormBytes = 64 << 10
)

// page is made of sections. Each is a template with the name of the page and its own, such as now-nodes.
type page struct {
	name        string
	Title, Link string
	// live sections are drawn from what update returns, again and again. Still ones follow, and are drawn once.
	live, still  []string
	update, once func(*pageView) (any, error)
	// holdsValues is set if drawing the page reads values, which may be large.
	holdsValues bool
}

var pages = []*page{nowPage, dataPage, requestPage, ringPage, capacityPage, namespacesPage}

// pageView is one rendering of a page for one viewer.
type pageView struct {
	*server
	session *session
	viewer  Viewer
	request *http.Request
	form    url.Values
	// ctx ends when the page no longer waits for answers.
	ctx context.Context
	now time.Time
	// update is set if the page is open already.
	update bool
}

// newPageView begins a page view. The form is that of the address, unless readForm has read one.
func (s *server) newPageView(r *http.Request) *pageView {
	l := &pageView{server: s, session: s.observer.observe(), viewer: s.cfg.Viewer(r), request: r, form: r.Form, ctx: r.Context()}
	if l.form == nil {
		l.form = r.URL.Query()
	}
	return l
}

// state returns the cluster, if the viewer may operate it.
func (l *pageView) state() (*state, error) {
	if err := l.viewer.May("", topology.Operate); err != nil {
		return nil, err
	}
	return l.session.state.get(l.ctx)
}

// namespaces returns the topology, with the namespaces that the viewer may know of. It needs no right to operate the cluster.
func (l *pageView) namespaces() (t *topology.Topology, seen []*topology.Namespace, err error) {
	if err := l.viewer.May("", 0); err != nil {
		return nil, nil, err
	}
	if now, err := l.state(); err == nil {
		t = now.Topology
	} else if t, err = l.session.topology.get(l.ctx); err != nil {
		return nil, nil, err
	}
	for i := range t.Namespaces {
		if ns := &t.Namespaces[i]; l.viewer.Sees(ns.Name) {
			seen = append(seen, ns)
		}
	}
	return t, seen, nil
}

// section is a part of a page, drawn.
type section struct {
	ID   string
	HTML template.HTML
}

// draw returns the sections of a page, beginning with the header and the notice. If the data is missing, the notice says why and
// the other sections are empty, also the still ones.
func (l *pageView) draw(p *page, timeout time.Duration) (out []section) {
	ctx, cancel := context.WithTimeout(l.request.Context(), timeout)
	defer cancel()
	l.session, l.ctx, l.now = l.observer.observe(), ctx, time.Now()
	header := struct {
		Status, User, Name, Problem string
		ForOperators                bool
	}{"unknown", l.viewer.Name(), l.cfg.Name, "", p == nowPage || p == ringPage || p == capacityPage}
	if now, err := l.state(); err == nil {
		header.Status = now.health.Status
	}
	var body []section
	add := func(names []string, from func(*pageView) (any, error)) {
		if from == nil {
			return
		}
		data, err := from(l)
		if err != nil {
			header.Problem = err.Error()
		}
		for _, name := range names {
			part := section{ID: p.name + "-" + name}
			if err == nil {
				part = drawSection(part.ID, data)
			}
			body = append(body, part)
		}
	}
	add(p.live, p.update)
	if problem := header.Problem; problem != "" {
		add(p.still, func(*pageView) (any, error) { return nil, errors.New(problem) })
	} else if !l.update {
		add(p.still, p.once)
	}
	return append([]section{drawSection("status", header), drawSection("notice", header)}, body...)
}

func drawSection(id string, data any) section {
	var html bytes.Buffer
	if err := templates().ExecuteTemplate(&html, id, data); err != nil {
		panic(err) // a template does not fit its data; net/http logs that and ends the request
	}
	return section{id, template.HTML(bytes.TrimSpace(html.Bytes()))}
}

func readForm(w http.ResponseWriter, r *http.Request) bool {
	r.Body = http.MaxBytesReader(w, r.Body, maxFormBytes)
	err := r.ParseForm()
	if err != nil {
		http.Error(w, fmt.Sprintf("the form cannot be read: %v; use kvctl for keys and values above %d KiB", err, maxFormBytes>>10), http.StatusBadRequest)
	}
	return err == nil
}

func (s *server) servePage(w http.ResponseWriter, r *http.Request, p *page) {
	if readForm(w, r) {
		s.writePage(w, s.newPageView(r), p)
	}
}

func (s *server) writePage(w http.ResponseWriter, l *pageView, p *page) {
	all := l.draw(p, firstPatience)
	frame := drawSection("frame", struct {
		Name, Server string
		Page         *page
		Pages        []*page
		Status       section
		Sections     []section
	}{p.name, s.cfg.Name, p, pages, all[0], all[1:]})
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(writeTimeout)) // without one, the page is written all the same
	fmt.Fprintln(w, frame.HTML)
}

// update is an event of a page's stream.
type update struct {
	// Sections are those that have changed, by their IDs.
	Sections map[string]template.HTML `json:"sections"`
	// PauseMillis is not 0 if the stream ends, and the page is to come again after that time.
	PauseMillis int64 `json:"pause_ms,omitempty"`
}

// serveUpdates sends an event every tick, also if nothing has changed: a page that hears nothing says that it is old.
func (s *server) serveUpdates(w http.ResponseWriter, r *http.Request, p *page) {
	if !readForm(w, r) {
		return
	}
	crowded := s.streams.Add(1) > maxStreams
	if crowded {
		s.streams.Add(-1)
	} else {
		defer s.streams.Add(-1)
	}
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // for proxies
	l, stream, sent := s.newPageView(r), http.NewResponseController(w), map[string]template.HTML{}
	l.update = true
	events := json.NewEncoder(w)
	events.SetEscapeHTML(false)
	for {
		event := update{Sections: map[string]template.HTML{}}
		for _, part := range l.draw(p, tick*9/10) {
			if was, ok := sent[part.ID]; !ok || was != part.HTML {
				event.Sections[part.ID], sent[part.ID] = part.HTML, part.HTML
			}
		}
		if crowded {
			event.PauseMillis = crowdedPause.Milliseconds()
		}
		_ = stream.SetWriteDeadline(time.Now().Add(writeTimeout))
		fmt.Fprint(w, "data: ")
		err := events.Encode(event)
		fmt.Fprintln(w)
		if err != nil || stream.Flush() != nil || crowded {
			return
		}
		select {
		case <-r.Context().Done():
			return
		case <-time.After(time.Until(time.Now().Truncate(tick).Add(tick))): // all pages wake together, and share one answer
		}
	}
}
