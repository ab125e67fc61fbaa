package importexport_test

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/gomodule/redigo/redis"
	"github.com/tidwall/redcon"

	"github.com/kvasirdb/kvasir/internal/cli"
	"github.com/kvasirdb/kvasir/internal/test/clitest"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// realRedis is a connection to a redis-server.
type realRedis struct {
	redis.Conn
	t       *testing.T
	address string
}

func startRedis(t *testing.T, flags ...string) realRedis {
	address := resp.StartRedis(t, flags...)
	conn, err := redis.Dial("tcp", address, redis.DialReadTimeout(time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return realRedis{conn, t, address}
}

func (r realRedis) do(command string, more ...any) string {
	r.t.Helper()
	words := strings.Fields(command)
	reply, err := r.Do(words[0], redis.Args{}.AddFlat(words[1:]).Add(more...)...)
	if err != nil {
		r.t.Fatalf("%s: %v", command, err)
	}
	return fmt.Sprintf("%s", reply)
}

func (r realRedis) await(command, text string) {
	r.t.Helper()
	for began := time.Now(); !strings.Contains(r.do(command), text); time.Sleep(20 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			r.t.Fatalf("%s lacks %q: %s", command, text, r.do(command))
		}
	}
}

// redisTarget returns a function that imports into a namespace of a new cluster.
func redisTarget(t *testing.T) (*clitest.Cluster, func(args ...string) clitest.Ran) {
	f := clitest.InRealTime(t, sim.Config{Nodes: 1})
	f.Run("namespace", "create", "r", "--redis").Want(t, 0)
	return f, func(args ...string) clitest.Ran { return f.Run(append([]string{"import", "-n", "r"}, args...)...) }
}

func TestImportFromRedis(t *testing.T) {
	r := startRedis(t)
	f, run := redisTarget(t)
	address := "redis://" + r.address
	for _, command := range []string{"select 3", "set elsewhere v", "select 0", "rpush jobs a", "hset open:h f v", "acl setuser ann on >secret ~open:* +@read"} {
		r.do(command)
	}
	r.do("mset", "empty", "", "\xff", "(list of 3)")
	run(address).Want(t, 1, "4 keys stored", "1 in database 3")
	run(address+"/0").Want(t, 0, "4 keys stored", "1 in database 3")
	run("valkey://ann:secret@"+r.address, "--replace").Want(t, 1, `key "jobs": NOPERM`, "1 key stored", "has deleted nothing", "does not say whether")
	run(address+"/5", "--replace").Want(t, 1, "has deleted nothing")

	r.do("lpop jobs")
	run(address+"/0").Want(t, 0, `such as "jobs"`, "--replace")
	run(address+"/0", "--replace").Want(t, 0, "deleted 1 key")
	if got := f.Values("r"); len(got) != 3 || got["jobs"] != "" {
		t.Errorf("the namespace has %q", got)
	}
	r.do("setrange large 2000000 x")
	run(address+"/0").Want(t, 1, `key "large": the value has`)
}

func TestImportFromARedisCluster(t *testing.T) {
	var nodes []realRedis
	for _, address := range loopback.Addresses(t, 3) {
		_, bus, _ := net.SplitHostPort(address)
		r := startRedis(t, "--cluster-enabled", "yes", "--cluster-port", bus, "--repl-diskless-sync-delay", "0")
		host, port, _ := net.SplitHostPort(r.address)
		r.do("config set cluster-announce-ip", host)
		for _, other := range nodes {
			other.do("cluster meet", host, port, bus)
		}
		nodes = append(nodes, r)
	}
	a, b, replica := nodes[0], nodes[1], nodes[2]
	a.do("cluster addslotsrange 0 8191")
	b.do("cluster addslotsrange 8192 16383")
	_, run := redisTarget(t)
	for _, r := range nodes {
		r.await("cluster info", "cluster_state:ok")
	}
	a.do("set bar 1")
	b.do("rpush foo 1")
	replica.do("cluster replicate", a.do("cluster myid"))
	replica.await("info replication", "master_link_status:up")
	for _, r := range nodes {
		run("redis://"+r.address).Want(t, 0, "2 shards", "2 keys stored")
		run("redis://"+r.address, "--redis-one-node").Want(t, 0, "1 key stored")
	}
	a.do("acl setuser ann on >secret ~* +@read")
	run("redis://ann:secret@"+a.address).Want(t, 1, "cannot read all primaries", "NOPERM")
	a.do("cluster setslot 1 migrating", b.do("cluster myid"))
	run("redis://"+b.address).Want(t, 1, "are moving")
}

// A proxy gives the installed Redis what other servers have: TLS with client certificates, the ranges of 6.0, and the fields of 7.4.
func TestImportFromOtherVersionsOfRedis(t *testing.T) {
	r := startRedis(t)
	r.do("eval", "for i = 1, 10050 do redis.call('xadd', 's', i, 'n', i) end redis.call('hset', 'brief', 'f', 1) redis.call('hset', 'h', 'f', 1)", 0)
	web := httptest.NewTLSServer(nil) // for its certificate
	web.Close()
	pair := web.TLS.Certificates[0]
	l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{pair}, ClientAuth: tls.RequireAnyClientCert})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go redcon.Serve(l, func(c redcon.Conn, cmd redcon.Command) {
		switch name := string(cmd.Args[0]); {
		case name == "xrange" && cmd.Args[2][0] == '(':
			c.WriteError("ERR Invalid stream ID specified as stream command argument")
		case name == "hpexpiretime" && string(cmd.Args[1]) == "denied":
			c.WriteError("NOPERM User ann has no permissions to run the 'hpexpiretime' command")
		case name == "hpexpiretime":
			c.WriteArray(1)
			c.WriteInt64(map[string]int64{"brief": 4e12, "h": -1}[string(cmd.Args[1])])
		default:
			if conn, err := net.Dial("tcp", r.address); err == nil {
				defer conn.Close()
				server := resp.New(conn)
				_ = server.Send(cmd.Raw) // after a failure, the import times out
				reply, _ := server.Receive()
				c.WriteRaw([]byte(reply))
			}
		}
	}, nil, nil)
	der, _ := x509.MarshalPKCS8PrivateKey(pair.PrivateKey)
	cert := clitest.File(t, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pair.Certificate[0]})))
	key := clitest.File(t, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})))
	f, run := redisTarget(t)
	address := "valkeys://" + l.Addr().String()
	run(address).Want(t, 1, "--redis-ca")
	run(address, "--redis-ca", cert, "--redis-cert", cert, "--redis-key", key).Want(t, 0, "3 keys stored")
	f.Run("get", "brief", "-n", "r").Want(t, 0, "f\t1\t4000000000000")
	if got := f.Values("r")["s"]; got != "(stream of 10050)" {
		t.Errorf("the stream is %s", got)
	}
	r.do("flushall")
	r.do("hset denied f 1")
	run(address, "--redis-ca", cert, "--redis-cert", cert, "--redis-key", key).Want(t, 1, "does not permit HPEXPIRETIME", "1 key stored")
}

func TestImportOfASplitStream(t *testing.T) {
	_, run := redisTarget(t)
	members := []string{`"1-0","n","1"`, `"history","1-0","1","0-0"`, `"group","g","1-0","1"`, `"consumer","g","c"`, `"pending","g","c","1-0","5","1"`}
	part := func(i int) string {
		return clitest.File(t, fmt.Sprintf(`{"key":"s","type":"stream","members":[[%s]],"continued":%t,"offset":%d,"more":%t}`+"\n", members[i], i > 0, i, i < 4))
	}
	for i := range members {
		if i == 3 {
			run(part(4), "--format", "jsonl").Want(t, 1, "continues after member 4")
		}
		run(part(i), "--format", "jsonl", "--partial").Want(t, 0)
	}
}

func TestImportShowsNoPassword(t *testing.T) {
	closed := loopback.Addresses(t, 1)[0]
	for _, form := range []string{"valkey://u:SECRET@%s", "REDIS://:SECRET@%s", "redis+sentinel://:SECRET@%s", "redis://%s?password=SECRET", "redis://%s/SECRET@"} {
		if got := clitest.Run(t, func(*cli.App) {}, "import", fmt.Sprintf(form, closed)); got.Code == 0 || strings.Contains(got.Stderr, "SECRET") {
			t.Errorf("%s: %+v", form, got)
		}
	}
}
