package e2e

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
)

// The callers. anonymous shows nothing, and stranger has a certificate with a name that the cluster does not know.
// guest is a user without any right. reader, writer, reporter and manager have one right each, for namespace shop, and
// editor may read and write there.
// operator may operate the cluster, and node has the certificate of a node.
const (
	everybody = "anonymous stranger guest reader writer editor reporter manager operator node"
	users     = "guest reader writer editor reporter manager operator node"
)

// whoMay says who may do what while access is on. All others must be refused. It has every method of every service,
// and every operation of a session, which is tried on the gRPC stream and on a connection for frames. A new one that
// is missing here fails the test.
var whoMay = []struct {
	callers string
	actions []string
}{
	{everybody, []string{
		"Health/Check", "Health/List", "Health/Watch",
		"AccessService/WhoAmI",
	}},
	{users, []string{
		"TopologyService/GetTopology", "TopologyService/WatchTopology", "kvctl namespace ls", // of what the user may see
		"UsageService/GetNamespaceUse", "UsageService/GetSlowRequests",
		"TunnelService/Connect",
		"KVService/Session", "session ping",
		"KVService/Trace", "session trace", // of the user's own requests
	}},
	{"reader editor node", []string{
		"KVService/Get", "session get", "kvctl get k -n shop",
		"KVService/GetAll", "session get_all", "KVService/Redis", "session redis",
		"KVService/Scan", "session scan", "kvctl scan -n shop", "KVService/Snapshot", "session snapshot",
		"FeedService/Watch", "ClusterLinkService/GetReport", "ClusterLinkService/Pull", "ClusterLinkService/Copy",
		"ControlService/GetStandby", "UsageService/SampleCrossings",
	}},
	{"writer editor node", []string{
		"KVService/Put", "session put", "kvctl put k v -n shop",
		"KVService/SetTTL", "session set_ttl", "kvctl ttl k 1h -n shop",
		"KVService/Batch", "session batch",
		"KVService/Delete", "session delete", "kvctl del k -n shop",
	}},
	{"editor node", []string{ // the answers tell what is stored
		"KVService/Increment", "session increment", "kvctl incr n -n shop",
		"KVService/Append", "session append", "kvctl append k2 v -n shop",
		"KVService/Commit", "session commit",
		"kvctl put n 1 -n shop --if-present",
	}},
	{"reporter node", []string{
		"ReportService/Report",
	}},
	{"manager node", []string{
		"ControlService/UpdateNamespace", "kvctl namespace set shop --ttl 1h",
		"ControlService/DropNamespace", "RepairService/SettleNamespace", "ControlService/ConvertNamespace",
	}},
	{"operator node", []string{
		"ControlService/CreateNamespace", "ControlService/RenameNamespace",
		"KVService/Restore", "session restore",
		"FeedService/ListWatches", "StatusService/ListLinks", "ControlService/ChangeLinks", "ControlService/ChangeStandby",
		"ControlService/UpdateSettings", "kvctl config set join manual",
		"ControlService/ListSettings", "kvctl config history",
		"ControlService/ListChanges", "kvctl events",
		"ControlService/GetClusterStatus", "kvctl cluster status",
		"ControlService/StartOperation", "ControlService/SteerOperation",
		"ControlService/ListOperations", "kvctl operation ls", "ControlService/ReportOperation",
		"ControlService/GetCapacity", "ControlService/ListProvisions", "ControlService/AcceptLoss", "ControlService/HoldBack",
		"ControlService/AddOrchestrator", "ControlService/RemoveOrchestrator",
		"ControlService/GetAccess", "ControlService/ChangeAccess", "ControlService/GetLogins",
		"StatusService/GetNodeStatus", "StatusService/GetOrchestratorStatus", "StatusService/GetNodeUse", "StatusService/GetHotKeys", "kvctl top --once",
		"RepairService/GetRepairStatus", "RepairService/PauseRepair", "RepairService/StartRepair",
		"RepairService/ExplainCollection", "kvctl gc explain k -n shop",
		"RepairService/ListHints", "kvctl hints ls",
		"RecoveryService/GetRecoveryState", "RecoveryService/Seal",
		"ProcessService/GetProcess", "ProcessService/Restart",
		"EncryptionService/GetEncryption", "EncryptionService/RotateKey", "EncryptionService/RewriteFiles",
	}},
	{"node", []string{
		"ReplicaService/Link", "BackupService/Run", "BackupService/ReadBack", "BackupService/Archive", "PositionService/Compare", "ClusterLinkService/Certify",
		"ChannelService/Deliver", "ChannelService/ListSubscriptions", "RosterService/DescribePort", "ScriptService/KeepScript", "ScriptService/FindScripts", "ScriptService/FlushScripts",
		"ControlService/RegisterNode", "ControlService/GrantLease", "ControlService/EvictCopies", "ControlService/RaiseLevel", "ControlService/RegisterOrchestrator",
		"QuotaService/ExchangeSizes", "CopierService/RunCopier", "CopierService/Quiesce", "CopierService/Throttle",
		"ImageService/Capture", "ImageService/Release", "ImageService/Lookup", "ImageService/ListParents", "ImageService/Publish", "ImageService/Keep", "ImageService/Discard",
		"raft",
	}},
}

// Everybody tries everything on a real cluster, and what is printed is what whoMay says. Nothing that they hear names
// a namespace that they have no right to.
func TestE2EWhoMayDoWhat(t *testing.T) {
	besideOthers(t)
	g := startGuarded(t, devcluster.Settings{Nodes: 2, Orchestrators: 1, Reporting: 1, Zones: 1})
	callers := g.enroll()
	var table strings.Builder
	fmt.Fprintf(&table, "%-36s", "")
	for _, c := range callers {
		fmt.Fprintf(&table, " %-9s", c.name)
	}
	missing := everyAction()
	for _, rule := range whoMay {
		for _, action := range rule.actions {
			delete(missing, action)
			fmt.Fprintf(&table, "\n%-36s", action)
			for _, c := range callers {
				a := g.attempt(c, action)
				fmt.Fprintf(&table, " %-9s", map[bool]string{true: "-", false: "yes"}[a.refused])
				if want := slices.Contains(strings.Fields(rule.callers), c.name); a.refused == want {
					t.Errorf("%s by %s: allowed is %t, want %t: %s", action, c.name, !a.refused, want, a.heard)
				}
				if c.name != "operator" && c.name != "node" && strings.Contains(a.heard, "payroll") {
					t.Errorf("%s tells %s of namespace payroll: %s", action, c.name, a.heard)
				}
			}
		}
	}
	for action := range missing {
		t.Errorf("whoMay does not say who may do this: %s", action)
	}
	t.Logf("who may do what:\n%s", &table)
	g.hides(callers[slices.IndexFunc(callers, func(c caller) bool { return c.name == "reader" })])
}

// everyAction returns all methods of all services, and all operations of sessions.
func everyAction() map[string]bool {
	all := map[string]bool{}
	for action := range methods() {
		all[action] = true
	}
	operations := operations()
	for i := range operations.Len() {
		all[sessionPrefix+string(operations.Get(i).Name())] = true
	}
	return all
}

// methods has all methods of all services of Kvasir, as Service/Method.
var methods = sync.OnceValue(func() map[string]protoreflect.MethodDescriptor {
	all := map[string]protoreflect.MethodDescriptor{}
	protoregistry.GlobalFiles.RangeFiles(func(f protoreflect.FileDescriptor) bool {
		for i := range f.Services().Len() {
			service := f.Services().Get(i)
			if p := string(f.Package()); !strings.HasPrefix(p, "kvasir.") && p != "grpc.health.v1" {
				continue
			}
			for j := range service.Methods().Len() {
				m := service.Methods().Get(j)
				all[string(service.Name())+"/"+string(m.Name())] = m
			}
		}
		return true
	})
	return all
})

func operations() protoreflect.FieldDescriptors {
	return (&kvv1.SessionCall{}).ProtoReflect().Descriptor().Oneofs().ByName("request").Fields()
}

// enroll makes the namespaces and users, and returns the callers. Some have certificates, one a
// token, and one a password.
func (g *guarded) enroll() []caller {
	g.t.Helper()
	ctx := context.Background()
	for _, name := range []string{"shop", "attic", "payroll"} { // attic is for DropNamespace
		conditional := name == "shop" // it supports all operations
		if _, err := g.control("node1").CreateNamespace(ctx, &adminv1.CreateNamespaceRequest{Name: name, Settings: &adminv1.NamespaceSettings{Conditional: &conditional}}); err != nil {
			g.t.Fatal(err)
		}
	}
	edits := []*adminv1.AccessEdit{addUser("guest"), addUser("operator"), grantTo("operator", topology.AllNamespaces, topology.Operate)}
	for name, right := range map[string]topology.Rights{
		"reader": topology.Read, "writer": topology.Write, "editor": topology.Read | topology.Write, "reporter": topology.Report, "manager": topology.Manage,
	} {
		edits = append(edits, addUser(name), grantTo(name, "shop", right), grantTo(name, "attic", right))
	}
	password := rand.Text()
	writer := g.withoutCertificate("writer", secure.Login{Token: rand.Text()})
	edits = append(edits, tokenFor(writer),
		&adminv1.AccessEdit{Of: &adminv1.AccessEdit_User{User: "reporter"}, Edit: &adminv1.AccessEdit_PasswordHash{PasswordHash: secure.HashPassword(password)}})
	g.change(edits...)
	records := g.library(g.node)
	for key, namespace := range map[string]string{"k": "shop", "payroll/1": "payroll"} {
		if _, err := records.Put(ctx, []byte(key), []byte(namespace), client.Namespace(namespace)); err != nil {
			g.t.Fatal(err)
		}
	}
	return []caller{
		g.withoutCertificate("anonymous", secure.Login{}), g.withCertificate("stranger"), g.withCertificate("guest"), g.withCertificate("reader"),
		writer, g.withCertificate("editor"), g.withoutCertificate("reporter", secure.Login{User: "reporter", Password: password}),
		g.withCertificate("manager"), g.withCertificate("operator"), g.node,
	}
}
