package cluster_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"strings"
	"sync/atomic"

	"golang.org/x/net/dns/dnsmessage"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// serveNames opens the name server of the Pods, and returns the function that runs it. Like that of a cluster, it knows a Pod while
// the Pod is a ready endpoint of a Service.
func (k *kubelet) serveNames() func() {
	must(0, os.WriteFile(k.dir+"/resolv.conf", []byte("nameserver "+k.gateway+"\n"), 0o644))
	conn := must(net.ListenPacket("udp", k.gateway+":53"))
	context.AfterFunc(k.ctx, func() { conn.Close() })
	var known atomic.Pointer[map[string]netip.Addr]
	known.Store(&map[string]netip.Addr{})
	go func() {
		for buffer := make([]byte, 1500); ; {
			n, from, err := conn.ReadFrom(buffer)
			if err != nil {
				return
			}
			var m dnsmessage.Message
			if m.Unpack(buffer[:n]) != nil || len(m.Questions) != 1 {
				continue
			}
			m.Response, m.Authoritative, m.Additionals = true, true, nil
			switch q := m.Questions[0]; {
			case !(*known.Load())[q.Name.String()].IsValid():
				m.RCode = dnsmessage.RCodeNameError
			case q.Type == dnsmessage.TypeA:
				address := &dnsmessage.AResource{A: (*known.Load())[q.Name.String()].As4()}
				m.Answers = []dnsmessage.Resource{{Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class}, Body: address}}
			}
			_, _ = conn.WriteTo(must(m.Pack()), from) // the Pod asks again
		}
	}()
	return func() {
		for k.sleep(proxyDelay / 2) {
			found, err := k.api.DiscoveryV1().EndpointSlices(namespace).List(k.ctx, meta.ListOptions{})
			if err != nil {
				continue
			}
			names := map[string]netip.Addr{}
			for _, slice := range found.Items {
				for _, e := range slice.Endpoints {
					if e.Hostname != nil && *e.Conditions.Ready {
						names[fmt.Sprintf("%s.%s.%s.svc.", *e.Hostname, slice.Labels["kubernetes.io/service-name"], namespace)] = netip.MustParseAddr(e.Addresses[0])
					}
				}
			}
			known.Store(&names)
		}
	}
}

// serveS3 runs an empty store with an authority of its own. It returns the values with which nodes reach it, and a function that
// reports whether a signed request has arrived.
func (w *world) serveS3() (values string, asked func() bool) {
	w.sh("mkdir s3 && cd s3 && kvctl tls init && kvctl tls issue node store --host " + w.kubelet.gateway)
	var signed atomic.Bool
	server := &httptest.Server{
		Listener: must(net.Listen("tcp", w.kubelet.gateway+":0")),
		TLS:      &tls.Config{Certificates: []tls.Certificate{must(tls.LoadX509KeyPair(w.dir+"/s3/tls/node/store/kvasir.pem", w.dir+"/s3/tls/node/store/kvasir.key"))}},
		Config: &http.Server{Handler: http.HandlerFunc(func(reply http.ResponseWriter, r *http.Request) {
			if strings.Contains(r.Header.Get("Authorization"), "Credential=test/") {
				signed.Store(true)
			}
			fmt.Fprint(reply, "<ListBucketResult></ListBucketResult>")
		})},
	}
	server.StartTLS()
	w.t.Cleanup(server.Close)
	w.sh(`kubectl create serviceaccount backups
kubectl create secret generic s3-authority --from-file=s3/tls/ca.pem
printf '%s\n' AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_REGION=test AWS_EC2_METADATA_DISABLED=true \
	AWS_CA_BUNDLE=/etc/kvasir/files/ca.pem AWS_ENDPOINT_URL=` + server.URL + ` > s3/variables
kubectl create secret generic s3 --from-env-file=s3/variables`)
	return "--set nodes.envSecret=s3,nodes.fileSecret=s3-authority,nodes.serviceAccountName=backups", signed.Load
}
