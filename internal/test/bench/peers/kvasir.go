package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/cli/bench/ycsb"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
)

var kvasirKind = kind{
	name: "kvasir",
	guarantees: guarantees{
		Write: "synced to disk on 2 of 3 replicas (W=2)",
		Read:  "compares 2 of 3 replicas (R=2): sees every write acknowledged before it",
	},
	version: func(p place) (string, error) {
		v, err := moduleVersion(filepath.Join(p.bin, "kvnode"))
		if v == "(devel)" {
			v = "of this checkout"
		}
		return v, err
	},
	create: func(p place) system { return &kvasir{place: p} },
}

// kvasir is three nodes and one orchestrator, which kvctl starts and stops.
type kvasir struct {
	place
	// nodeSettings is YAML for the first three nodes, until they are killed.
	nodeSettings string
	// flags are further ones of kvctl dev, with which it may have more processes.
	flags    []string
	client   *client.Client
	endpoint string // of the first node
	port     int    // of the first node
	added    int    // nodes
	procs    []server
}

func (k *kvasir) start(ctx context.Context) error {
	first := loopback.Base(nil, 60+200*min(1, len(k.flags)))
	port := first + 10 // node i has the ports from port+10(i-1), the orchestrator those from port-10
	flags := append([]string{"--port", strconv.Itoa(port), "--detach"}, k.flags...)
	if !slices.Contains(flags, "--nodes") {
		flags = append(flags, "--nodes", strconv.Itoa(replicas))
	}
	if err := k.kvctl(ctx, flags...); err != nil {
		return err
	}
	if err := k.readProcesses(); err != nil {
		return err
	}
	for i := 0; k.limit != nil && i < replicas; i++ { // a node sizes its caches when it starts
		if err := k.restart(ctx, fmt.Sprint("node", i+1)); err != nil {
			return err
		}
	}
	var endpoints []string
	for i := range replicas {
		endpoints = append(endpoints, address(port+10*i))
	}
	k.endpoint, k.port = endpoints[0], port
	err := k.configure(ctx)
	if err == nil {
		k.client, err = client.New(ctx, endpoints)
	}
	return err
}

// configure adds nodeSettings to the files of the nodes, and has them read those. kvctl dev writes a file again when it starts its node.
func (k *kvasir) configure(ctx context.Context) error {
	if k.nodeSettings == "" {
		return nil
	}
	for _, node := range k.nodes() {
		path := filepath.Join(k.data(), node.name+".yaml")
		text, err := os.ReadFile(path)
		if err == nil {
			err = os.WriteFile(path, fmt.Appendln(text, k.nodeSettings), 0o600)
		}
		if err != nil {
			return err
		}
	}
	return k.command(ctx, "cluster", "roll")
}

func (k *kvasir) data() string { return filepath.Join(k.dir, "cluster") }

func (k *kvasir) state() string { return filepath.Join(k.data(), "dev.json") }

// kvctl runs `kvctl dev`, without changing the contexts of the user.
func (k *kvasir) kvctl(ctx context.Context, args ...string) error {
	return k.kvctlWithin(ctx, nil, "", args...)
}

// kvctlWithin is kvctl for a command that starts a node within a limit.
func (k *kvasir) kvctlWithin(ctx context.Context, limit *resourceLimit, node string, args ...string) error {
	command, err := limit.wrap(node, append([]string{filepath.Join(k.bin, "kvctl"), "dev", "--data", k.data()}, args...)...)
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Env = append(os.Environ(), "XDG_CONFIG_HOME="+filepath.Join(k.dir, "config"))
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGINT) } // kvctl then stops what it started
	cmd.WaitDelay = 30 * time.Second
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("kvctl dev %s: %w\n%s", strings.Join(args, " "), err, lastLines(string(out)))
	}
	return nil
}

// restart kills a node, and returns when it serves again.
func (k *kvasir) restart(ctx context.Context, node string) error {
	return errors.Join(k.kvctl(ctx, "kill", node), k.kvctlWithin(ctx, k.limit, node, "start", node), k.readProcesses())
}

// add starts a spare, and returns its name.
func (k *kvasir) add(ctx context.Context, zone string) (string, error) {
	k.added++
	node := fmt.Sprint("node", replicas+k.added)
	return node, errors.Join(k.kvctlWithin(ctx, k.limit, node, "add", "--zone", zone), k.readProcesses())
}

// metrics returns the metrics of a node, counted from 0.
func (k *kvasir) metrics(ctx context.Context, node int) (map[string]float64, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address(k.port+10*node+1)+"/metrics", nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept-Encoding", "identity")
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	all, lines := map[string]float64{}, bufio.NewScanner(resp.Body)
	for lines.Scan() {
		name, text, _ := strings.Cut(lines.Text(), " ")
		if value, err := strconv.ParseFloat(text, 64); err == nil {
			all[name] = value
		}
	}
	return all, lines.Err()
}

// readProcesses reads the running processes from the state of the cluster.
func (k *kvasir) readProcesses() error {
	b, err := os.ReadFile(k.state())
	if err != nil {
		return fmt.Errorf("cannot find the processes: %w", err)
	}
	var state struct {
		Processes []struct {
			Name string `json:"name"`
			PID  int    `json:"pid"`
		} `json:"processes"`
	}
	if err := json.Unmarshal(b, &state); err != nil {
		return fmt.Errorf("cannot find the processes: %s: %w", k.state(), err)
	}
	held := 0
	k.procs = nil
	for _, p := range state.Processes {
		if _, err := readProc(server{pid: p.PID}, "status", parseResident); err != nil { // it was killed
			continue
		}
		s := server{name: p.Name, pid: p.PID, replica: strings.HasPrefix(p.Name, "node")}
		k.procs = append(k.procs, s)
		if s.replica {
			held++
		}
	}
	if held < replicas {
		return fmt.Errorf("cannot find the processes: %s has %d nodes, want %d", k.state(), held, replicas)
	}
	return nil
}

func (k *kvasir) stores() []ycsb.Store { return []ycsb.Store{ycsb.Kvasir(k.client)} }

// conditional makes a conditional namespace, in which writes are rounds of consensus.
func (k *kvasir) conditional(ctx context.Context) (transactions, error) {
	const name = "conditional"
	if err := k.command(ctx, "namespace", "create", name, "--conditional"); err != nil {
		return nil, err
	}
	return k.transactionsIn(name), nil
}

func (k *kvasir) transactionsIn(namespace string) transactions {
	return kvasirTransactions{ycsb.Conditional(k.client, client.Namespace(namespace)), k.client, client.Namespace(namespace)}
}

func (k *kvasir) servers() []server { return k.procs }

func (k *kvasir) check() error {
	for _, p := range k.procs {
		if _, err := os.Stat(fmt.Sprintf("/proc/%d", p.pid)); err != nil {
			return fmt.Errorf("%s has ended; the end of its log:\n%s", p.name, tail(filepath.Join(k.data(), p.name+".log")))
		}
	}
	return nil
}

func (k *kvasir) stop() error {
	if k.client != nil {
		k.client.Close()
	}
	if _, err := os.Stat(k.state()); errors.Is(err, os.ErrNotExist) {
		return nil // nothing was started
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	err := k.kvctl(ctx, "stop")
	if err != nil && len(k.procs) > 0 {
		kill := []string{"kill"}
		for _, p := range k.procs {
			kill = append(kill, p.name)
		}
		if k.kvctl(context.Background(), kill...) == nil {
			return nil
		}
	}
	return err
}

// repair runs a round of anti-entropy on all nodes. After a restart, that reads all records of the node.
func (k *kvasir) repair(ctx context.Context) error {
	if err := k.command(ctx, "repair", "start"); err != nil {
		return err
	}
	var before [replicas]float64
	for first, waiting := true, true; waiting; first = false {
		waiting = false
		for i := range replicas {
			m, err := k.metrics(ctx, i)
			if err != nil {
				return err
			}
			rounds := m["kvasir_repair_rounds_total"]
			if first {
				before[i] = rounds
			}
			waiting = waiting || rounds == before[i]
		}
		if err := rest(ctx, time.Second); err != nil {
			return err
		}
	}
	return nil
}

// redisPort returns that of a node, counted from 0.
func (k *kvasir) redisPort(node int) int { return k.port + 10*node + 4 }

// clusterPort returns the port for Redis clients in cluster mode of a node, counted from 0.
func (k *kvasir) clusterPort(node int) int { return k.port + 10*node + 7 }

// createRedis creates a namespace for clients of Redis, and returns the node that runs its rounds, counted from 0. Clients in Sentinel mode
// get that one.
func (k *kvasir) createRedis(ctx context.Context) (node int, _ error) {
	if err := errors.Join(k.command(ctx, "namespace", "create", "redis", "--redis", "--database-0", "--n", "3"), rest(ctx, time.Second)); err != nil {
		return 0, err
	}
	receipt, err := k.client.Delete(ctx, []byte("probe"), client.Namespace("redis"))
	if err == nil {
		_, err = fmt.Sscanf(receipt.Coordinator, "node%d", &node)
	}
	return node - 1, err
}
