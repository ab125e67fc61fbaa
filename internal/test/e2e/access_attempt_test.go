package e2e

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
)

// requests are those that would mean nothing if they were empty, or do harm if they were allowed.
var requests = map[string]proto.Message{
	"KVService/Get":                   &kvv1.GetRequest{Namespace: "shop", Key: []byte("k")},
	"KVService/Scan":                  &kvv1.ScanRequest{Namespace: "shop"},
	"KVService/Snapshot":              &kvv1.SnapshotRequest{Namespace: "shop"},
	"KVService/Put":                   &kvv1.PutRequest{Namespace: "shop", Key: []byte("k"), Value: []byte("v")},
	"KVService/SetTTL":                &kvv1.SetTTLRequest{Namespace: "shop", Key: []byte("k"), TtlMs: 3_600_000},
	"KVService/Increment":             &kvv1.IncrementRequest{Namespace: "shop", Key: []byte("n"), By: 1},
	"KVService/Append":                &kvv1.AppendRequest{Namespace: "shop", Key: []byte("k"), Suffix: []byte("v")},
	"KVService/Batch":                 &kvv1.BatchRequest{Namespace: "shop", Operations: []*kvv1.BatchOperation{{Key: []byte("k")}}},
	"KVService/Commit":                &kvv1.CommitRequest{Namespace: "shop", Operations: []*kvv1.BatchOperation{{Key: []byte("k")}, {Key: []byte("k3")}}},
	"KVService/GetAll":                &kvv1.GetAllRequest{Namespace: "shop", Keys: [][]byte{[]byte("k"), []byte("k3")}},
	"KVService/Redis":                 &kvv1.RedisRequest{Namespace: "shop", Key: []byte("k")},
	"KVService/Delete":                &kvv1.DeleteRequest{Namespace: "shop", Key: []byte("k")},
	"KVService/Trace":                 &kvv1.TraceRequest{TraceId: 1},
	"KVService/Session":               &kvv1.SessionRequest{Calls: []*kvv1.SessionCall{{Request: &kvv1.SessionCall_Ping{Ping: &kvv1.PingRequest{}}}}},
	"FeedService/Watch":               &kvv1.WatchRequest{Namespace: "shop"},
	"ClusterLinkService/GetReport":    &replicav1.GetReportRequest{Namespace: "shop"},
	"ClusterLinkService/Pull":         &replicav1.PullRequest{Namespace: "shop"},
	"ClusterLinkService/Copy":         &replicav1.CopyRequest{Namespace: "shop"},
	"ReportService/Report":            &kvv1.ReportRequest{Namespace: "shop", Query: &kvv1.ReportQuery{What: &kvv1.ReportQuery_Rows{Rows: &kvv1.ReportRows{}}}},
	"ControlService/UpdateNamespace":  &adminv1.UpdateNamespaceRequest{Name: "shop", IfChangedEpoch: 1},
	"ControlService/DropNamespace":    &adminv1.DropNamespaceRequest{Name: "attic"},
	"RepairService/SettleNamespace":   &adminv1.SettleNamespaceRequest{Namespace: "shop"},
	"ControlService/ConvertNamespace": &adminv1.ConvertNamespaceRequest{Name: "shop", DryRun: true},
	"ControlService/GetStandby":       &adminv1.GetStandbyRequest{Namespace: "shop"},
	"UsageService/SampleCrossings":    &adminv1.SampleCrossingsRequest{Namespace: "shop", Partition: "tag", DurationMs: 1},
	"ControlService/RegisterNode":     &adminv1.RegisterNodeRequest{ClusterId: "another"},
	"ControlService/UpdateSettings":   &adminv1.UpdateSettingsRequest{Values: map[string]string{"join": "manual"}, DryRun: true},
	"ControlService/AcceptLoss":       &adminv1.AcceptLossRequest{DryRun: true},
	"ControlService/ChangeAccess":     &adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{addUser("another")}, DryRun: true},
	"ProcessService/Restart":          &adminv1.RestartRequest{RunId: "another"},
}

// servers are the processes that serve a service. All others are served by every process, and tried at two.
var servers = map[string][]string{
	"ControlService/DropNamespace": {"node1"}, // it works once
	"KVService":                    {"node1"}, "BackupService": {"node1"}, "RepairService": {"node1"}, "RecoveryService": {"node1"}, "ReplicaService": {"node1"}, "TunnelService": {"node1"},
	"ReportService": {"report1"}, "FeedService": {"node1"}, "ChannelService": {"node1"}, "RosterService": {"node1"}, "ScriptService": {"node1"}, "ClusterLinkService": {"node1"},
	"UsageService": {"node1"}, "QuotaService": {"node1"}, "CopierService": {"node1"}, "ImageService": {"node1"},
}

func serversOf(method string) []string {
	service, _, _ := strings.Cut(method, "/")
	for _, name := range []string{method, service} {
		if at := servers[name]; at != nil {
			return at
		}
	}
	return []string{"node1", "orch1"}
}

const (
	kvctlPrefix   = "kvctl "
	sessionPrefix = "session "
	// attemptTimeout bounds one attempt. Each is answered, one way or the other.
	attemptTimeout = 10 * time.Second
)

// Exit codes of kvctl.
const (
	kvctlUsage      = 2
	kvctlNotFound   = 3
	kvctlNotAllowed = 6
)

// answer is what a caller gets.
type answer struct {
	// refused is set if the caller may not do it. An action that is allowed may still fail.
	refused bool
	// heard is everything that the caller was told.
	heard string
}

// answerOf returns the answer of a process.
func (g *guarded) answerOf(message proto.Message, err error) answer {
	e := kverror.AsError(err)
	if e == nil {
		return answer{heard: prototext.Format(message)}
	}
	if e.Code == codes.DeadlineExceeded || strings.Contains(e.Message, "unknown service") {
		g.t.Errorf("no answer: %v", err)
	}
	return answer{slices.Contains([]string{kverror.ReasonNotAllowed, kverror.ReasonNotKnown, kverror.ReasonBadCredentials}, e.Reason), fmt.Sprint(e.Message, e.Details)}
}

// attempt has a caller try an action in every way there is. The answers must agree.
func (g *guarded) attempt(c caller, action string) answer {
	g.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), attemptTimeout)
	defer cancel()
	if command, ok := strings.CutPrefix(action, kvctlPrefix); ok {
		return g.inShell(c, command)
	}
	var answers []answer
	switch operation, ok := strings.CutPrefix(action, sessionPrefix); {
	case ok:
		call := callOf(operation, nil)
		answers = append(answers, g.answerOf(g.inSession(ctx, c, call)), g.answerOf(g.inFrames(ctx, c, call)))
	case action == "raft":
		answers = append(answers, answer{refused: !g.reachesRaft(ctx, c)})
	default:
		for _, process := range serversOf(action) {
			answers = append(answers, g.answerOf(invoke(ctx, g.connection(c, process), action, requests[action])))
		}
	}
	for _, a := range answers[1:] {
		if a.refused != answers[0].refused {
			g.t.Errorf("%s by %s is refused in one way and not in another: %+v", action, c.name, answers)
		}
		answers[0].heard += "\n" + a.heard
	}
	return answers[0]
}

// inShell runs a command of kvctl. kvctl itself refuses clients that show nothing, and does not find a namespace that the
// user may not see.
func (g *guarded) inShell(c caller, command string) answer {
	g.t.Helper()
	exit, wrote := g.kvctlAs(c, strings.Fields(command)...)
	if exit != 0 && !slices.Contains([]int{kvctlNotAllowed, kvctlUsage, kvctlNotFound}, exit) {
		g.t.Errorf("kvctl %s by %s: exit code %d: %s", command, c.name, exit, wrote)
	}
	return answer{exit != 0, wrote}
}

// invoke calls a method and returns the first response. A nil request stands for an empty one.
func invoke(ctx context.Context, cc *grpc.ClientConn, action string, request proto.Message) (proto.Message, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	m := methods()[action]
	if m == nil {
		return nil, fmt.Errorf("there is no method %s", action)
	}
	response := empty(m.Output())
	if request == nil {
		request = empty(m.Input())
	}
	if connect, ok := request.(*adminv1.ConnectRequest); ok { // to the node itself
		connect.Address = strings.TrimPrefix(cc.Target(), "passthrough:///")
	}
	method := "/" + string(m.Parent().FullName()) + "/" + string(m.Name())
	if !m.IsStreamingServer() {
		return response, cc.Invoke(ctx, method, request, response)
	}
	stream, err := cc.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(stream.SendMsg(request), stream.CloseSend()); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if err := stream.RecvMsg(response); err != io.EOF {
		return response, err
	}
	return response, nil
}

func empty(m protoreflect.MessageDescriptor) proto.Message {
	t, err := protoregistry.GlobalTypes.FindMessageByName(m.FullName())
	if err != nil {
		panic(err) // the generated packages register their messages
	}
	return t.New().Interface()
}

// callOf returns a call of a session. Without a request it has that of the method for it.
func callOf(operation string, request proto.Message) *kvv1.SessionCall {
	field := operations().ByName(protoreflect.Name(operation))
	call := &kvv1.SessionCall{Id: 1, TimeoutMs: 2000}
	for _, r := range requests {
		if request == nil && r.ProtoReflect().Descriptor() == field.Message() {
			request = r
		}
	}
	if request == nil {
		request = empty(field.Message())
	}
	call.ProtoReflect().Set(field, protoreflect.ValueOfMessage(request.ProtoReflect()))
	return call
}

// replyIn returns the only reply of a frame.
func replyIn(frame *kvv1.SessionResponse, err error) (proto.Message, error) {
	if err != nil {
		return nil, err
	}
	reply := frame.GetReplies()[0]
	if e := kverror.FromProto(reply.GetError()); e != nil {
		return nil, e
	}
	return reply, nil
}

// inSession makes a call on the gRPC stream of a session.
func (g *guarded) inSession(ctx context.Context, c caller, call *kvv1.SessionCall) (proto.Message, error) {
	stream, err := kvv1.NewKVServiceClient(g.connection(c, "node1")).Session(ctx)
	if err != nil {
		return nil, err
	}
	if err := stream.Send(&kvv1.SessionRequest{Calls: []*kvv1.SessionCall{call}}); err != nil && err != io.EOF {
		return nil, err
	}
	return replyIn(stream.Recv())
}

// inFrames makes a call on a connection for the frames of a session, as the client library does: see frames.go of
// package rpc.
func (g *guarded) inFrames(ctx context.Context, c caller, call *kvv1.SessionCall) (proto.Message, error) {
	stream, err := kvv1.NewKVServiceClient(g.connection(c, "node1")).Session(metadata.AppendToOutgoingContext(ctx, rpc.MDFrames, "yes"))
	if err != nil {
		return nil, err
	}
	greeting, err := stream.Header()
	if err != nil || len(greeting.Get(rpc.MDFrames)) == 0 {
		return replyIn(stream.Recv()) // which says why there is no greeting
	}
	conn, err := g.dial(ctx, c, g.address("node1"))
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	var response kvv1.SessionResponse
	if _, err = conn.Write([]byte("kvasir frames " + greeting.Get(rpc.MDFrames)[0])); err == nil {
		err = receiveFrame(conn, &response) // an empty one
	}
	if err == nil {
		err = sendFrame(conn, &kvv1.SessionRequest{Calls: []*kvv1.SessionCall{call}})
	}
	if err == nil {
		err = receiveFrame(conn, &response)
	}
	return replyIn(&response, err)
}

func sendFrame(conn net.Conn, m proto.Message) error {
	b, err := proto.Marshal(m)
	if err != nil {
		return err
	}
	_, err = conn.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), b...))
	return err
}

func receiveFrame(conn net.Conn, m proto.Message) error {
	var size [4]byte
	if _, err := io.ReadFull(conn, size[:]); err != nil {
		return err
	}
	b := make([]byte, binary.BigEndian.Uint32(size[:]))
	if _, err := io.ReadFull(conn, b); err != nil {
		return err
	}
	return proto.Unmarshal(b, m)
}

// dial connects to an address without gRPC.
func (g *guarded) dial(ctx context.Context, c caller, address string) (net.Conn, error) {
	t := c.transport(g.t)
	conn, err := t.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	deadline, _ := ctx.Deadline()
	if err := conn.SetDeadline(deadline); err != nil {
		return nil, err
	}
	return t.Security.Client(ctx, conn, address)
}

// reachesRaft reports whether the orchestrator listens to what a caller says at its port for Raft.
func (g *guarded) reachesRaft(ctx context.Context, c caller) bool {
	host, port, err := net.SplitHostPort(g.address("orch1"))
	if err != nil {
		g.t.Fatal(err)
	}
	first, err := strconv.Atoi(port)
	if err != nil {
		g.t.Fatal(err)
	}
	conn, err := g.dial(ctx, c, net.JoinHostPort(host, strconv.Itoa(first+3)))
	if err != nil {
		return false
	}
	defer conn.Close()
	// A request begins with its type. The orchestrator waits for the rest, or closes the connection.
	if _, err := conn.Write([]byte{0}); err != nil {
		return false
	}
	if err := conn.SetReadDeadline(time.Now().Add(500 * time.Millisecond)); err != nil {
		g.t.Fatal(err)
	}
	_, err = conn.Read(make([]byte, 1))
	return errors.Is(err, os.ErrDeadlineExceeded)
}
