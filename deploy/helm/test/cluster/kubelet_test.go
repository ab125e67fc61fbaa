package cluster_test

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// network is that of the containers, and the beginning of their names. It has no way out.
var network = fmt.Sprint("kvasir-kubernetes-", os.Getpid())

const machines = 4

// kubelet is the kubelets and the disks of some machines, and their scheduler unless the world has one. Claims are directories. It
// never starts a Pod that has its own name in the annotation stuck.
type kubelet struct {
	*world
	ctx context.Context
	// gateway is the address of this machine in the network.
	gateway string
	// off is set while the machines have no power.
	off atomic.Bool
	// down has the names of machines that are lost, and of Pods that are not started.
	down sync.Map
	// proxy is the API server of the Pods.
	proxy             *httptest.Server
	apiAway, noImages atomic.Bool
	// exits counts the containers that have ended by themselves, and starts all that were started.
	exits, starts atomic.Int64
}

func docker(args ...string) (string, error) {
	out, err := exec.Command("docker", args...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("docker %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return strings.TrimSpace(string(out)), err
}

func startKubelet(w *world) *kubelet {
	must(docker("network", "create", "--internal", network))
	ctx, stop := context.WithCancel(context.Background())
	k := &kubelet{world: w, ctx: ctx, gateway: must(docker("network", "inspect", "--format", "{{(index .IPAM.Config 0).Gateway}}", network))}
	var running sync.WaitGroup
	count := machines
	if w.scheduled {
		count = 3
		k.serveAPI()
		w.daemon("kube-scheduler", "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0")
		running.Go(k.runMachines)
	}
	for i := range count {
		k.addMachine(i, i)
	}
	running.Go(k.serveNames())
	running.Go(func() {
		ended := map[string]chan struct{}{}
		for seen := map[types.UID]bool{}; k.sleep(500 * time.Millisecond); {
			for _, pod := range k.pods() {
				if !seen[pod.UID] && (!w.scheduled || pod.Spec.NodeName != "") {
					seen[pod.UID] = true
					predecessor, done := ended[pod.Name], make(chan struct{})
					ended[pod.Name] = done
					running.Go(func() {
						defer close(done)
						if predecessor != nil { // its container has the same name
							<-predecessor
						}
						k.run(&pod)
					})
				}
			}
		}
	})
	w.t.Cleanup(func() {
		stop()
		running.Wait()
		must(docker("network", "rm", network))
	})
	return k
}

func (k *kubelet) sleep(d time.Duration) bool {
	select {
	case <-k.ctx.Done():
	case <-time.After(d):
	}
	return k.ctx.Err() == nil
}

func (w *world) pods() []core.Pod {
	return must(w.api.CoreV1().Pods(namespace).List(context.Background(), meta.ListOptions{})).Items
}

// run runs a Pod until it is deleted.
func (k *kubelet) run(pod *core.Pod) {
	pods, uid, container := k.api.CoreV1().Pods(namespace), pod.UID, network+"-"+pod.Name
	index, _ := strconv.Atoi(pod.Labels["apps.kubernetes.io/pod-index"])
	machine := core.ObjectReference{Kind: "Node", Name: fmt.Sprint("machine", index%machines)}
	if !k.scheduled && pods.Bind(k.ctx, &core.Binding{ObjectMeta: meta.ObjectMeta{Name: pod.Name}, Target: machine}, meta.CreateOptions{}) != nil {
		return // it has been deleted
	}
	id, address, failures := "", "", 0
	defer func() {
		if id != "" && k.t.Failed() {
			log, _ := docker("logs", "--tail", "12", id)
			k.t.Logf("%s:\n%s", container, log)
		}
		_, _ = docker("rm", "--force", id)
	}()
	for probed := (time.Time{}); k.sleep(500 * time.Millisecond); {
		pod, err := pods.Get(k.ctx, pod.Name, meta.GetOptions{})
		if err != nil || pod.UID != uid || k.isDown(pod.Spec.NodeName) {
			return
		}
		c := pod.Spec.Containers[0]
		if pod.DeletionTimestamp != nil {
			if c.Lifecycle != nil {
				k.sleep(time.Duration(c.Lifecycle.PreStop.Sleep.Seconds) * time.Second)
			}
			_, _ = docker("kill", "--signal", "TERM", id) // it may have none
			for isRunning(id) && time.Now().Before(pod.DeletionTimestamp.Time) {
				if !k.sleep(500 * time.Millisecond) {
					return
				}
			}
			_, _ = docker("rm", "--force", id)
			_ = pods.Delete(k.ctx, pod.Name, meta.DeleteOptions{GracePeriodSeconds: new(int64(0)), Preconditions: &meta.Preconditions{UID: &uid}})
			return
		}
		if pod.Spec.RestartPolicy == core.RestartPolicyNever {
			k.runOnce(pod)
			continue
		}
		if time.Since(probed) < time.Duration(c.ReadinessProbe.PeriodSeconds)*time.Second {
			continue
		}
		probed = time.Now()
		mounts, err := k.mount(pod)
		switch {
		case id != "" && probe(address, c, c.ReadinessProbe):
			failures = 0
			k.report(pod, address, true)
			continue
		case id != "" && (probe(address, c, c.LivenessProbe) || isRunning(id)):
			if failures++; failures >= int(c.ReadinessProbe.FailureThreshold) {
				k.report(pod, address, false)
			}
			continue
		case id != "":
			if state, _ := docker("inspect", "--format", "{{.State.ExitCode}}", id); state != "137" { // which the test has killed
				log, _ := docker("logs", "--tail", "3", id)
				k.t.Logf("%s has ended with %s: %s", pod.Name, state, log)
				k.exits.Add(1)
			}
			_, _ = docker("rm", id)
			id = ""
			k.report(pod, address, false)
			continue
		case err != nil || k.off.Load() || pod.Annotations["stuck"] == pod.Name || k.isDown(pod.Name):
			continue
		case k.noImages.Load() || !strings.HasPrefix(c.Image, os.Getenv("KVASIR_IMAGE")):
			waiting := &core.ContainerStateWaiting{Reason: "ErrImagePull", Message: "there is no image " + c.Image}
			pod.Status.ContainerStatuses = []core.ContainerStatus{{Name: c.Name, State: core.ContainerState{Waiting: waiting}}}
			_, _ = pods.UpdateStatus(k.ctx, pod, meta.UpdateOptions{}) // as in report
			continue
		}
		if id, err = docker(slices.Concat([]string{"run", "--detach", "--name", container}, mounts, k.arguments(pod))...); err != nil {
			k.t.Error(err)
			return
		}
		k.starts.Add(1)
		id = id[strings.LastIndexByte(id, '\n')+1:]                                                                // after warnings
		address, _ = docker("inspect", "--format", "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", id) // empty if it has ended
		k.report(pod, address, false)
	}
}

// runOnce runs a trial Pod to its end.
func (k *kubelet) runOnce(pod *core.Pod) {
	if pod.Status.Phase != core.PodPending {
		return
	}
	if _, err := docker(append([]string{"run", "--rm"}, k.arguments(pod)...)...); err != nil {
		k.t.Error(err)
	}
	end := core.ContainerState{Terminated: &core.ContainerStateTerminated{Reason: "Completed", FinishedAt: meta.Now()}}
	pod.Status.Phase, pod.Status.ContainerStatuses = core.PodSucceeded, []core.ContainerStatus{{Name: pod.Spec.Containers[0].Name, State: end}}
	_, _ = k.api.CoreV1().Pods(namespace).UpdateStatus(k.ctx, pod, meta.UpdateOptions{}) // as in report
}

func isRunning(id string) bool {
	state, _ := docker("inspect", "--format", "{{.State.Running}}", id)
	return state == "true"
}

func probe(address string, c core.Container, p *core.Probe) bool {
	port := c.Ports[slices.IndexFunc(c.Ports, func(cp core.ContainerPort) bool { return cp.Name == p.HTTPGet.Port.StrVal })].ContainerPort
	client := http.Client{Timeout: time.Duration(p.TimeoutSeconds) * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	if address == "" {
		return false
	}
	resp, err := client.Get(fmt.Sprintf("http://%s:%d%s", address, port, p.HTTPGet.Path))
	return err == nil && resp.Body.Close() == nil && resp.StatusCode == http.StatusOK
}

func isReady(pod core.Pod) bool {
	return pod.DeletionTimestamp == nil &&
		slices.ContainsFunc(pod.Status.Conditions, func(c core.PodCondition) bool { return c.Type == core.PodReady && c.Status == core.ConditionTrue })
}

// report writes the status of a Pod. If that fails, the next probe does it again.
func (k *kubelet) report(pod *core.Pod, address string, ready bool) {
	if isReady(*pod) == ready && pod.Status.PodIP == address {
		return
	}
	status := map[bool]core.ConditionStatus{true: core.ConditionTrue, false: core.ConditionFalse}[ready]
	pod.Status.Phase, pod.Status.PodIP, pod.Status.PodIPs = core.PodRunning, address, nil
	pod.Status.Conditions = []core.PodCondition{{Type: core.PodReady, Status: status, LastTransitionTime: meta.Now()}, {Type: core.ContainersReady, Status: status}}
	pod.Status.ContainerStatuses = []core.ContainerStatus{{Name: pod.Spec.Containers[0].Name, State: core.ContainerState{Running: &core.ContainerStateRunning{}}}}
	_, _ = k.api.CoreV1().Pods(namespace).UpdateStatus(k.ctx, pod, meta.UpdateOptions{})
}

// arguments returns those of docker run, but for volumes.
func (k *kubelet) arguments(pod *core.Pod) []string {
	c, user := pod.Spec.Containers[0], pod.Spec.SecurityContext
	args := []string{
		"--network", network, "--mount", "type=bind,target=/etc/resolv.conf,readonly,source=" + k.dir + "/resolv.conf",
		"--hostname", pod.Spec.Hostname, "--no-healthcheck", "--user", fmt.Sprint(*user.RunAsUser, ":", *user.RunAsGroup),
		"--read-only=" + fmt.Sprint(*c.SecurityContext.ReadOnlyRootFilesystem), "--cap-drop", string(c.SecurityContext.Capabilities.Drop[0]),
		"--security-opt", "no-new-privileges", "--memory", fmt.Sprint(c.Resources.Limits.Memory().Value()),
	}
	if k.proxy != nil {
		host, port, _ := net.SplitHostPort(k.proxy.Listener.Addr().String())
		args = append(args, "--env", "KUBERNETES_SERVICE_HOST="+host, "--env", "KUBERNETES_SERVICE_PORT="+port)
	}
	var known []string
	for _, e := range c.Env {
		value := strings.NewReplacer(known...).Replace(e.Value)
		switch from := e.ValueFrom; {
		case from == nil:
		case from.SecretKeyRef != nil:
			value = string(must(k.api.CoreV1().Secrets(namespace).Get(k.ctx, from.SecretKeyRef.Name, meta.GetOptions{})).Data[from.SecretKeyRef.Key])
		case from.FieldRef.FieldPath == "metadata.name":
			value = pod.Name
		default:
			value = pod.Labels[strings.Split(from.FieldRef.FieldPath, "'")[1]]
		}
		args, known = append(args, "--env", e.Name+"="+value), append(known, "$("+e.Name+")", value)
	}
	for _, from := range c.EnvFrom {
		for name, value := range must(k.api.CoreV1().Secrets(namespace).Get(k.ctx, from.SecretRef.Name, meta.GetOptions{})).Data {
			args = append(args, "--env", name+"="+string(value))
		}
	}
	args = append(args, c.Image)
	for _, word := range slices.Concat(c.Command, c.Args) {
		args = append(args, strings.NewReplacer(known...).Replace(word))
	}
	return args
}

// mount brings the volumes of a Pod up to date, and returns their arguments of docker run.
func (k *kubelet) mount(pod *core.Pod) (args []string, _ error) {
	api, group := k.api.CoreV1(), int(*pod.Spec.SecurityContext.FSGroup)
	for _, m := range pod.Spec.Containers[0].VolumeMounts {
		dir, files := filepath.Join(k.dir, "volumes", string(pod.UID), m.Name), map[string][]byte{}
		switch v := pod.Spec.Volumes[slices.IndexFunc(pod.Spec.Volumes, func(v core.Volume) bool { return v.Name == m.Name })]; {
		case v.ConfigMap != nil:
			config, err := api.ConfigMaps(namespace).Get(k.ctx, v.ConfigMap.Name, meta.GetOptions{})
			if err != nil {
				return nil, err
			}
			for name, text := range config.Data {
				files[name] = []byte(text)
			}
		case v.Projected != nil:
			var err error
			if files, err = k.accountFiles(pod.Spec.ServiceAccountName); err != nil {
				return nil, err
			}
		case v.Secret != nil:
			secret, err := api.Secrets(namespace).Get(k.ctx, v.Secret.SecretName, meta.GetOptions{})
			if err != nil {
				return nil, err
			}
			files = secret.Data
		default:
			claim, err := api.PersistentVolumeClaims(namespace).Get(k.ctx, v.PersistentVolumeClaim.ClaimName, meta.GetOptions{})
			if err != nil || claim.DeletionTimestamp != nil {
				return nil, fmt.Errorf("the claim is gone: %w", err)
			}
			if dir = filepath.Join(k.dir, "volumes", string(claim.UID)); claim.Status.Phase != core.ClaimBound {
				claim.Status.Phase = core.ClaimBound
				_, _ = api.PersistentVolumeClaims(namespace).UpdateStatus(k.ctx, claim, meta.UpdateOptions{}) // as in report
			}
		}
		must(0, os.MkdirAll(dir, 0o700))
		must(0, os.Chown(dir, 0, group))
		must(0, os.Chmod(dir, 0o770))
		for name, text := range files {
			if old, _ := os.ReadFile(filepath.Join(dir, name)); !bytes.Equal(old, text) {
				must(0, os.WriteFile(dir+".new", text, 0o440))
				must(0, os.Chown(dir+".new", 0, group))
				must(0, os.Rename(dir+".new", filepath.Join(dir, name)))
			}
		}
		args = append(args, "--mount", fmt.Sprintf("type=bind,source=%s,target=%s,readonly=%t", dir, m.MountPath, m.ReadOnly))
	}
	return args, nil
}
