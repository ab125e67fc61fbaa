package cluster_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"

	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// shop is a release with autonomy, under the load of a Go client and of HTTP.
type shop struct {
	*world
	http     *load
	commands io.Writer
	reports  *json.Decoder
	// reads is how many the Go client makes for each write.
	reads int
	// lost has the addresses of Pods that have lost their machines. With stopped, all have.
	lost    []string
	stopped bool
}

// openShop installs the release on three machines, a node and an orchestrator on each, and then adds three empty machines.
func openShop(w *world, values string) *shop {
	w.page("Certificates")
	w.sh(strings.TrimSpace(strings.ReplaceAll(w.commands("Installation"), "REGISTRY/kvasir:VERSION", "$KVASIR_IMAGE")) +
		" --set nodes.zones=3,bootstrap.vnodes=32,bootstrap.replace_after=60s,orchestrators.settings.provisioner.launch_timeout=200s " + values)
	w.healthy()
	for zone := range 3 {
		w.kubelet.addMachine(3+zone, zone)
	}
	token := w.page("Users")
	cmd := exec.Command("docker", "run", "--rm", "--interactive", "--no-healthcheck", "--user", "0", "--name", network+"-client", "--network", network,
		"-v", w.dir+"/resolv.conf:/etc/resolv.conf:ro", "-v", w.dir+"/tls/ca.pem:/ca.pem:ro", "-v", os.Getenv("KVASIR_KUBERNETES")+"/counters:/counters:ro",
		os.Getenv("KVASIR_IMAGE"), "/counters", "/ca.pem", token, "shop-node-0.shop-node.prod.svc:7400")
	s := &shop{world: w, http: startLoad(w, token), commands: must(cmd.StdinPipe()), reports: json.NewDecoder(must(cmd.StdoutPipe()))}
	cmd.Stderr = os.Stderr
	must(0, cmd.Start())
	w.t.Cleanup(func() {
		_, _ = docker("rm", "--force", network+"-client")
		_ = cmd.Wait()
		if w.t.Failed() {
			w.t.Log(w.try("kubectl get pod,pvc -o wide; " + kvctl + "events --limit 80"))
		}
	})
	return s
}

const (
	kvctl   = "kubectl exec shop-node-0 -- kvctl "
	upgrade = "helm upgrade shop deploy/helm/kvasir --reuse-values "
)

// step runs something after which there are so many nodes, and checks the requests of that time.
func (s *shop) step(name string, nodes int, run func()) {
	began := time.Now()
	run()
	s.settled(nodes)
	s.eventually("every key is read", s.http.readAll)
	succeeded, failed := s.http.take()
	s.t.Logf("%s: %s; %d requests of the Go client and %d of HTTP succeeded", name, time.Since(began).Round(time.Second), s.checkClient(), succeeded)
	for address, all := range failed {
		if !s.stopped && !slices.Contains(s.lost, address) {
			s.t.Errorf("%s: %d requests to %s failed: %v", name, len(all), address, errors.Join(all[:min(len(all), 5)]...))
		}
	}
	s.lost, s.stopped = nil, false
}

// checkClient also tells the Go client how much to read.
func (s *shop) checkClient() (succeeded int) {
	var report struct {
		Succeeded       int
		Failed, Missing []string
	}
	must(fmt.Fprintln(s.commands, s.reads))
	must(0, s.reports.Decode(&report))
	if len(report.Missing) > 0 || len(report.Failed) > 0 && !s.stopped {
		s.t.Errorf("the Go client misses %v, and %d requests failed: %v", report.Missing, len(report.Failed), report.Failed[:min(len(report.Failed), 5)])
	}
	return report.Succeeded
}

// settled waits until so many nodes have slots, and nothing else is left.
func (s *shop) settled(count int) {
	s.t.Helper()
	s.eventually(fmt.Sprint("there are ", count, " nodes"), func() error {
		var nodes []struct{ Slots int }
		out, err := s.try(kvctl + "node ls -o json")
		if json.Unmarshal([]byte(out), &nodes) != nil || len(nodes) != count || slices.Contains(nodes, struct{ Slots int }{0}) {
			return fmt.Errorf("their slots are %v: %w", nodes, err)
		}
		all := s.sh("kubectl get statefulset,pod,pvc -o name")
		if strings.Count(all, "statefulset") != count-1 || strings.Count(all, "pod/") != count+3 || strings.Count(all, "claim/") != count+3 {
			return errors.New(all)
		}
		for _, set := range must(s.api.AppsV1().StatefulSets(namespace).List(s.t.Context(), meta.ListOptions{})).Items {
			if set.Status.UpdatedReplicas != *set.Spec.Replicas {
				return errors.New(set.Name + " is being upgraded")
			}
		}
		if out, err := s.try(kvctl + "operation ls"); err != nil || strings.Contains(out, "running") {
			return fmt.Errorf("%s: %w", out, err)
		}
		return nil
	})
	s.healthy()
}

// says waits until a command prints a pattern, and returns its last group.
func (s *shop) says(command, pattern string) string {
	s.t.Helper()
	var found []string
	s.eventually(command+" says "+pattern, func() error {
		out, err := s.try(command)
		if found = regexp.MustCompile(pattern).FindStringSubmatch(out); found == nil {
			return fmt.Errorf("%s: %w", out, err)
		}
		return nil
	})
	s.t.Log("  ", found[0])
	return found[len(found)-1]
}

func (s *shop) killLeader() {
	must(docker("kill", network+"-"+s.says(kvctl+"cluster status", `(?m)^(shop-orch-\d) .*\bleader\b`)))
}
