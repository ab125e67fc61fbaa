package node_test

import (
	"context"
	"crypto/x509"
	"errors"
	"io"
	"log/slog"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	_ "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// guarded is a cluster that checks who may do what, with certificates for its users.
type guarded struct {
	*secureCluster
	t         testing.TB
	authority *pki.Authority
	// reporting is the address of a reporting node, which has every service.
	reporting string
}

// issue issues a certificate for the name spiffe://shop/NAME.
func (g *guarded) issue(name string) pki.Pair {
	g.t.Helper()
	return g.authority.Issue(g.t, func(c *x509.Certificate) {
		c.URIs = []*url.URL{{Scheme: "spiffe", Host: "shop", Path: "/" + name}}
	})
}

func (g *guarded) certificate(name string) secure.TLSFiles {
	g.t.Helper()
	return pki.Write(g.t, g.issue(name), g.authority)
}

func (g *guarded) connect(files secure.TLSFiles, login secure.Login, address string) *grpc.ClientConn {
	g.t.Helper()
	security, err := files.Open(slog.New(slog.DiscardHandler))
	if err != nil {
		g.t.Fatal(err)
	}
	cc, err := rpc.Transport{Dial: rpc.NetDialer, Security: security, Login: login}.NewConn(address)
	if err != nil {
		g.t.Fatal(err)
	}
	g.t.Cleanup(func() { cc.Close() })
	return cc
}

func startGuarded(t *testing.T) *guarded {
	t.Helper()
	g := &guarded{t: t, authority: pki.NewAuthority(t, "authority")}
	files := g.certificate("node/one")
	g.secureCluster = startSecureCluster(t, files, 1)
	a := loopback.Addresses(t, 3)
	cfg := node.Defaults()
	cfg.Name, cfg.DataDir, cfg.Role, cfg.Orchestrators = "reporting1", filepath.Join(t.TempDir(), "reporting1"), "reporting", []string{g.configs[0].Listen}
	cfg.Listen, cfg.AdminListen, cfg.GossipListen = a[0], a[1], a[2]
	cfg.TLS, cfg.GossipKey, cfg.Logger, cfg.Fatal = files, g.configs[0].GossipKey, slog.New(slog.DiscardHandler), func(err error) { t.Error(err) }
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	n, err := node.Start(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Stop)
	g.reporting = cfg.Listen
	eventually(ctx, t, "put", func() error { return g.put(ctx, files) })
	return g
}

func ofUser(name string, e *adminv1.AccessEdit) *adminv1.AccessEdit {
	e.Of = &adminv1.AccessEdit_User{User: name}
	return e
}

func granted(name, namespace string, right topologyv1.Right) *adminv1.AccessEdit {
	return ofUser(name, &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_Grant{Grant: &adminv1.NamedGrant{Namespace: namespace, Rights: []topologyv1.Right{right}}}})
}

// callers are all kinds of callers, of which each may call the methods that mayCall lists for it.
var callers = []string{"anonymous", "nothing", "reader", "writer", "reporter", "manager", "operator", "node"}

// mayCall has every method of every service by who may call it.
var mayCall = map[string][]string{
	"anonymous nothing reader writer reporter manager operator node": {"Health/Check", "Health/List", "Health/Watch", "AccessService/WhoAmI"},
	"nothing reader writer reporter manager operator node": {
		"KVService/Session", "KVService/Trace", "TopologyService/GetTopology", "TopologyService/WatchTopology", "TunnelService/Connect",
		"UsageService/GetNamespaceUse", "UsageService/GetSlowRequests",
	},
	"reader node":   {"KVService/Get", "KVService/GetAll", "KVService/Redis", "KVService/Scan", "KVService/Snapshot", "FeedService/Watch", "ClusterLinkService/GetReport", "ClusterLinkService/Pull", "ClusterLinkService/Copy", "ControlService/GetStandby", "UsageService/SampleCrossings"},
	"writer node":   {"KVService/Put", "KVService/Delete", "KVService/SetTTL", "KVService/Batch"},
	"reporter node": {"ReportService/Report"},
	"manager node":  {"ControlService/UpdateNamespace", "ControlService/DropNamespace", "RepairService/SettleNamespace", "ControlService/ConvertNamespace"},
	"operator node": {
		"FeedService/ListWatches", "StatusService/ListLinks", "ControlService/ChangeLinks", "ControlService/ChangeStandby",
		"KVService/Restore", "ControlService/CreateNamespace", "ControlService/RenameNamespace", "ControlService/ListChanges", "ControlService/GetClusterStatus", "ControlService/StartOperation",
		"ControlService/SteerOperation", "ControlService/ListOperations", "ControlService/ReportOperation", "ControlService/UpdateSettings", "ControlService/ListSettings",
		"ControlService/GetCapacity", "ControlService/ListProvisions", "ControlService/AcceptLoss", "ControlService/HoldBack",
		"ControlService/AddOrchestrator", "ControlService/RemoveOrchestrator",
		"ControlService/GetAccess", "ControlService/ChangeAccess", "ControlService/GetLogins",
		"StatusService/GetNodeStatus", "StatusService/GetOrchestratorStatus", "StatusService/GetNodeUse", "StatusService/GetHotKeys",
		"RepairService/GetRepairStatus", "RepairService/StartRepair", "RepairService/PauseRepair", "RepairService/ExplainCollection", "RepairService/ListHints",
		"RecoveryService/GetRecoveryState", "RecoveryService/Seal", "ProcessService/GetProcess", "ProcessService/Restart",
		"EncryptionService/GetEncryption", "EncryptionService/RotateKey", "EncryptionService/RewriteFiles",
	},
	"node": {
		"ReplicaService/Link", "ControlService/RegisterNode", "ControlService/GrantLease", "ControlService/EvictCopies", "ControlService/RaiseLevel", "ControlService/RegisterOrchestrator", "BackupService/Run", "BackupService/ReadBack", "BackupService/Archive", "PositionService/Compare", "ClusterLinkService/Certify",
		"ChannelService/Deliver", "ChannelService/ListSubscriptions", "RosterService/DescribePort", "ScriptService/KeepScript", "ScriptService/FindScripts", "ScriptService/FlushScripts",
		"QuotaService/ExchangeSizes", "CopierService/RunCopier", "CopierService/Quiesce", "CopierService/Throttle",
		"ImageService/Capture", "ImageService/Release", "ImageService/Lookup", "ImageService/ListParents", "ImageService/Publish", "ImageService/Keep", "ImageService/Discard",
		"KVService/Increment", "KVService/Append", "KVService/Commit", // for users who may read and write
	},
}

// On real processes with TLS, each kind of caller may call the methods that are meant for it, and no others. Clients follow
// changes at once.
func TestAccess(t *testing.T) {
	slow.Test(t)
	g := startGuarded(t)
	control := adminv1.NewControlServiceClient(g.connect(g.certificate("node/two"), secure.Login{}, g.address))
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	edits := []*adminv1.AccessEdit{
		granted("reader", "default", topologyv1.Right_RIGHT_READ), granted("writer", "default", topologyv1.Right_RIGHT_WRITE),
		granted("reporter", "default", topologyv1.Right_RIGHT_REPORT), granted("manager", "default", topologyv1.Right_RIGHT_MANAGE),
		granted("operator", "", topologyv1.Right_RIGHT_OPERATE),
	}
	for _, name := range callers[1 : len(callers)-1] {
		add := ofUser(name, &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}})
		edits = slices.Insert(edits, 0, add)
	}
	eventually(ctx, t, "users", func() error { // an orchestrator may still be elected
		_, err := control.ChangeAccess(ctx, &adminv1.ChangeAccessRequest{Edits: edits})
		return err
	})
	eventually(ctx, t, "access=on", func() error {
		_, err := control.UpdateSettings(ctx, &adminv1.UpdateSettingsRequest{Values: map[string]string{"access": "on"}})
		return err
	})

	files := map[string]secure.TLSFiles{"anonymous": {CA: g.certificate("x").CA}, "node": g.certificate("node/three")}
	for _, name := range callers[1 : len(callers)-1] {
		files[name] = g.certificate("client/" + name)
	}
	g.compareMethods(ctx, files)

	// The same holds inside sessions, which stay open while rights change.
	open := func(name string) *client.Client {
		f := files[name]
		c, err := client.New(ctx, []string{g.address}, client.WithTLSFiles(f.Cert, f.Key, f.CA))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { c.Close() })
		return c
	}
	reader, writer := open("reader"), open("writer")
	may := func(what string, want bool, do func() error) {
		t.Helper()
		if err := do(); (err == nil) != want || err != nil && !strings.Contains(err.Error(), "may not") {
			t.Errorf("%s: %v", what, err)
		}
	}
	read := func(c *client.Client) func() error {
		return func() error { _, err := c.Get(ctx, []byte("k")); return err }
	}
	write := func(c *client.Client) func() error {
		return func() error { _, err := c.Put(ctx, []byte("k"), []byte("v")); return err }
	}
	may("a writer writes", true, write(writer))
	may("a reader reads", true, read(reader))
	may("a writer reads", false, read(writer))
	may("a reader writes", false, write(reader))
	revoke := granted("writer", "default", topologyv1.Right_RIGHT_WRITE)
	revoke.Edit = &adminv1.AccessEdit_Revoke{Revoke: revoke.GetGrant()}
	eventually(ctx, t, "revoke", func() error { // a busy machine may cause an election at any time
		resp, err := control.ChangeAccess(ctx, &adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{revoke}})
		if len(resp.GetBehind()) > 0 {
			t.Fatal(resp)
		}
		return err
	})
	may("a writer writes after the right was revoked", false, write(writer))
	may("a reader still reads", true, read(reader))

	// An orchestrator that starts again gets in.
	g.orchestrators[0].Stop()
	g.restart(t, 0)
	eventually(ctx, t, "a change through the orchestrator that started again", func() error {
		cc := g.connect(files["operator"], secure.Login{}, g.configs[0].Listen)
		_, err := adminv1.NewControlServiceClient(cc).GetAccess(ctx, &adminv1.GetAccessRequest{})
		return err
	})
}

// compareMethods calls every method as each caller.
func (g *guarded) compareMethods(ctx context.Context, files map[string]secure.TLSFiles) {
	conns := map[string]*grpc.ClientConn{}
	for name, f := range files {
		conns[name] = g.connect(f, secure.Login{}, g.reporting)
	}
	want := map[string]string{}
	for who, methods := range mayCall {
		for _, m := range methods {
			want[m] = who
		}
	}
	protoregistry.GlobalFiles.RangeFiles(func(f protoreflect.FileDescriptor) bool {
		if name := string(f.Package()); !strings.HasPrefix(name, "kvasir.") && name != "grpc.health.v1" {
			return true
		}
		for i := range f.Services().Len() {
			for j := range f.Services().Get(i).Methods().Len() {
				m := f.Services().Get(i).Methods().Get(j)
				var got []string
				for _, name := range callers {
					if call(ctx, conns[name], m) {
						got = append(got, name)
					}
				}
				short := string(m.Parent().Name()) + "/" + string(m.Name())
				g.t.Logf("%-40s %s", short, strings.Join(got, " "))
				if who := strings.Join(got, " "); who != want[short] {
					g.t.Errorf("%s lets in %q, want %q", short, who, want[short])
				}
			}
		}
		return true
	})
}

// call calls a method with an empty request, and reports whether the caller may do that. Whether the call succeeds does not
// matter.
func call(ctx context.Context, cc *grpc.ClientConn, m protoreflect.MethodDescriptor) bool {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	message := func(d protoreflect.MessageDescriptor) any {
		t, err := protoregistry.GlobalTypes.FindMessageByName(d.FullName())
		if err != nil {
			panic(err) // the generated packages register their messages
		}
		return t.New().Interface()
	}
	stream, err := cc.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/"+string(m.Parent().FullName())+"/"+string(m.Name()))
	if err == nil {
		if err = stream.SendMsg(message(m.Input())); err == nil {
			err = stream.CloseSend()
		}
		if err == nil || errors.Is(err, io.EOF) {
			err = stream.RecvMsg(message(m.Output()))
		}
	}
	if err == nil || errors.Is(err, io.EOF) {
		return true
	}
	switch kverror.AsError(err).Reason {
	case kverror.ReasonNotAllowed, kverror.ReasonNotKnown, kverror.ReasonBadCredentials:
		return false
	}
	return true
}

// An existing cluster, whose certificates do not say whose they are, gets new ones and turns access on and off again, without
// a restart. No write of an application fails meanwhile.
func TestAccessIsTurnedOnUnderLoad(t *testing.T) {
	slow.Test(t)
	g := &guarded{t: t, authority: pki.NewAuthority(t, "authority")}
	files := pki.Write(t, g.authority.Issue(t), g.authority) // for "process", who will be a user
	g.secureCluster = startSecureCluster(t, files, 2)        // each write needs both nodes
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	app := g.certificate("client/app")
	eventually(ctx, t, "put", func() error { return g.put(ctx, app) })
	c, err := client.New(ctx, []string{g.address}, client.WithTLSFiles(app.Cert, app.Key, app.CA))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	var writing sync.WaitGroup
	end := make(chan struct{})
	writes := 0
	writing.Go(func() {
		for ; ; writes++ {
			select {
			case <-end:
				return
			case <-time.After(time.Millisecond):
			}
			if _, err := c.Put(ctx, []byte("k"), []byte("v"), client.WithoutRetries()); err != nil {
				t.Errorf("write %d: %v", writes, err)
			}
		}
	})
	defer func() {
		close(end)
		writing.Wait()
		t.Logf("%d writes", writes)
	}()

	set := func(mode string) error {
		control := adminv1.NewControlServiceClient(g.connect(g.certificate("node/admin"), secure.Login{}, g.address))
		_, err := control.UpdateSettings(ctx, &adminv1.UpdateSettingsRequest{Values: map[string]string{"access": mode}})
		return err
	}
	if err := set("on"); err == nil || !strings.Contains(err.Error(), "taken for a user") {
		t.Fatalf("access is on although the nodes have old certificates: %v", err)
	}
	pki.Replace(t, files, g.issue("node/one"), g.authority)
	control := adminv1.NewControlServiceClient(g.connect(g.certificate("node/admin"), secure.Login{}, g.address))
	var edits []*adminv1.AccessEdit
	for _, name := range []string{"app", "process"} {
		edits = append(edits, ofUser(name, &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}}), granted(name, "default", topologyv1.Right_RIGHT_WRITE))
	}
	if _, err := control.ChangeAccess(ctx, &adminv1.ChangeAccessRequest{Edits: edits}); err != nil {
		t.Fatal(err)
	}
	for _, mode := range []string{"warn", "on", "warn", "off"} {
		eventually(ctx, t, "access="+mode, func() error { return set(mode) })
		time.Sleep(500 * time.Millisecond) // under load
	}
}

// BenchmarkAccess compares gets while access is off with gets while it is on. Both have the same connections and alternate, so
// that the ratio of their processor time, which is that of the client and the node together, is more than noise.
func BenchmarkAccess(b *testing.B) {
	g := &guarded{t: b, authority: pki.NewAuthority(b, "authority")}
	g.secureCluster = startSecureCluster(b, g.certificate("node/one"), 1)
	ctx := b.Context()
	app := g.certificate("client/app")
	eventually(ctx, b, "put", func() error { return g.put(ctx, app) })
	control := adminv1.NewControlServiceClient(g.connect(g.certificate("node/admin"), secure.Login{}, g.address))
	add := ofUser("app", &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}})
	if _, err := control.ChangeAccess(ctx, &adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{add, granted("app", "default", topologyv1.Right_RIGHT_READ)}}); err != nil {
		b.Fatal(err)
	}
	c, err := client.New(ctx, []string{g.address}, client.WithTLSFiles(app.Cert, app.Key, app.CA))
	if err != nil {
		b.Fatal(err)
	}
	defer c.Close()
	const threads, operations = 64, 50_000
	used := func() time.Duration {
		var u syscall.Rusage
		if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
			b.Fatal(err)
		}
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	spent, modes := map[string]time.Duration{}, []string{"off", "on"}
	for b.Loop() {
		slices.Reverse(modes) // the first one may be at a disadvantage
		for _, mode := range modes {
			eventually(ctx, b, "access="+mode, func() error {
				_, err := control.UpdateSettings(ctx, &adminv1.UpdateSettingsRequest{Values: map[string]string{"access": mode}})
				return err
			})
			before := used()
			var reading sync.WaitGroup
			for range threads {
				reading.Go(func() {
					for range operations / threads {
						if _, err := c.Get(ctx, []byte("k")); err != nil {
							b.Error(err)
							return
						}
					}
				})
			}
			reading.Wait()
			spent[mode] += used() - before
		}
	}
	b.ReportMetric(float64(spent["on"])/float64(b.N*operations), "cpu-ns/get")
	b.ReportMetric(float64(spent["on"])/float64(spent["off"]), "on/off")
}
