package cluster_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const (
	writers = 4
	keys    = 500
	// proxyDelay is how old the Service's knowledge of ready Pods may be.
	proxyDelay = time.Second
)

// load is an application that uses HTTP through the Service, and repeats nothing. Each request goes to one of the Service's ready
// endpoints. Each key has one writer, who counts it up and reads it.
type load struct {
	*world
	token     string
	tls       *tls.Config
	client    http.Client
	endpoints atomic.Pointer[[]string]
	// acknowledged and tried are the last numbers of each key.
	acknowledged, tried [keys]atomic.Int64
	mu                  struct {
		sync.Mutex
		succeeded int
		// failed has the errors of requests, by the address that they went to.
		failed map[string][]error
	}
}

func startLoad(w *world, token string) *load {
	l := &load{world: w, token: token, tls: &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "shop.prod.svc"}}
	l.tls.RootCAs.AppendCertsFromPEM(must(os.ReadFile(w.dir + "/tls/ca.pem")))
	l.client = http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{TLSClientConfig: l.tls, MaxIdleConnsPerHost: writers}}
	l.mu.failed = map[string][]error{}
	l.endpoints.Store(new(w.endpoints("shop")))
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(proxyDelay) {
			l.endpoints.Store(new(w.endpoints("shop")))
		}
	})
	for writer := range writers {
		running.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(30 * time.Millisecond) {
				key := writer + writers*rand.IntN(keys/writers)
				l.note(l.write(key))
				l.note(l.read(writer + writers*rand.IntN(keys/writers)))
			}
		})
	}
	w.t.Cleanup(func() {
		stop()
		running.Wait()
	})
	return l
}

// endpoints returns the addresses of a Service that are ready.
func (w *world) endpoints(service string) (addresses []string) {
	found := must(w.api.DiscoveryV1().EndpointSlices(namespace).List(context.Background(), meta.ListOptions{LabelSelector: "kubernetes.io/service-name=" + service}))
	for _, slice := range found.Items {
		for _, e := range slice.Endpoints {
			if *e.Conditions.Ready {
				addresses = append(addresses, e.Addresses[0])
			}
		}
	}
	return addresses
}

func (l *load) request(method string, key int, body string) (address, reply string, _ error) {
	all := *l.endpoints.Load()
	if len(all) == 0 {
		return "", "", errors.New("the Service has no ready endpoint")
	}
	address = all[rand.IntN(len(all))]
	r := must(http.NewRequest(method, fmt.Sprintf("https://%s/v1/kv/default/key%d", net.JoinHostPort(address, "7405"), key), strings.NewReader(body)))
	r.Header.Set("Authorization", "Bearer "+l.token)
	resp, err := l.client.Do(r)
	if err != nil {
		return address, "", err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	switch {
	case strings.Contains(string(text), "KEY_NOT_FOUND"):
		return address, "0", nil
	case resp.StatusCode != http.StatusOK:
		err = fmt.Errorf("%s %s: %s", method, resp.Status, text)
	}
	return address, string(text), err
}

func (l *load) write(key int) (string, error) {
	n := l.tried[key].Add(1)
	address, _, err := l.request(http.MethodPut, key, fmt.Sprint(n))
	if err == nil {
		l.acknowledged[key].Store(n)
	}
	return address, err
}

// read fails the test if a write that was acknowledged is missing.
func (l *load) read(key int) (string, error) {
	least := l.acknowledged[key].Load()
	address, reply, err := l.request(http.MethodGet, key, "")
	if n, _ := strconv.ParseInt(reply, 10, 64); err == nil && (n < least || n > l.tried[key].Load()) {
		l.t.Errorf("key%d is %q, and %d was acknowledged", key, reply, least)
	}
	return address, err
}

func (l *load) note(address string, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil {
		l.mu.succeeded++
	} else {
		l.mu.failed[address] = append(l.mu.failed[address], fmt.Errorf("%s: %w", time.Now().Format("15:04:05.000"), err))
	}
}

// take returns what has happened since the last call.
func (l *load) take() (succeeded int, failed map[string][]error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	succeeded, failed = l.mu.succeeded, l.mu.failed
	l.mu.succeeded, l.mu.failed = 0, map[string][]error{}
	return succeeded, failed
}

// readAll reads every key.
func (l *load) readAll() error {
	for key := range keys {
		if _, err := l.read(key); err != nil {
			return err
		}
	}
	return nil
}
