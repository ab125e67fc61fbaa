package cluster_test

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"time"

	authentication "k8s.io/api/authentication/v1"
	core "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/rest"
)

func (k *kubelet) addMachine(number, zone int) {
	name := fmt.Sprint("machine", number)
	labels := map[string]string{core.LabelHostname: name, core.LabelTopologyZone: fmt.Sprint("zone", zone)}
	capacity := core.ResourceList{"cpu": resource.MustParse("8"), "memory": resource.MustParse("32Gi"), "pods": resource.MustParse("100")}
	must(k.api.CoreV1().Nodes().Create(k.ctx, &core.Node{ObjectMeta: meta.ObjectMeta{Name: name, Labels: labels}, Status: core.NodeStatus{Capacity: capacity}}, meta.CreateOptions{}))
}

func (k *kubelet) isDown(machineOrPod string) bool {
	_, down := k.down.Load(machineOrPod)
	return down
}

// runMachines sends the heartbeats of machines, and makes a local disk for each claim that the scheduler has placed. What fails is
// repeated.
func (k *kubelet) runMachines() {
	for api := k.api.CoreV1(); k.sleep(2 * time.Second); {
		machines, _ := api.Nodes().List(k.ctx, meta.ListOptions{})
		for _, m := range machines.Items {
			if c := m.Status.Conditions; !k.isDown(m.Name) && (c == nil || time.Since(c[0].LastHeartbeatTime.Time) > 5*time.Second) {
				m.Status.Conditions = []core.NodeCondition{{Type: core.NodeReady, Status: core.ConditionTrue, LastHeartbeatTime: meta.Now()}}
				_, _ = api.Nodes().UpdateStatus(k.ctx, &m, meta.UpdateOptions{})
			}
		}
		claims, _ := api.PersistentVolumeClaims(namespace).List(k.ctx, meta.ListOptions{})
		for _, c := range claims.Items {
			machine := c.Annotations["volume.kubernetes.io/selected-node"]
			if machine == "" || c.Spec.VolumeName != "" {
				continue
			}
			there := []core.NodeSelectorRequirement{{Key: core.LabelHostname, Operator: core.NodeSelectorOpIn, Values: []string{machine}}}
			_, _ = api.PersistentVolumes().Create(k.ctx, &core.PersistentVolume{ObjectMeta: meta.ObjectMeta{Name: string(c.UID)}, Spec: core.PersistentVolumeSpec{
				Capacity: c.Spec.Resources.Requests, AccessModes: c.Spec.AccessModes, StorageClassName: "disks",
				ClaimRef:               &core.ObjectReference{Namespace: namespace, Name: c.Name, UID: c.UID},
				PersistentVolumeSource: core.PersistentVolumeSource{Local: &core.LocalVolumeSource{Path: "/" + string(c.UID)}},
				NodeAffinity:           &core.VolumeNodeAffinity{Required: &core.NodeSelector{NodeSelectorTerms: []core.NodeSelectorTerm{{MatchExpressions: there}}}},
			}}, meta.CreateOptions{})
		}
	}
}

// serveAPI lets Pods reach the API server. Of their requests it throttles some and delays some, and it loses the reply to every other change.
func (k *kubelet) serveAPI() {
	k.sh("mkdir api && cd api && kvctl tls init && kvctl tls issue node api --host " + k.gateway)
	proxy := httputil.NewSingleHostReverseProxy(must(url.Parse(k.config.Host)))
	proxy.Transport, proxy.ErrorLog = must(rest.TransportFor(rest.AnonymousClientConfig(k.config))), log.New(io.Discard, "", 0)
	k.proxy = &httptest.Server{
		Listener: must(net.Listen("tcp", k.gateway+":0")),
		TLS:      &tls.Config{Certificates: []tls.Certificate{must(tls.LoadX509KeyPair(k.dir+"/api/tls/node/api/kvasir.pem", k.dir+"/api/tls/node/api/kvasir.key"))}},
		Config: &http.Server{Handler: http.HandlerFunc(func(reply http.ResponseWriter, r *http.Request) {
			switch dice := rand.IntN(20); {
			case k.apiAway.Load():
				panic(http.ErrAbortHandler)
			case dice == 0:
				reply.Header().Set("Retry-After", "1")
				http.Error(reply, "Too many requests", http.StatusTooManyRequests)
				return
			case dice == 1:
				time.Sleep(2 * time.Second)
			case dice >= 10 && r.Method != http.MethodGet:
				proxy.ServeHTTP(httptest.NewRecorder(), r)
				panic(http.ErrAbortHandler)
			}
			proxy.ServeHTTP(reply, r)
		})},
	}
	k.proxy.StartTLS()
	k.t.Cleanup(k.proxy.Close)
}

// accountFiles returns those of a ServiceAccount.
func (k *kubelet) accountFiles(account string) (map[string][]byte, error) {
	token, err := k.api.CoreV1().ServiceAccounts(namespace).CreateToken(k.ctx, account, &authentication.TokenRequest{}, meta.CreateOptions{})
	return map[string][]byte{"token": []byte(token.Status.Token), "namespace": []byte(namespace), "ca.crt": must(os.ReadFile(k.dir + "/api/tls/ca.pem"))}, err
}
