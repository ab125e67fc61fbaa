package kubernetes

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/control/provision"
	"github.com/kvasirdb/kvasir/internal/sys/chans"
)

// The collections of the API server. The namespace is filled in.
const (
	sets   = "/apis/apps/v1/namespaces/%s/statefulsets"
	pods   = "/api/v1/namespaces/%s/pods"
	claims = "/api/v1/namespaces/%s/persistentvolumeclaims"
	events = "/api/v1/namespaces/%s/events"
)

const (
	// requestTimeout includes the repetitions of a request that is throttled.
	requestTimeout = 15 * time.Second
	maxReplyBytes  = 64 << 20
)

// object is a JSON object.
type object = map[string]any

// request is one for a collection. rest continues its path.
type request struct {
	method, collection, rest string
	body                     any
}

// api is a client of the API server, for one namespace.
type api struct {
	server, account, namespace string
	transport                  http.RoundTripper
}

func newAPI(server, account string) (*api, error) {
	namespace, err := os.ReadFile(filepath.Join(account, "namespace"))
	if err != nil {
		return nil, err
	}
	if _, err := readAuthority(account); err != nil {
		return nil, err
	}
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		roots, err := readAuthority(account) // the kubelet renews it
		if err != nil {
			return nil, err
		}
		return (&tls.Dialer{NetDialer: &net.Dialer{Timeout: requestTimeout}, Config: &tls.Config{RootCAs: roots}}).DialContext(ctx, network, address)
	}
	return &api{server, account, strings.TrimSpace(string(namespace)), &http.Transport{DialTLSContext: dial}}, nil
}

func readAuthority(account string) (*x509.CertPool, error) {
	authority, err := os.ReadFile(filepath.Join(account, "ca.crt"))
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(authority) {
		return nil, cmp.Or(err, fmt.Errorf("ca.crt in %s holds no certificate", account))
	}
	return roots, nil
}

// temporary matches provision.ErrTryAgain without saying so: people read these errors, and need not repeat anything.
type temporary struct{ error }

func (temporary) Is(target error) bool { return target == provision.ErrTryAgain }

// statusError is a refusal by the API server.
type statusError struct {
	Message string
	Details struct{ Causes []statusCause }
	code    int
}

type statusCause struct{ Reason string }

func (e *statusError) Error() string {
	return fmt.Sprintf("the API server answers %d: %s", e.code, cmp.Or(e.Message, http.StatusText(e.code)))
}

func (e *statusError) Is(target error) bool {
	return target == provision.ErrTryAgain && (e.code == http.StatusTooManyRequests || e.code >= 500)
}

// except returns err, unless it has one of some status codes.
func except(err error, codes ...int) error {
	if e, ok := errors.AsType[*statusError](err); ok && slices.Contains(codes, e.code) {
		return nil
	}
	return err
}

// do sends a request, and decodes the reply into out unless that is nil. It returns the time by the server's clock.
func (a *api) do(ctx context.Context, r request, out any) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for {
		reply, body, err := a.send(ctx, r)
		if err != nil {
			return time.Time{}, temporary{fmt.Errorf("the API server does not answer: %w", err)}
		}
		now, _ := http.ParseTime(reply.Header.Get("Date")) // without it, nothing is old enough to be replaced
		if reply.StatusCode < 300 {
			if out != nil {
				err = json.Unmarshal(body, out)
			}
			return now, err
		}
		refusal := &statusError{code: reply.StatusCode}
		_ = json.Unmarshal(body, refusal) // proxies answer with plain text
		// A change is not repeated here, because its reason may be gone after the pause.
		seconds, _ := strconv.Atoi(reply.Header.Get("Retry-After"))
		throttled := refusal.code == http.StatusTooManyRequests && !slices.Contains(refusal.Details.Causes, statusCause{"DisruptionBudget"})
		if !throttled || !chans.Await(ctx, time.After(time.Duration(max(1, seconds))*time.Second)) || r.method != http.MethodGet {
			return now, refusal
		}
	}
}

func (a *api) send(ctx context.Context, r request) (*http.Response, []byte, error) {
	token, err := os.ReadFile(filepath.Join(a.account, "token")) // the kubelet renews it
	var body []byte
	if err == nil && r.body != nil {
		body, err = json.Marshal(r.body)
	}
	if err != nil {
		return nil, nil, err
	}
	req, err := http.NewRequestWithContext(ctx, r.method, a.server+fmt.Sprintf(r.collection, a.namespace)+r.rest, bytes.NewReader(body))
	if err != nil {
		return nil, nil, err
	}
	req.Header = http.Header{"Authorization": {"Bearer " + strings.TrimSpace(string(token))}, "User-Agent": {"kvorch"}, "Content-Type": {"application/json"}}
	if r.method == http.MethodPatch {
		req.Header.Set("Content-Type", "application/json-patch+json")
	}
	reply, err := a.transport.RoundTrip(req)
	if err != nil {
		return nil, nil, err
	}
	defer reply.Body.Close()
	body, err = io.ReadAll(io.LimitReader(reply.Body, maxReplyBytes))
	return reply, body, err
}

func (a *api) change(ctx context.Context, r request) error {
	_, err := a.do(ctx, r, nil)
	return err
}

// get returns nil if there is no such object.
func get[T any](ctx context.Context, a *api, collection, name string) (found *T, _ error) {
	_, err := a.do(ctx, request{http.MethodGet, collection, "/" + name, nil}, &found)
	return found, except(err, http.StatusNotFound)
}

// list returns objects by their names, and the time by the server's clock.
func list[T interface{ name() string }](ctx context.Context, a *api, collection, query string) (map[string]*T, time.Time, error) {
	var reply struct{ Items []T }
	now, err := a.do(ctx, request{http.MethodGet, collection, query, nil}, &reply)
	all := map[string]*T{}
	for _, o := range reply.Items {
		all[o.name()] = &o
	}
	return all, now, err
}

// deletion deletes an object unless it has changed since it was read.
func deletion(collection string, m metadata, options object) request {
	options["preconditions"] = object{"uid": m.UID, "resourceVersion": m.ResourceVersion}
	return request{http.MethodDelete, collection, "/" + m.Name, options}
}

// eviction deletes a Pod if its disruption budget allows that.
func eviction(m metadata) request {
	return request{http.MethodPost, pods, "/" + m.Name + "/eviction", object{
		"apiVersion": "policy/v1", "kind": "Eviction", "metadata": object{"name": m.Name}, "deleteOptions": object{"preconditions": object{"uid": m.UID}},
	}}
}

// patch sets fields, by their JSON pointers, unless the object has changed since it was read.
func patch(collection string, m metadata, fields object) request {
	fields["/metadata/resourceVersion"] = m.ResourceVersion
	var operations []object
	for path, value := range fields {
		operations = append(operations, object{"op": "add", "path": path, "value": value})
	}
	return request{http.MethodPatch, collection, "/" + m.Name, operations}
}
