package released

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/await"
)

// settingsFile writes the configuration file of a process, and returns the arguments that name it.
func (n *network) settingsFile(name, settings string) []string {
	path := filepath.Join(n.dir, name+".yaml")
	text := fmt.Sprintf("name: %s\ndata_dir: %s\n%s\n", name, filepath.Join(n.dir, name), settings)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		n.t.Fatal(err)
	}
	return []string{"--config", path}
}

func nodeAddresses(host, orchestrators string) string {
	return fmt.Sprintf("advertise: %s:7400\nadmin_advertise: %[1]s:7401\ngossip_advertise: %[1]s:7402\norchestrators: [%s]\n", host, orchestrators)
}

func peerAddresses(name, host string) string {
	return fmt.Sprintf("- {name: %s, address: '%s:7390', admin_address: '%[2]s:7391', gossip_address: '%[2]s:7392', raft_address: '%[2]s:7393'}\n", name, host)
}

// awaitSuccess repeats a command of kvctl until it succeeds.
func (n *network) awaitSuccess(args ...string) {
	n.t.Helper()
	await.Until(n.t, fmt.Sprint(args, " succeeds"), func() bool {
		_, err := n.run(n.bin, "", args...)
		return err == nil
	})
}

// wantRefusedRoll checks that the roll of a process is refused with some words, and leaves it running.
func (n *network) wantRefusedRoll(name string, d *daemon, words ...string) {
	n.t.Helper()
	_, err := n.run(n.bin, "", "cluster", "roll", name)
	for _, want := range append(words, name+" was not restarted") {
		if err == nil || !strings.Contains(err.Error(), want) {
			n.t.Errorf("the roll of %s does not say %q: %v", name, want, err)
		}
	}
	if !d.runsReplacedProgram() {
		n.t.Fatalf("%s was stopped", name)
	}
}

// Three machines without TLS are upgraded by the changelog's steps under load, and downgraded again. No request fails.
func TestRollWithoutTLS(t *testing.T) {
	inNetwork(t, previousRelease, 3, func(n *network) {
		const orchestrators = "192.0.2.1:7390, 192.0.2.2:7390, 192.0.2.3:7390"
		peers := "peers:\n" + peerAddresses("orch1", "192.0.2.1") + peerAddresses("orch2", "192.0.2.2") + peerAddresses("orch3", "192.0.2.3")
		const checks = "bootstrap: {health_checks: {interval: 1s, timeout: 1s}}\n"
		files, daemons := map[string]string{}, map[string]*daemon{}
		for i := 1; i <= 3; i++ {
			name := fmt.Sprint("orch", i)
			files[name] = peers + checks
			daemons[name] = n.launch(n.on(i, "kvorch", n.settingsFile(name, files[name])...))
		}
		for i := 1; i <= 2; i++ {
			name := fmt.Sprint("node", i)
			files[name] = nodeAddresses(fmt.Sprint("192.0.2.", i), orchestrators)
			daemons[name] = n.launch(n.on(i, "kvnode", n.settingsFile(name, files[name])...))
		}
		withoutFile := []string{
			"--name", "node3", "--data_dir", filepath.Join(n.dir, "node3"), "--orchestrators", orchestrators,
			"--advertise", "192.0.2.3:7400", "--admin_advertise", "192.0.2.3:7401", "--gossip_advertise", "192.0.2.3:7402",
		}
		daemons["node3"] = n.launch(n.on(3, "kvnode", withoutFile...))
		rollAll := func(lineInFiles string) {
			for name, settings := range files {
				if lineInFiles != "" && strings.HasPrefix(name, "orch") {
					settings += "hold_version: 10\n"
				}
				n.settingsFile(name, settings+lineInFiles)
			}
			n.kvctl("cluster", "roll")
			for name, d := range daemons {
				if d.runsReplacedProgram() {
					t.Errorf("%s was not restarted", name)
				}
			}
		}

		endpoints := []string{"192.0.2.1:7400", "192.0.2.2:7400", "192.0.2.3:7400"}
		n.awaitSuccess("--endpoints", endpoints[0], "put", "first", "v", "-w", "all")
		n.kvctl("context", "add", "test", "--endpoints", strings.Join(endpoints, ","), "--use")
		n.kvctl("namespace", "create", "bench")
		n.awaitSuccess("health")
		today, err := client.New(t.Context(), endpoints)
		if err != nil {
			t.Fatal(err)
		}
		defer today.Close()
		stop := make(chan struct{})
		var loads sync.WaitGroup
		defer loads.Wait()
		defer close(stop)
		for i := range 4 {
			loads.Go(func() { write(t, today, i, stop) })
		}
		loads.Go(func() { n.bench(n.release, "bench", stop) })

		replace(t, n.today, n.bin)
		for name, d := range daemons {
			n.wantRefusedRoll(name, d, "without TLS", "insecure: on", "docs/CHANGELOG.md")
		}
		// A roll keeps the environment, so the process without a file is restarted in the way in which it was started.
		if err := daemons["node3"].stop(); err != nil {
			t.Fatal(err)
		}
		daemons["node3"] = n.launch(n.on(3, "kvnode", withoutFile...), "KVNODE_INSECURE=on")
		n.awaitSuccess("--endpoints", endpoints[2], "put", "first", "v", "-w", "all")
		n.awaitSuccess("cluster", "roll", "--dry-run")
		rollAll("insecure: on")

		// The release refuses the line in the file, and only warns of the variable.
		replace(t, n.release, n.bin)
		n.wantRefusedRoll("node1", daemons["node1"], `unknown key "insecure"`)
		rollAll("")
	})
}

// A process of the release that advertises loopback listens on all interfaces, and may have clients on other machines. A roll does not
// cut them off: the operator has to decide. Once the processes listen on loopback, no socket of theirs is open to the network.
func TestRollOfOneMachine(t *testing.T) {
	inNetwork(t, previousRelease, 1, func(n *network) {
		orchFile := "peers:\n" + peerAddresses("orch1", "127.0.0.1") + "bootstrap: {founding_nodes: 1, health_checks: {interval: 1s, timeout: 1s}}\n"
		nodeFile := nodeAddresses("127.0.0.1", "127.0.0.1:7390")
		orch := n.launch(n.on(1, "kvorch", n.settingsFile("orch1", orchFile)...))
		node := n.launch(n.on(1, "kvnode", n.settingsFile("node1", nodeFile)...))
		n.awaitSuccess("--endpoints", "192.0.2.1:7400", "put", "card", "4111")
		n.kvctl("context", "add", "test", "--endpoints", "192.0.2.1:7400", "--use")
		n.awaitSuccess("cluster", "roll", "--dry-run")

		replace(t, n.today, n.bin)
		n.wantRefusedRoll("node1", node, "listen is 0.0.0.0:7400", "127.0.0.1")
		n.wantRefusedRoll("orch1", orch, "raft_listen is 0.0.0.0:7393")
		n.kvctl("get", "card")

		n.settingsFile("orch1", orchFile+"listen: 127.0.0.1:7390\nadmin_listen: 127.0.0.1:7391\ngossip_listen: 127.0.0.1:7392\nraft_listen: 127.0.0.1:7393")
		n.settingsFile("node1", nodeFile+"listen: 127.0.0.1:7400\nadmin_listen: 127.0.0.1:7401\ngossip_listen: 127.0.0.1:7402\n"+
			"redis_listen: 127.0.0.1:7404\nhttp_listen: 127.0.0.1:7405")
		for _, command := range []string{"cluster roll", "get card"} {
			if out, err := n.on(1, "kvctl", strings.Fields(command)...).CombinedOutput(); err != nil {
				t.Fatalf("kvctl %s on the machine: %v: %s", command, err, out)
			}
		}
		sockets, err := exec.Command("ss", "--net", "kv1", "--listening", "--tcp", "--udp", "--numeric", "--no-header").Output()
		const ports = 9 + 2 // gossip has UDP, too
		if err != nil || strings.Count(string(sockets), "\n") != ports || strings.Count(string(sockets), " 127.0.0.1:") != ports {
			t.Errorf("want %d sockets, all on loopback: %v\n%s", ports, err, sockets)
		}
	})
}

// The image continues with a volume of the release. It serves clients outside the container only in a run that has the setting, and
// otherwise tells them about it.
func TestUpgradeOfTheImage(t *testing.T) {
	inNetwork(t, previousRelease, 1, func(n *network) {
		volume := t.TempDir()
		inContainer := func(use func(), variables ...string) {
			d := n.launch(n.on(1, "kvctl", "dev", "container", "--data", volume), variables...)
			await.Until(t, "the container is ready", func() bool { return strings.Contains(d.said(), "Kvasir is ready") })
			use()
			if err := d.stop(); err != nil {
				t.Fatal(err)
			}
		}
		get := []string{"--endpoints", "192.0.2.1:7400", "get", "card"}
		refused := func() {
			if out, err := n.on(1, "kvctl", "get", "card").CombinedOutput(); err != nil {
				t.Errorf("in the container: %v: %s", err, out)
			}
			_, today := n.run(n.today, "", get...)
			_, release := n.run(n.release, "", get...)
			for caller, answer := range map[string]string{
				"kvctl": fmt.Sprint(today), "the release's kvctl": fmt.Sprint(release), "Redis": redisAnswer("192.0.2.1:7404", "GET card"),
				"HTTP": httpAnswer("http://192.0.2.1:7405/v1/kv/default/card"), "a browser": httpAnswer("http://192.0.2.1:7401/"),
			} {
				if !strings.Contains(answer, "run it with -e KVNODE_INSECURE=on") {
					t.Errorf("outside the container, %s gets: %s", caller, answer)
				}
			}
		}
		inContainer(func() { n.kvctl("--endpoints", "192.0.2.1:7400", "put", "card", "4111") })
		replace(t, n.today, n.bin)
		inContainer(refused)
		inContainer(func() { n.kvctl(get...) }, "KVNODE_INSECURE=on")
		inContainer(refused)
	})
}

// httpAnswer returns the body at a URL, or the text of an error.
func httpAnswer(url string) string {
	response, err := http.Get(url)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return fmt.Sprintln(string(body), err)
}

// redisAnswer returns the reply to an inline command, or the text of an error.
func redisAnswer(address, command string) string {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return err.Error()
	}
	defer conn.Close()
	fmt.Fprintf(conn, "%s\r\nQUIT\r\n", command)
	reply, err := io.ReadAll(conn)
	return fmt.Sprintln(string(reply), err)
}
