package console

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/gateway/jsondoc"
	"github.com/kvasirdb/kvasir/internal/present/display"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

const (
	// maxTransfers bounds the requests that hold values in memory: one of 16 MiB takes several times that on its way. A further
	// request waits for up to transferPatience.
	maxTransfers     = 2
	transferPatience = 30 * time.Second
	// storeTimeout bounds all that one request asks a namespace.
	storeTimeout = 20 * time.Second
)

// limitConcurrency returns a handler that waits until fewer than maxTransfers requests are under way.
func (s *server) limitConcurrency(next http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		select {
		case s.transfers <- struct{}{}:
			defer func() { <-s.transfers }()
			next(w, r)
		case <-r.Context().Done():
		case <-time.After(transferPatience):
			http.Error(w, errBusy.Error(), http.StatusServiceUnavailable)
		}
	}
}

// noValues returns why the viewer gets no values from this port, whatever the rights are, or "".
func (l *pageView) noValues() string {
	if l.cfg.OnlyDirect && slices.ContainsFunc([]string{"Forwarded", "Via", "X-Forwarded-For", "X-Real-Ip"}, func(name string) bool { return l.request.Header.Get(name) != "" }) {
		return "your request came through a proxy, and this port does not ask who you are: " + waysToValues
	}
	return l.cfg.NoValues
}

// noRecords is noValues for the data browser, which an orchestrator never serves.
func (l *pageView) noRecords() string {
	if l.cfg.Orchestrator {
		return atNodes
	}
	return l.noValues()
}

// readable returns the topology, and the namespaces that the viewer may read. It needs no orchestrator.
func (l *pageView) readable(ctx context.Context) (t *topology.Topology, names []string, err error) {
	if err := l.viewer.May("", 0); err != nil {
		return nil, nil, err
	}
	if t, err = l.session.topology.get(ctx); err != nil {
		return nil, nil, err
	}
	for i := range t.Namespaces {
		if name := t.Namespaces[i].Name; l.viewer.May(name, topology.Read) == nil {
			names = append(names, name)
		}
	}
	slices.SortFunc(names, display.CompareNames)
	return t, names, nil
}

// namespace returns the namespace that the address names. If it names none, that is default, or else the first that the viewer may read.
func (l *pageView) namespace() (string, error) {
	if name := l.form.Get("namespace"); name != "" {
		return name, l.viewer.May("", 0)
	}
	ctx, cancel := context.WithTimeout(l.request.Context(), askTimeout)
	defer cancel()
	switch _, names, err := l.readable(ctx); {
	case err != nil:
		return "", err
	case len(names) == 0:
		return "", errNoNamespace
	case slices.Contains(names, topology.DefaultNamespace):
		return topology.DefaultNamespace, nil
	default:
		return names[0], nil
	}
}

// require returns why the viewer lacks a right that a call needs, or nil. The audit log notes a refusal, unless only an open page asks.
func (l *pageView) require(namespace string, want topology.Rights, call *kvv1.SessionCall) error {
	err := l.viewer.May(namespace, want)
	if err != nil && !l.update {
		_, _ = l.viewer.Begin(call) // it refuses, too
	}
	return err
}

// store is a namespace during one request. It makes calls with the rights of the viewer, in whose name audit logs note them.
type store struct {
	*topology.Namespace
	ctx    context.Context
	viewer Viewer
	db     *client.Client
}

// withStore calls a function with a namespace. It is the only way of the data browser to records.
// REQUIRES: the viewer may read the namespace, so that an error may tell whether it exists.
func (l *pageView) withStore(namespace string, use func(*store) error) error {
	if why := l.noRecords(); why != "" {
		return errors.New(why)
	}
	ctx, cancel := context.WithTimeout(l.request.Context(), storeTimeout)
	defer cancel()
	t, err := l.session.topology.get(ctx)
	if err != nil {
		return err
	}
	s := &store{Namespace: t.Namespace(namespace), ctx: ctx, viewer: l.viewer}
	if s.Namespace == nil {
		return display.MissingError{What: "namespace", Name: namespace}
	}
	if s.db, err = l.cfg.OpenClient(ctx); err != nil {
		return err
	}
	defer s.db.Close()
	return use(s)
}

// audited makes a call if the viewer may.
func (s *store) audited(call *kvv1.SessionCall, do func() error) error {
	done, err := s.viewer.Begin(call)
	if err != nil {
		return err
	}
	if err = do(); done != nil {
		done(jsondoc.Fault(err))
	}
	return err
}

// get returns nil if the key has no value.
func (s *store) get(key []byte, options ...client.CallOption) (found *client.Value, err error) {
	err = s.audited(getCall(s.Name, key), func() error {
		v, err := s.db.Get(s.ctx, key, append(options, client.Namespace(s.Name))...)
		if err == nil {
			found = &v
		} else if !errors.Is(err, client.ErrNotFound) {
			return err
		}
		return nil
	})
	return found, err
}

func getCall(namespace string, key []byte) *kvv1.SessionCall {
	return &kvv1.SessionCall{Request: &kvv1.SessionCall_Get{Get: &kvv1.GetRequest{Namespace: namespace, Key: key}}}
}

func putCall(namespace string, key []byte) *kvv1.SessionCall {
	return &kvv1.SessionCall{Request: &kvv1.SessionCall_Put{Put: &kvv1.PutRequest{Namespace: namespace, Key: key}}}
}

func deleteCall(namespace string, key []byte) *kvv1.SessionCall {
	return &kvv1.SessionCall{Request: &kvv1.SessionCall_Delete{Delete: &kvv1.DeleteRequest{Namespace: namespace, Key: key}}}
}

func scanCall(namespace string, r client.Range) *kvv1.SessionCall {
	return &kvv1.SessionCall{Request: &kvv1.SessionCall_Scan{Scan: &kvv1.ScanRequest{Namespace: namespace, Prefix: r.Prefix, Start: r.Start}}}
}
