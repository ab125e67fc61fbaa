package sim

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/invariant"
)

type protocolName string

const (
	byGRPC protocolName = "gRPC"
	byHTTP protocolName = "HTTP"
	byRESP protocolName = "RESP"
)

// drawProtocols returns all protocols for half of the tenants, and one or two for the others.
func drawProtocols(rng *rand.Rand) []protocolName {
	all := []protocolName{byGRPC, byHTTP, byRESP}
	rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all[:oneOf(rng, 1, 2, 3, 3)]
}

// result is what a client knows of a write.
type result struct {
	outcome Outcome
	// fenced and byScan are those of write.
	fenced, byScan bool
	problem        string
}

// protocol is how one client of a tenant talks to a site. The value "" stands for no value.
type protocol interface {
	get(at *site, key string) (value string, _ error)
	put(at *site, key, value string) result
	// add adds numbers to some keys in one transaction.
	add(at *site, keys []string, by []int64) result
	close()
}

func (t *tenant) newProtocol(name protocolName, rng *rand.Rand) protocol {
	switch name {
	case byHTTP:
		return &httpProtocol{t: t, rng: rng}
	case byRESP:
		return &respProtocol{t: t, namespace: t.name, rng: rng}
	}
	return grpcProtocol{client.Namespace(t.name)}
}

// grpcProtocol uses the client library, with its retries.
type grpcProtocol struct{ in client.CallOption }

func resultOf(err error) result {
	outcome, problem := writeOutcome(err)
	return result{outcome: outcome, problem: problem}
}

func (p grpcProtocol) get(at *site, key string) (string, error) {
	v, err := at.client.Get(context.Background(), []byte(key), p.in)
	if errors.Is(err, client.ErrNotFound) {
		return "", nil
	}
	return string(v.Value), err
}

func (p grpcProtocol) put(at *site, key, value string) result {
	if value == "" {
		_, err := at.client.Delete(context.Background(), []byte(key), p.in)
		return resultOf(err)
	}
	_, err := at.client.Put(context.Background(), []byte(key), []byte(value), p.in)
	return resultOf(err)
}

func (p grpcProtocol) add(at *site, keys []string, by []int64) result {
	var operations []client.Operation
	for i, key := range keys {
		operations = append(operations, client.Operation{Key: []byte(key), Increment: true, By: by[i]})
	}
	_, err := at.client.Commit(context.Background(), operations, p.in)
	return resultOf(err)
}

func (grpcProtocol) close() {}

// httpProtocol repeats its puts as docs/use/http.md says for requests without an identifier.
type httpProtocol struct {
	t   *tenant
	rng *rand.Rand
	// abandoned has the requests that it has stopped waiting for. Their connections stay open, as they do behind a proxy.
	abandoned sync.WaitGroup
}

type httpReply struct {
	status int
	body   string
	err    error
}

func (r httpReply) result() result {
	problem := fmt.Sprint(r.status, " ", r.body, " ", r.err)
	switch {
	case r.err != nil, r.status == http.StatusGatewayTimeout:
		return result{outcome: Unknown, problem: problem}
	case r.status >= http.StatusBadRequest:
		return result{outcome: Failed, problem: problem}
	}
	return result{outcome: OK}
}

// httpTimeout is how long the nodes may work on a request. It outlasts most faults.
const httpTimeout = 20 * time.Second

// send sends a request to any node, and waits for the reply for some time.
func (p *httpProtocol) send(at *site, method, path string, query url.Values, body string, header http.Header, patience time.Duration) httpReply {
	query.Set("timeout", httpTimeout.String())
	address := url.URL{Scheme: "http", Host: hostOf(oneOf(p.rng, at.Endpoints()...)) + httpPort, Path: path + p.t.name, RawQuery: query.Encode()}
	web := http.Client{Timeout: httpTimeout, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext:       func(ctx context.Context, _, to string) (net.Conn, error) { return at.dial(ctx, to) },
	}}
	replied := make(chan httpReply, 1)
	p.abandoned.Go(func() {
		request := &http.Request{Method: method, URL: &address, Header: header, Body: io.NopCloser(strings.NewReader(body)), ContentLength: int64(len(body))}
		if body == "" {
			request.Body = nil
		}
		if method != http.MethodGet && at == p.t.r.home() {
			request = p.t.r.faults.exposeWrite(request)
		}
		response, err := web.Do(request)
		if err != nil {
			replied <- httpReply{err: err}
			return
		}
		defer response.Body.Close()
		content, err := io.ReadAll(response.Body)
		replied <- httpReply{response.StatusCode, string(content), err}
	})
	select {
	case reply := <-replied:
		return reply
	case <-time.After(patience):
		return httpReply{err: context.DeadlineExceeded}
	}
}

func (p *httpProtocol) get(at *site, key string) (string, error) {
	reply := p.send(at, http.MethodGet, "/v1/kv/", url.Values{"key": {key}}, "", http.Header{}, time.Second)
	if reply.status == http.StatusNotFound && !strings.Contains(reply.body, "NAMESPACE") {
		return "", nil
	}
	if r := reply.result(); r.outcome != OK {
		return "", errors.New(r.problem)
	}
	return reply.body, nil
}

// startWithin is the time in which the cluster has to start a write of HTTP.
const startWithin = 500 * time.Millisecond

func (p *httpProtocol) put(at *site, key, value string) result {
	method := http.MethodPut
	if value == "" {
		method = http.MethodDelete
	}
	var last result
	uncertain := false
	for range 3 {
		startBy := time.Now().Add(startWithin)
		header := http.Header{"Kvasir-Start-By": {fmt.Sprint(startBy.UnixMilli())}}
		last = p.send(at, method, "/v1/kv/", url.Values{"key": {key}}, value, header, startWithin).result()
		if last.outcome == OK {
			return last
		}
		if last.outcome == Unknown {
			uncertain = true
			time.Sleep(time.Until(startBy.Add(p.t.ledger.slack)))
		}
	}
	if uncertain {
		last.outcome, last.fenced = Unknown, true
	}
	return last
}

func (p *httpProtocol) add(at *site, keys []string, by []int64) result {
	var operations []string
	for i, key := range keys {
		operations = append(operations, fmt.Sprintf(`{"operation": "incr", "key": %q, "by": %d}`, key, by[i]))
	}
	return p.send(at, http.MethodPost, "/v1/transaction/", url.Values{}, "["+strings.Join(operations, ",")+"]", http.Header{}, opTimeout).result()
}

func (p *httpProtocol) close() { p.abandoned.Wait() }

// respProtocol speaks RESP to one node at a time, and turns to another one after each failure.
type respProtocol struct {
	t         *tenant
	namespace string
	rng       *rand.Rand
	conn      *resp.Conn
	// connected is the site of conn.
	connected *site
	// endpoint, unless it is nil, chooses the node.
	endpoint func(*site) string
}

func (p *respProtocol) connect(at *site) error {
	if p.conn != nil && p.connected == at {
		return nil
	}
	p.close()
	ctx, cancel := context.WithTimeout(context.Background(), opTimeout)
	defer cancel()
	endpoint := oneOf(p.rng, at.Endpoints()...)
	if p.endpoint != nil {
		endpoint = p.endpoint(at)
	}
	conn, err := at.dial(ctx, hostOf(endpoint)+redisPort)
	if err != nil {
		return err
	}
	p.conn, p.connected = resp.New(conn), at
	reply, err := p.conn.Do("select", p.namespace)
	if err != nil || reply != "+OK\r\n" {
		p.close()
		return cmp.Or(err, errors.New(reply))
	}
	return nil
}

// do sends commands at once, and returns the reply to the last one. Only that one may write.
func (p *respProtocol) do(at *site, commands ...[]string) (reply string, _ result) {
	if err := p.connect(at); err != nil {
		return "", result{outcome: Failed, problem: err.Error()}
	}
	metPrimary := p.t.beginRead()
	var request bytes.Buffer
	for _, words := range commands {
		request.Write(resp.Encode(words...))
	}
	err := p.conn.Send(request.Bytes())
	for i := 0; i < len(commands) && err == nil; i++ {
		reply, err = p.conn.Receive()
	}
	if strings.Contains(reply, collection.ErrDamaged.Error()) && metPrimary() {
		p.t.r.history.violate(invariant.Serializable, "%s in %s of %s: %.200s", commands[0][0], p.namespace, at.name, reply)
	}
	if err == nil && !strings.HasPrefix(reply, "-") {
		return reply, result{outcome: OK}
	}
	p.close()
	if err != nil || strings.HasPrefix(reply, "-UNCERTAIN") {
		return "", result{outcome: Unknown, problem: fmt.Sprint(reply, err)}
	}
	return "", result{outcome: Failed, problem: reply}
}

func (p *respProtocol) get(at *site, key string) (string, error) {
	reply, r := p.do(at, []string{"get", key})
	if r.outcome != OK {
		return "", errors.New(r.problem)
	}
	_, value, _ := strings.Cut(reply, "\r\n")
	return strings.TrimSuffix(value, "\r\n"), nil
}

func (p *respProtocol) put(at *site, key, value string) result {
	command := []string{"set", key, value}
	if value == "" {
		command = []string{"del", key}
	}
	_, r := p.do(at, command)
	return r
}

func (p *respProtocol) add(at *site, keys []string, by []int64) result {
	commands := [][]string{{"multi"}}
	for i, key := range keys {
		commands = append(commands, []string{"incrby", key, fmt.Sprint(by[i])})
	}
	_, r := p.do(at, append(commands, []string{"exec"})...)
	return r
}

func (p *respProtocol) close() {
	if p.conn != nil {
		p.conn.Close()
		p.conn = nil
	}
}
