package deploy_test

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
)

// On a machine that knows its own name as 127.0.1.1, config validate says which address gossip uses with the manual's settings.
func TestValidateWithDebiansHosts(t *testing.T) {
	if exec.Command("unshare", "--net", "--mount", "ip", "link").Run() != nil {
		t.Skip("it needs root, unshare and ip (Debian's iproute2)")
	}
	bin, err := programs.Today()
	if err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command("unshare", "--net", "--mount", "sh", "-ec", `
ip link add eth0 type veth peer name eth1 && ip address add 192.0.2.1/24 dev eth0 && ip link set eth0 up && ip link set eth1 up
printf '127.0.1.1 kv1\n192.0.2.2 kv2\n192.0.2.3 kv3\n' > "$1/hosts" && mount --bind "$1/hosts" /etc/hosts
export KVORCH_BOOTSTRAP__ACCESS=off
for program in kvnode kvorch; do
	"$0/$program" config validate --config systemd/$program.yaml --tls.cert= --tls.key= --tls.ca= --admin_tls=off --gossip_key= --insecure
done`, bin, t.TempDir()).CombinedOutput()
	if err != nil || strings.Count(string(out), "warning: kv1 resolves to a loopback address, so gossip uses 192.0.2.1,") != 2 {
		t.Errorf("%v\n%s", err, out)
	}
}
