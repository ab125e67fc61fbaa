// Package cluster_test runs the chart on a real API server with its controllers, with Helm and kubectl. A small kubelet runs the Pods
// as containers. make test-kubernetes builds the programs and runs it.
package cluster_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"
)

const namespace = "prod"

// world is a Kubernetes cluster.
type world struct {
	t *testing.T
	// dir is the working directory of commands.
	dir     string
	env     []string
	api     *kubernetes.Clientset
	kubelet *kubelet
	config  *rest.Config
	// scheduled is set if the real scheduler places the Pods, on machines that have local disks and can be lost.
	scheduled bool
	// stopControllers ends the controller manager.
	stopControllers func()
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func freeAddress() string {
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	return l.Addr().String()
}

func start(t *testing.T, scheduled bool) *world {
	bin := os.Getenv("KVASIR_KUBERNETES")
	if bin == "" {
		t.Skip("make test-kubernetes runs it")
	}
	root := must(filepath.Abs("../../../.."))
	w := &world{t: t, dir: t.TempDir(), scheduled: scheduled}
	w.env = []string{"PATH=" + bin + ":" + root + "/bin:" + os.Getenv("PATH"), "HOME=" + w.dir, "KUBECONFIG=" + w.dir + "/kubeconfig", "KVASIR_IMAGE=" + os.Getenv("KVASIR_IMAGE")}
	must(0, os.Symlink(os.Getenv("KVASIR_RELEASED"), w.dir+"/released"))
	must(0, os.Symlink(root+"/deploy", w.dir+"/deploy"))
	etcd, peer, server, token := "http://"+freeAddress(), "http://"+freeAddress(), freeAddress(), rand.Text()
	key := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(must(rsa.GenerateKey(rand.Reader, 2048)))})
	for name, text := range map[string]string{"accounts.key": string(key), "tokens.csv": token + ",admin,admin,system:masters\n", "kubeconfig": fmt.Sprintf(`
current-context: test
clusters: [{name: test, cluster: {server: "https://%s", certificate-authority: certificates/apiserver.crt}}]
users: [{name: test, user: {token: %s}}]
contexts: [{name: test, context: {cluster: test, user: test, namespace: %s}}]`, server, token, namespace)} {
		must(0, os.WriteFile(filepath.Join(w.dir, name), []byte(text), 0o600))
	}
	w.daemon("server", "--data-dir=etcd --unsafe-no-fsync --listen-client-urls=%s --advertise-client-urls=%[1]s --listen-peer-urls=%s "+
		"--initial-advertise-peer-urls=%[2]s --initial-cluster=default=%[2]s", etcd, peer)
	w.daemon("kube-apiserver", "--etcd-servers=%s --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port=%s --cert-dir=certificates "+
		"--service-account-issuer=test --service-account-signing-key-file=accounts.key --service-account-key-file=accounts.key "+
		"--service-cluster-ip-range=10.96.0.0/24 --token-auth-file=tokens.csv --authorization-mode=RBAC --endpoint-reconciler-type=none",
		etcd, strings.TrimPrefix(server, "127.0.0.1:"))
	w.eventually("the API server is ready", func() error { _, err := w.try("kubectl get --raw /readyz"); return err })
	w.runControllers("")
	w.config = must(clientcmd.BuildConfigFromFlags("", w.dir+"/kubeconfig"))
	w.config.QPS = -1
	w.api = must(kubernetes.NewForConfig(w.config))
	// The namespace has the strictest of the standards for the security of Pods.
	w.sh(`kubectl create namespace prod && kubectl label namespace prod pod-security.kubernetes.io/enforce=restricted
echo '{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: test, allowVolumeExpansion: true, volumeBindingMode: WaitForFirstConsumer,
	metadata: {name: disks, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}' | sed '1i---' | kubectl create -f -`)
	w.kubelet = startKubelet(w)
	return w
}

// runControllers starts the controller manager, or starts it again with other feature gates.
func (w *world) runControllers(gates string) {
	if w.stopControllers != nil {
		w.stopControllers()
	}
	more := ""
	if w.scheduled {
		more = ",persistentvolume-binder,nodelifecycle,taint-eviction-controller,podgc,resourcequota --node-monitor-grace-period=25s"
	}
	w.stopControllers = w.daemon("kube-controller-manager", "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0 --feature-gates=%s "+
		"--controllers=statefulset,disruption,garbagecollector,pvc-protection,ephemeral-volume,serviceaccount,endpointslice%s", gates, more)
}

// daemon runs a program of Kubernetes until stop is called or the test ends.
func (w *world) daemon(program, format string, args ...any) (stop func()) {
	cmd := exec.Command(filepath.Join(os.Getenv("KVASIR_KUBERNETES"), program), strings.Fields(fmt.Sprintf(format, args...))...)
	log := must(os.Create(filepath.Join(w.dir, program+".log")))
	cmd.Dir, cmd.Env, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = w.dir, w.env, log, log, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(0, cmd.Start())
	stop = sync.OnceFunc(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		log.Close()
		if text := must(os.ReadFile(log.Name())); w.t.Failed() {
			w.t.Logf("the end of %s:\n%s", filepath.Base(log.Name()), text[max(0, len(text)-1000):])
		}
	})
	w.t.Cleanup(stop)
	return stop
}

// patience bounds every command and every wait.
const patience = 6 * time.Minute

// try runs lines of a shell. Since no kubelet serves kubectl exec, Docker does that.
func (w *world) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-ec", fmt.Sprintf(`kubectl() {
	if [ "$1" = exec ]; then docker exec "%s-$2" "${@:4}"; else command kubectl "$@"; fi
}
%s`, network, script))
	var stderr bytes.Buffer
	cmd.Dir, cmd.Env, cmd.Stderr, cmd.WaitDelay = w.dir, w.env, &stderr, time.Second
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s%s", script, err, out, &stderr)
	}
	return strings.TrimSpace(string(out)), err
}

func (w *world) sh(script string) string {
	w.t.Helper()
	out, err := w.try(script)
	if err != nil {
		w.t.Fatal(err)
	}
	return out
}

func (w *world) eventually(what string, check func() error) {
	w.t.Helper()
	for end := time.Now().Add(patience); ; time.Sleep(time.Second) {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(end) {
			w.t.Fatalf("not within %s: %s: %v", patience, what, err)
		}
	}
}
