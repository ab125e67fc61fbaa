package sentinelmode

import (
	"crypto/tls"
	"crypto/x509"
	"net"
	"os"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

func TestFrozenMaster(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := plan(t, 3).start()
	nodes := c.roles(c.nodes[0])
	master, asked, unasked := nodes[0], nodes[1], nodes[2]
	if unasked == c.nodes[0] {
		asked, unasked = unasked, asked
	}
	writer, reader, sentinel := dial(t, asked.address(redisPort)), dial(t, unasked.address(replicaPort)), dial(t, asked.address(sentinelPort))

	// Each port has one role, whichever node is the master.
	writer.says("info server replication", "redis_mode:standalone")
	writer.willSay("role", unasked.words(replicaPort)+" 0")
	writer.says("role", "master 0 ")
	writer.willSay("info replication", "role:master connected_slaves:2")
	writer.says("sentinel sentinels mymaster", "port "+unasked.port(redisPort))
	reader.willSay("role", "slave "+master.words(redisPort)+" connected 0")
	reader.says("info", "role:slave master_host:127.0.0.1 master_port:"+master.port(redisPort))
	reader.says("hello", "mode standalone role replica")
	sentinel.says("role", "sentinel mymaster")
	sentinel.says("hello", "mode sentinel")
	sentinel.says("info", "redis_mode:sentinel")
	sentinel.says("sentinel sentinels mymaster", "port "+unasked.port(sentinelPort))
	sentinel.says("sentinel replicas mymaster", "port "+unasked.port(replicaPort))
	must(t, sentinel.Send(append(resp.Encode("set", "k", "0"), resp.Encode("publish", "+sdown", "0")...)))
	for range 2 {
		if reply := sentinel.read(); !strings.HasSuffix(reply, "the Redis port at "+asked.address(redisPort)) {
			t.Errorf("the Sentinel port answers a pipeline with %q", reply)
		}
	}

	writer.willSay("set k 1", "OK")
	writer.says("waitaof 1 2 0", "1 2")
	writer.says("waitaof 2 0 0", "between 0 and 1")
	writer.says("waitaof 0 -1 0", "must be positive")
	reader.willSay("exists k", "1")

	byName, all := dial(t, unasked.address(redisPort)), dial(t, asked.address(sentinelPort))
	byName.do("subscribe +switch-master")
	all.do("psubscribe *")
	writer.says("publish news for-the-application", "0")
	must(t, c.Pause(t.Context(), master.name))
	byName.hears("+switch-master mymaster " + master.words(redisPort))
	events := all.hears("+sdown sentinel ")
	for _, event := range []string{"+sdown master mymaster ", "+odown master mymaster ", "+switch-master mymaster "} {
		if !strings.Contains(events, event+master.words(redisPort)) {
			t.Errorf("%s is missing in:\n%s", event, events)
		}
	}

	// Libraries wait for as many replicas as INFO counts. Without a timeout, a WAIT that stalls outlasts the patience of the connection.
	writer.willSay("info replication", "connected_slaves:1")
	writer.willSay("set k 2", "OK")
	writer.says("wait 1 0", "1")
	writer.says("waitaof 1 2 50", "1 1")
	reader.says("get k", "2")
	if role := writer.do("role"); strings.Count(role, "127.0.0.1") != 1 {
		t.Errorf("with one node frozen, ROLE is %q", role)
	}

	must(t, c.Resume(t.Context(), master.name))
	all.hears("-sdown sentinel ")
	writer.willSay("info replication", "connected_slaves:2")
}

func TestPortsHaveTLSAndAccessControl(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := plan(t, 1).start("--secure")
	files, _, err := c.Credentials()
	must(t, err)
	authority, err := os.ReadFile(files.CA)
	must(t, err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	administrator, err := tls.LoadX509KeyPair(files.Cert, files.Key)
	must(t, err)
	for _, distance := range []int{sentinelPort, replicaPort} {
		address := c.nodes[0].address(distance)
		withTLS := func(certificates ...tls.Certificate) *client {
			conn, err := tls.Dial("tcp", address, &tls.Config{RootCAs: roots, Certificates: certificates})
			must(t, err)
			t.Cleanup(func() { conn.Close() })
			return &client{t, resp.New(conn)}
		}
		dial(t, address).says("sentinel masters", "this port wants TLS")
		anonymous := withTLS()
		for _, line := range []string{"sentinel masters", "subscribe +switch-master", "role", "info", "get k"} {
			anonymous.says(line, "NOAUTH")
		}
		withTLS(administrator).willSay("sentinel get-primary-addr-by-name mymaster", c.nodes[0].words(redisPort))
	}
}

// A cluster that is upgraded may find another program at one of the ports.
func TestNodeStartsWithoutATakenPort(t *testing.T) {
	slow.Test(t)
	t.Parallel()
	c := plan(t, 1)
	only := c.nodes[0]
	taken, err := net.Listen("tcp", only.address(sentinelPort))
	must(t, err)
	defer taken.Close()
	c.start()
	dial(t, only.address(redisPort)).willSay("sentinel get-master-addr-by-name mymaster", only.words(redisPort))
	dial(t, only.address(replicaPort)).says("role", "slave")
	log, err := os.ReadFile(c.LogPath(only.name))
	must(t, err)
	if !strings.Contains(string(log), "cannot open a port for Sentinel mode") {
		t.Errorf("the log does not mention the port:\n%s", log)
	}
}
