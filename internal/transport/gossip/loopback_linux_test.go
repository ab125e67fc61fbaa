package gossip

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// twoMachines makes the machines kv1 and kv2 in namespaces that end with the script. Each has its own name as 127.0.1.1 in
// /etc/hosts. It runs a node and an orchestrator on kv1, and a node on kv2.
const twoMachines = `
mount -t tmpfs none /run
for i in 1 2; do
	ip netns add kv$i
	printf '127.0.1.1 kv%s\n192.0.2.%s kv%s\n' $i $((3 - i)) $((3 - i)) > /run/hosts$i
done
ip -n kv1 link add eth0 type veth peer name eth0 netns kv2
for i in 1 2; do
	ip -n kv$i address add 192.0.2.$i/24 dev eth0
	ip -n kv$i link set eth0 up
	ip -n kv$i link set lo up
done
on() { KVASIR_MEMBER="$2" ip netns exec kv$1 sh -c "mount --bind /run/hosts$1 /etc/hosts && exec $0 -test.run '^TestOwnNameIsLoopback$'"; }
on 1 "orch1 kv1:7392 kv1:7402 kv2:7402" & a=$!
on 1 "node1 kv1:7402 kv1:7392 kv2:7402" & b=$!
on 2 "node2 kv2:7402 kv1:7392 kv1:7402"
wait $a && wait $b
`

// Where a machine's own name resolves to a loopback address, the others are told the address by which they reach it.
func TestOwnNameIsLoopback(t *testing.T) {
	slow.Test(t)
	if words := strings.Fields(os.Getenv("KVASIR_MEMBER")); len(words) > 0 {
		runMember(t, words[0], words[1], words[2:])
		return
	}
	t.Parallel()
	if exec.Command("unshare", "--net", "--mount", "ip", "link").Run() != nil {
		t.Skip("it needs root, unshare and ip (Debian's iproute2)")
	}
	if out, err := exec.Command("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "sh", "-ec", twoMachines, os.Args[0]).CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

// runMember runs one process of twoMachines until all of them have seen the right addresses. The processes of kv1 first know only
// each other, as in a cluster that begins on one machine.
func runMember(t *testing.T, name, advertise string, seeds []string) {
	made := func(files ...string) bool {
		return !slices.ContainsFunc(files, func(file string) bool { _, err := os.Stat("/run/" + file); return err != nil })
	}
	await := func(what func() string, done func() bool) {
		for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(20 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatalf("%s: %s", name, what())
			}
		}
	}
	mark := func(file string) {
		if err := os.WriteFile("/run/"+file, nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if name == "node2" {
		await(func() string { return "kv1 has not begun" }, func() bool { return made("node1.began") })
	}
	g, err := Start(Config{Name: name, Cluster: "c1", Bind: "0.0.0.0" + advertise[3:], Advertise: advertise, Seeds: func() []string {
		if !made("node1.began") {
			return seeds[:1]
		}
		return seeds
	}})
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	seen := func() (text string) {
		for _, m := range g.Members() {
			if m.Alive {
				text += fmt.Sprint(m.Name, " ", m.Address, " ")
			}
		}
		return text
	}
	switch self, _ := g.Member(name); {
	case name == "node1":
		await(seen, func() bool { return seen() == "node1 127.0.1.1:7402 orch1 127.0.1.1:7392 " })
		mark("node1.began")
	case name == "node2" && self.Address != "192.0.2.2:7402":
		t.Fatalf("node2 begins with %s", self.Address)
	}
	await(seen, func() bool { return seen() == "node1 192.0.2.1:7402 node2 192.0.2.2:7402 orch1 192.0.2.1:7392 " })
	if name == "node2" {
		if warning := CheckAddress(context.Background(), "0.0.0.0:7402", advertise, seeds); !strings.Contains(warning, "uses 192.0.2.2") {
			t.Errorf("the warning is %q", warning)
		}
		if warning := CheckAddress(context.Background(), advertise, advertise, seeds); !strings.Contains(warning, "cannot reach") {
			t.Errorf("listening at the name, the warning is %q", warning)
		}
		if warning := CheckAddress(context.Background(), "0.0.0.0:7402", advertise, []string{"kv2:7392"}); warning != "" {
			t.Errorf("on a single machine, the warning is %q", warning)
		}
	}
	mark(name)
	await(func() string { return "the others have not finished" }, func() bool { return made("orch1", "node1", "node2") })
}
