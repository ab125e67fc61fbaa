package dev

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// alreadyRunning shows a cluster that did not have to be started.
func (d *Commands) alreadyRunning(cluster *devcluster.Cluster) error {
	d.Term.Sayf("the cluster in %s is already running", cluster.Dir())
	if _, err := d.saveContext(cluster, true); err != nil {
		return err
	}
	if err := d.printStatus(cluster); err != nil {
		return err
	}
	status, err := cluster.Status()
	for _, s := range status {
		switch {
		case s.Removed:
		case s.State == devcluster.Stopped:
			d.Term.Sayf("%s is stopped; start it with: %s dev start %s", s.Name, d.invocation(), s.Name)
		case s.State == devcluster.Paused:
			d.Term.Sayf("%s is paused; resume it with: %s dev resume %s", s.Name, d.invocation(), s.Name)
		}
	}
	return err
}

// printStatus prints the named processes, or all without names.
func (d *Commands) printStatus(cluster *devcluster.Cluster, names ...string) error {
	status, err := cluster.Status()
	if err != nil {
		return err
	}
	if len(names) > 0 {
		status = slices.DeleteFunc(status, func(s devcluster.Status) bool { return !slices.Contains(names, s.Name) })
	}
	return d.Term.Print(status, func(w io.Writer) { writeDevStatus(w, status) })
}

func writeDevStatus(w io.Writer, status []devcluster.Status) {
	t := display.NewTable("NAME", "ROLE", "ZONE", "STATE", ">PID", "CLIENT", "ADMIN", "HTTP", "REDIS", "SENTINEL", "CLUSTER")
	for _, s := range status {
		state, pid := s.State, "-"
		if s.Removed && state == devcluster.Stopped {
			state = "removed"
		}
		if s.PID != 0 {
			pid = fmt.Sprint(s.PID)
		}
		scheme := "http://"
		if s.Secure {
			scheme = "https://"
		}
		http := "-"
		if s.HTTPAddr != "" {
			http = scheme + s.HTTPAddr
		}
		t.Add(s.Name, s.Role, cmp.Or(s.Zone, "-"), state, pid, s.ClientAddr, scheme+s.AdminAddr, http, cmp.Or(s.RedisAddr, "-"), cmp.Or(s.SentinelAddr, "-"), cmp.Or(s.RedisClusterAddr, "-"))
	}
	t.Write(w)
}

// welcome says what was started and what to try. For programs it prints the status.
func (d *Commands) welcome(cluster *devcluster.Cluster, context, partner string, detached, hasPlayground bool) error {
	what, err := cluster.Describe()
	if err != nil {
		return err
	}
	status, err := cluster.Status()
	if err != nil {
		return err
	}
	kvctl := d.invocation()
	victim, afterKill, where, end := "node2", "", " in another terminal", "Ctrl-C stops the cluster and keeps its data."
	switch cluster.Settings().Nodes {
	case 1:
		victim, afterKill = "node1", "   # fails: it was the only replica"
	case 2:
		afterKill = "   # fails: a majority of two is both"
	}
	if detached {
		where, end = "", fmt.Sprintf("The cluster runs in the background. %[1]s dev status shows it, and %[1]s dev stop stops it.", kvctl)
	}
	secure, pages := "", kvctl+" console" // a browser has no certificate for a secure cluster
	if cluster.Settings().Secure {
		secure = fmt.Sprintf("\n  %s user whoami", kvctl)
	} else if i := slices.IndexFunc(status, func(s devcluster.Status) bool {
		return s.Role == devcluster.RoleData && s.State == devcluster.Running
	}); i >= 0 {
		pages = "http://" + status[i].AdminAddr + "/"
	}
	others, err := otherClients(cluster, status[0], "curl %s/v1/kv/default/greeting", "redis-cli %s set greeting hello")
	if err != nil {
		return err
	}
	others += d.regionsToTry(cluster, partner)
	if hasPlayground {
		count, err := otherClients(cluster, status[0], "curl -X POST %s/v1/incr/playground/clicks", "redis-cli %s -n "+topology.PlaygroundDatabase+" incr clicks")
		if err != nil {
			return err
		}
		others += fmt.Sprintf("\n\nCounters, locks, transactions and watches work in the namespace playground:\n  %s incr clicks -n playground%s", kvctl, count)
	}
	return d.Term.Print(status, func(w io.Writer) {
		fmt.Fprintf(w, "Kvasir is ready: %s.\nSee it in a browser: %s\n\n", what, pages)
		writeDevStatus(w, status)
		fmt.Fprintf(w, `
Data and logs:  %[1]s (NAME.log and the directory NAME for each process)
Context:        %[2]s, now the current one, so kvctl needs no --endpoints

Try%[3]s:%[8]s
  %[4]s put greeting hello
  %[4]s get greeting
  %[4]s put greeting 'hello again' --trace
  %[4]s dev kill %[5]s && %[4]s get greeting%[6]s
  %[4]s dev start %[5]s%[9]s

%[7]s
`, cluster.Dir(), context, where, kvctl, victim, afterKill, end, secure, others)
	})
}

// otherClients returns lines with curl and redis-cli to try. Their formats have %s for the arguments that lead to the node.
func otherClients(cluster *devcluster.Cluster, node devcluster.Status, curl, redis string) (string, error) {
	_, port, err := net.SplitHostPort(node.RedisAddr)
	if err != nil || node.HTTPAddr == "" { // there are no such ports
		return "", nil
	}
	lines := "\n  " + curl + "\n  " + redis
	files, _, err := cluster.Credentials()
	if err != nil || files == (secure.TLSFiles{}) {
		return fmt.Sprintf(lines, node.HTTPAddr, "-p "+port), err
	}
	tls := fmt.Sprintf("--cert %s --key %s --cacert %s", files.Cert, files.Key, files.CA)
	return fmt.Sprintf(lines, tls+" https://"+node.HTTPAddr, "-p "+port+" --tls "+tls), nil
}

// invocation returns how to call kvctl here: by its name if $PATH leads to it, else by its path, relative if
// that is shorter.
func (d *Commands) invocation() string {
	if slices.Contains(filepath.SplitList(d.Getenv("PATH")), d.BinDir) {
		return "kvctl"
	}
	path := filepath.Join(d.BinDir, "kvctl")
	wd, err := os.Getwd()
	if err != nil {
		return path
	}
	if rel, err := filepath.Rel(wd, path); err == nil && len(rel) < len(path) {
		if !strings.Contains(rel, string(filepath.Separator)) {
			return "./" + rel
		}
		return rel
	}
	return path
}
