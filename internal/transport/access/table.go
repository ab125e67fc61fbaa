package access

import (
	"slices"

	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	kvv1 "github.com/kvasirdb/kvasir/proto/kvasir/kv/v1"
	replicav1 "github.com/kvasirdb/kvasir/proto/kvasir/replica/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// need says who may call a method.
type need struct {
	callers callers
	// right is what withRight needs. Operate is a right for the cluster. The others are for the namespace that the request
	// names.
	right topology.Rights
	// changes is set for methods that people use to change something, which audit logs note.
	changes bool
}

// callers says who may call a method, besides processes.
type callers uint8

const (
	// onlyProcesses is the zero value: a method that the table lacks is closed.
	onlyProcesses callers = iota
	withRight
	// knownUsers are all users that the cluster knows. What the answer contains, or what each call of the stream may do,
	// depends on the user.
	knownUsers
	anybody
)

// needs has every method of every service. A test fails if one is missing.
var needs = map[string]need{
	healthv1.Health_Check_FullMethodName: {callers: anybody},
	healthv1.Health_List_FullMethodName:  {callers: anybody},
	healthv1.Health_Watch_FullMethodName: {callers: anybody},

	// It tells clients that are refused who they are.
	adminv1.AccessService_WhoAmI_FullMethodName: {callers: anybody},

	// The calls of a session are checked one by one: see Caller.Begin.
	kvv1.KVService_Session_FullMethodName:  {callers: knownUsers},
	kvv1.KVService_Get_FullMethodName:      {callers: withRight, right: topology.Read},
	kvv1.KVService_GetAll_FullMethodName:   {callers: withRight, right: topology.Read},
	kvv1.KVService_Scan_FullMethodName:     {callers: withRight, right: topology.Read},
	kvv1.KVService_Snapshot_FullMethodName: {callers: withRight, right: topology.Read},
	kvv1.KVService_Put_FullMethodName:      {callers: withRight, right: topology.Write},
	kvv1.KVService_Delete_FullMethodName:   {callers: withRight, right: topology.Write},
	kvv1.KVService_SetTTL_FullMethodName:   {callers: withRight, right: topology.Write},
	kvv1.KVService_Batch_FullMethodName:    {callers: withRight, right: topology.Write},
	kvv1.KVService_Redis_FullMethodName:    {callers: withRight, right: topology.Read},
	// Their results tell something of the value.
	kvv1.KVService_Increment_FullMethodName: {callers: withRight, right: topology.Read | topology.Write},
	kvv1.KVService_Append_FullMethodName:    {callers: withRight, right: topology.Read | topology.Write},
	kvv1.KVService_Commit_FullMethodName:    {callers: withRight, right: topology.Read},
	// It sets versions, with which a record could outlive all later writes.
	kvv1.KVService_Restore_FullMethodName: {callers: withRight, right: topology.Operate},
	// The coordinator shows users only the traces of their own requests: see MaySee.
	kvv1.KVService_Trace_FullMethodName:         {callers: knownUsers},
	kvv1.ReportService_Report_FullMethodName:    {callers: withRight, right: topology.Report},
	kvv1.FeedService_Watch_FullMethodName:       {callers: withRight, right: topology.Read},
	kvv1.FeedService_ListWatches_FullMethodName: {callers: withRight, right: topology.Operate},

	replicav1.ImageService_Capture_FullMethodName:     {callers: onlyProcesses},
	replicav1.ImageService_Release_FullMethodName:     {callers: onlyProcesses},
	replicav1.ImageService_Lookup_FullMethodName:      {callers: onlyProcesses},
	replicav1.ImageService_ListParents_FullMethodName: {callers: onlyProcesses},
	replicav1.ImageService_Publish_FullMethodName:     {callers: onlyProcesses},
	replicav1.ImageService_Keep_FullMethodName:        {callers: onlyProcesses},
	replicav1.ImageService_Discard_FullMethodName:     {callers: onlyProcesses},

	// A linked cluster is a user.
	replicav1.ClusterLinkService_GetReport_FullMethodName: {callers: withRight, right: topology.Read},
	replicav1.ClusterLinkService_Pull_FullMethodName:      {callers: withRight, right: topology.Read},
	replicav1.ClusterLinkService_Copy_FullMethodName:      {callers: withRight, right: topology.Read},
	replicav1.ClusterLinkService_Certify_FullMethodName:   {callers: onlyProcesses},
	adminv1.ControlService_ChangeLinks_FullMethodName:     {callers: withRight, right: topology.Operate, changes: true},
	adminv1.StatusService_ListLinks_FullMethodName:        {callers: withRight, right: topology.Operate},

	// So is the other cluster of a standby.
	adminv1.ControlService_GetStandby_FullMethodName:    {callers: withRight, right: topology.Read},
	adminv1.ControlService_ChangeStandby_FullMethodName: {callers: withRight, right: topology.Operate, changes: true},
	adminv1.CopierService_RunCopier_FullMethodName:      {callers: onlyProcesses},
	adminv1.CopierService_Quiesce_FullMethodName:        {callers: onlyProcesses},
	adminv1.CopierService_Throttle_FullMethodName:       {callers: onlyProcesses},

	adminv1.ControlService_AddOrchestrator_FullMethodName:      {callers: withRight, right: topology.Operate, changes: true},
	adminv1.ControlService_RemoveOrchestrator_FullMethodName:   {callers: withRight, right: topology.Operate, changes: true},
	adminv1.ControlService_RegisterOrchestrator_FullMethodName: {callers: onlyProcesses},

	// Users get only the namespaces that they have a right to.
	topologyv1.TopologyService_GetTopology_FullMethodName:   {callers: knownUsers},
	topologyv1.TopologyService_WatchTopology_FullMethodName: {callers: knownUsers},
	// The process at the other end checks who comes through.
	adminv1.TunnelService_Connect_FullMethodName: {callers: knownUsers},

	adminv1.ControlService_UpdateNamespace_FullMethodName:  {callers: withRight, right: topology.Manage, changes: true},
	adminv1.ControlService_ConvertNamespace_FullMethodName: {callers: withRight, right: topology.Manage, changes: true},
	adminv1.UsageService_SampleCrossings_FullMethodName:    {callers: withRight, right: topology.Read},
	adminv1.ControlService_DropNamespace_FullMethodName:    {callers: withRight, right: topology.Manage, changes: true},

	adminv1.ControlService_CreateNamespace_FullMethodName:  {callers: withRight, right: topology.Operate, changes: true},
	adminv1.ControlService_RenameNamespace_FullMethodName:  {callers: withRight, right: topology.Operate, changes: true},
	adminv1.ControlService_ListChanges_FullMethodName:      {callers: withRight, right: topology.Operate},
	adminv1.ControlService_GetClusterStatus_FullMethodName: {callers: withRight, right: topology.Operate},
	adminv1.ControlService_StartOperation_FullMethodName:   {callers: withRight, right: topology.Operate, changes: true},
	adminv1.ControlService_SteerOperation_FullMethodName:   {callers: withRight, right: topology.Operate, changes: true},
	adminv1.ControlService_ListOperations_FullMethodName:   {callers: withRight, right: topology.Operate},
	adminv1.ControlService_ReportOperation_FullMethodName:  {callers: withRight, right: topology.Operate},
	adminv1.ControlService_UpdateSettings_FullMethodName:   {callers: withRight, right: topology.Operate, changes: true},
	adminv1.ControlService_ListSettings_FullMethodName:     {callers: withRight, right: topology.Operate},
	adminv1.ControlService_GetCapacity_FullMethodName:      {callers: withRight, right: topology.Operate},
	adminv1.ControlService_ListProvisions_FullMethodName:   {callers: withRight, right: topology.Operate},
	adminv1.ControlService_AcceptLoss_FullMethodName:       {callers: withRight, right: topology.Operate, changes: true},
	adminv1.ControlService_HoldBack_FullMethodName:         {callers: withRight, right: topology.Operate, changes: true},
	adminv1.ControlService_GetAccess_FullMethodName:        {callers: withRight, right: topology.Operate},
	adminv1.ControlService_ChangeAccess_FullMethodName:     {callers: withRight, right: topology.Operate, changes: true},
	// It changes nothing, but audit logs should say who read the hashes.
	adminv1.ControlService_GetLogins_FullMethodName: {callers: withRight, right: topology.Operate, changes: true},

	adminv1.StatusService_GetNodeStatus_FullMethodName:         {callers: withRight, right: topology.Operate},
	adminv1.StatusService_GetOrchestratorStatus_FullMethodName: {callers: withRight, right: topology.Operate},
	adminv1.StatusService_GetNodeUse_FullMethodName:            {callers: withRight, right: topology.Operate},
	adminv1.StatusService_GetHotKeys_FullMethodName:            {callers: withRight, right: topology.Operate},

	// They leave out what the caller has no right to.
	adminv1.UsageService_GetNamespaceUse_FullMethodName: {callers: knownUsers},
	adminv1.UsageService_GetSlowRequests_FullMethodName: {callers: knownUsers},

	adminv1.RepairService_GetRepairStatus_FullMethodName:   {callers: withRight, right: topology.Operate},
	adminv1.RepairService_StartRepair_FullMethodName:       {callers: withRight, right: topology.Operate, changes: true},
	adminv1.RepairService_PauseRepair_FullMethodName:       {callers: withRight, right: topology.Operate, changes: true},
	adminv1.RepairService_ExplainCollection_FullMethodName: {callers: withRight, right: topology.Operate},
	adminv1.RepairService_SettleNamespace_FullMethodName:   {callers: withRight, right: topology.Manage},
	adminv1.RepairService_ListHints_FullMethodName:         {callers: withRight, right: topology.Operate},

	adminv1.RecoveryService_GetRecoveryState_FullMethodName: {callers: withRight, right: topology.Operate},
	adminv1.RecoveryService_Seal_FullMethodName:             {callers: withRight, right: topology.Operate, changes: true},

	adminv1.EncryptionService_GetEncryption_FullMethodName: {callers: withRight, right: topology.Operate},
	adminv1.EncryptionService_RotateKey_FullMethodName:     {callers: withRight, right: topology.Operate, changes: true},
	adminv1.EncryptionService_RewriteFiles_FullMethodName:  {callers: withRight, right: topology.Operate, changes: true},

	adminv1.ProcessService_GetProcess_FullMethodName: {callers: withRight, right: topology.Operate},
	adminv1.ProcessService_Restart_FullMethodName:    {callers: withRight, right: topology.Operate, changes: true},

	replicav1.ReplicaService_Link_FullMethodName:       {callers: onlyProcesses},
	adminv1.QuotaService_ExchangeSizes_FullMethodName:  {callers: onlyProcesses},
	adminv1.PositionService_Compare_FullMethodName:     {callers: onlyProcesses},
	adminv1.BackupService_Run_FullMethodName:           {callers: onlyProcesses},
	adminv1.BackupService_Archive_FullMethodName:       {callers: onlyProcesses},
	adminv1.BackupService_ReadBack_FullMethodName:      {callers: onlyProcesses},
	adminv1.ControlService_RegisterNode_FullMethodName: {callers: onlyProcesses},
	adminv1.ControlService_GrantLease_FullMethodName:   {callers: onlyProcesses},
	adminv1.ControlService_EvictCopies_FullMethodName:  {callers: onlyProcesses},
	adminv1.ControlService_RaiseLevel_FullMethodName:   {callers: onlyProcesses},

	// The node that a client of Redis is connected to has checked its rights.
	adminv1.ChannelService_Deliver_FullMethodName:           {callers: onlyProcesses},
	adminv1.ChannelService_ListSubscriptions_FullMethodName: {callers: onlyProcesses},
	adminv1.RosterService_DescribePort_FullMethodName:       {callers: onlyProcesses},
	adminv1.ScriptService_KeepScript_FullMethodName:         {callers: onlyProcesses},
	adminv1.ScriptService_FindScripts_FullMethodName:        {callers: onlyProcesses},
	adminv1.ScriptService_FlushScripts_FullMethodName:       {callers: onlyProcesses},
}

// request is a request for records.
type request interface {
	GetNamespace() string
	GetEpoch() uint64
}

// operation returns the method that a call of a session stands for, its request, and the right that it needs. The request is
// nil if it needs none. An operation that is missing here needs a right that nobody has.
func operation(call *kvv1.SessionCall) (method string, _ request, _ topology.Rights) {
	switch r := call.GetRequest().(type) {
	case *kvv1.SessionCall_Get:
		return "Get", r.Get, topology.Read
	case *kvv1.SessionCall_Put:
		return "Put", r.Put, topology.Write | furtherRights(r.Put)
	case *kvv1.SessionCall_Delete:
		return "Delete", r.Delete, topology.Write | furtherRights(r.Delete)
	case *kvv1.SessionCall_SetTtl:
		return "SetTTL", r.SetTtl, topology.Write | furtherRights(r.SetTtl)
	case *kvv1.SessionCall_Increment:
		return "Increment", r.Increment, topology.Read | topology.Write
	case *kvv1.SessionCall_Append:
		return "Append", r.Append, topology.Read | topology.Write
	case *kvv1.SessionCall_Commit:
		return "Commit", r.Commit, topology.Read | furtherRights(r.Commit)
	case *kvv1.SessionCall_GetAll:
		return "GetAll", r.GetAll, topology.Read
	case *kvv1.SessionCall_Redis:
		return "Redis", r.Redis, topology.Read | furtherRights(r.Redis)
	case *kvv1.SessionCall_Restore:
		return "Restore", r.Restore, topology.Operate
	case *kvv1.SessionCall_Batch:
		return "Batch", r.Batch, topology.Write | furtherRights(r.Batch)
	case *kvv1.SessionCall_Scan:
		return "Scan", r.Scan, topology.Read
	case *kvv1.SessionCall_Snapshot:
		return "Snapshot", r.Snapshot, topology.Read
	case *kvv1.SessionCall_Ping, nil:
		return "", nil, 0 // nil is an operation of a newer version, which the node refuses
	case *kvv1.SessionCall_Trace:
		return "", nil, 0 // see MaySee
	}
	return "", &kvv1.GetRequest{}, 0
}

// furtherRights returns what a request needs besides the right of its method. If the condition of a write is not met, the error contains the
// present record.
func furtherRights(request any) topology.Rights {
	switch r := request.(type) {
	case interface{ GetCondition() *kvv1.Condition }:
		if r.GetCondition() != nil {
			return topology.Read
		}
	case *kvv1.RedisRequest:
		if r.GetWrites() {
			return topology.Write
		}
	case *kvv1.CommitRequest:
		// The Redis port describes a write without keys, such as FUNCTION LOAD, as a transaction without operations.
		writes := slices.ContainsFunc(r.GetOperations(), func(op *kvv1.BatchOperation) bool { return !op.GetCheck() })
		if writes || len(r.GetOperations()) == 0 {
			return topology.Write
		}
	case *kvv1.BatchRequest:
		if slices.ContainsFunc(r.GetOperations(), func(op *kvv1.BatchOperation) bool { return op.GetCondition() != nil }) {
			return topology.Read
		}
	}
	return 0
}

// namespaceIn returns the name of the namespace that a request is about, or "".
func (n need) namespaceIn(request any) string {
	if n.right&topology.OfNamespace == 0 {
		return ""
	}
	name := ""
	switch r := request.(type) {
	case interface{ GetNamespace() string }:
		name = r.GetNamespace()
	case interface{ GetName() string }: // of requests that change a namespace
		name = r.GetName()
	}
	return orDefault(name)
}
