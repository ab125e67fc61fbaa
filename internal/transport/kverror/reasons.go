package kverror

// Reasons identify failures for programs, and never change. These are the common ones. Refused changes have
// reasons from package topology, and rare reasons stand where the error is made.
const (
	// ReasonNotSent: the request was not sent. It may be sent elsewhere.
	ReasonNotSent = "NOT_SENT"
	// ReasonLinkBroken: the request was sent, and the connection broke before the reply.
	ReasonLinkBroken = "LINK_BROKEN"
	// ReasonStopping: the node is stopping and did not begin the request.
	ReasonStopping = "STOPPING"
	// ReasonNotReady: the node does not serve yet, or must not serve.
	ReasonNotReady = "NOT_READY"
	// ReasonTooLate: the request arrived after the time by which it had to begin.
	ReasonTooLate = "TOO_LATE"
	// ReasonTooShort: the deadline would pass before the node could answer.
	ReasonTooShort = "DEADLINE_TOO_SHORT"
	// ReasonOverloaded: a limit is reached. Nothing was done.
	ReasonOverloaded = "OVERLOADED"
	// ReasonRepliesNotRead: the client does not read its replies, so the server closes the connection.
	ReasonRepliesNotRead = "REPLIES_NOT_READ"
	// ReasonNotEnoughReplicas: fewer replicas are alive than the request needs. Nothing was written.
	ReasonNotEnoughReplicas = "NOT_ENOUGH_REPLICAS"
	// ReasonOutcomeUnknown: the change may or may not have taken effect.
	ReasonOutcomeUnknown = "OUTCOME_UNKNOWN"
	// ReasonReadFailed: too few replicas answered a read in time.
	ReasonReadFailed = "READ_FAILED"
	// ReasonRepairFailed: a read found stale replicas and could not repair enough of them.
	ReasonRepairFailed = "REPAIR_FAILED"
	// ReasonStaleEpoch: the sender's topology is older than the last change that matters for the request.
	ReasonStaleEpoch = "STALE_EPOCH"
	// ReasonEpochAhead: the sender has a newer topology, which the receiver could not get.
	ReasonEpochAhead = "EPOCH_AHEAD"
	// ReasonNotOwner: the node is not a write target of the vnode.
	ReasonNotOwner = "NOT_OWNER"
	// ReasonNotInSync: a copy for reports may lack acknowledged writes.
	ReasonNotInSync = "NOT_IN_SYNC"
	// ReasonReportTooLarge: the groups of a report need more memory than a report may use.
	ReasonReportTooLarge = "REPORT_TOO_LARGE"
	// ReasonBelowPromise: the version of a write is not above Error.Promise, up to which the replica has
	// promised to accept no writes. The write succeeds with a new version.
	ReasonBelowPromise = "BELOW_PROMISE"
	// ReasonClockSkew: a timestamp or a clock differs too much from the others.
	ReasonClockSkew = "CLOCK_SKEW"
	// ReasonWrongPeer: the address belongs to another node or cluster.
	ReasonWrongPeer = "WRONG_PEER"
	// ReasonWrongPort: the port serves another protocol than the client speaks.
	ReasonWrongPort = "WRONG_PORT"
	// ReasonNoWay: the node has no connection to the process that a client wants to reach through it.
	ReasonNoWay = "NO_WAY"
	// ReasonDiskFull: the disk has no room for writes.
	ReasonDiskFull = "DISK_FULL"
	// ReasonPartitionFull: the partition has reached its greatest size.
	ReasonPartitionFull = "PARTITION_FULL"
	// ReasonNamespaceFull: the namespace has reached its size limit.
	ReasonNamespaceFull = "NAMESPACE_FULL"
	// ReasonRateLimited: the namespace has reached its rate limit at the node.
	ReasonRateLimited = "RATE_LIMITED"
	// ReasonCorrupt: stored bytes are damaged.
	ReasonCorrupt = "CORRUPT"
	// ReasonDeadline: the deadline passed.
	ReasonDeadline = "DEADLINE"
	// ReasonNoLeader: the orchestrators have no leader, or none can be reached.
	ReasonNoLeader = "NO_LEADER"
	// ReasonNoAnswer: a process that an administrative request needs did not answer in time. Nothing was changed.
	ReasonNoAnswer = "NO_ANSWER"
	// ReasonOtherRun: the process has been restarted since the caller asked for its run.
	ReasonOtherRun = "OTHER_RUN"
	// ReasonCannotRestart: the process could not start again, so it continues to run.
	ReasonCannotRestart = "CANNOT_RESTART"
	// ReasonKeyNotFound: the key does not exist, was deleted or has expired.
	ReasonKeyNotFound = "KEY_NOT_FOUND"
	// ReasonEncryption: a process has no key for its data directory, or cannot get or change it. Nothing was done there.
	ReasonEncryption = "ENCRYPTION"
	// ReasonOlderSoftware: a node of an older version does not support the request. Nothing was done.
	ReasonOlderSoftware = "OLDER_SOFTWARE"
	// ReasonUnknownOperation: the node does not know the operation. Released versions answer with this
	// reason.
	ReasonUnknownOperation = "UNKNOWN_OPERATION"
	// ReasonConditionFailed: the condition of a write is not met. Nothing was written, or will be. Error.Present is
	// the present record.
	ReasonConditionFailed = "CONDITION_FAILED"
	// ReasonNotConditional: the request needs a conditional namespace.
	ReasonNotConditional = "NOT_CONDITIONAL"
	// ReasonNotANumber: the value is no whole number of 64 bits in decimal digits.
	ReasonNotANumber = "NOT_A_NUMBER"
	// ReasonNumberOverflow: the result would need more than 64 bits.
	ReasonNumberOverflow = "NUMBER_OVERFLOW"
	// ReasonWrongType: the key has a collection of Redis, and the request is for plain values.
	ReasonWrongType = "WRONG_TYPE"
	// ReasonValueTooLong: the value would be longer than the cluster allows.
	ReasonValueTooLong = "VALUE_TOO_LONG"
	// ReasonContended: other writes of the key were ahead again and again. Nothing was written.
	ReasonContended = "CONTENDED"
	// ReasonRequestForgotten: the cluster no longer knows whether a request with this identifier has written the
	// key. This attempt has not. Error.Details has a later timestamp for Attempt.since as "now".
	ReasonRequestForgotten = "REQUEST_FORGOTTEN"
	// ReasonRequestReused: another request has the same identifier. Nothing was written.
	ReasonRequestReused = "REQUEST_ID_REUSED"
	// ReasonNoSnapshot: no snapshot could be taken. Another attempt may succeed.
	ReasonNoSnapshot = "NO_SNAPSHOT"
	// ReasonSnapshotGone: the snapshot that a read names is no longer kept.
	ReasonSnapshotGone = "SNAPSHOT_GONE"
	// ReasonFeedOff: the namespace keeps no log of changes.
	ReasonFeedOff = "FEED_OFF"
	// ReasonTokenTooOld: the log no longer has all changes since the time at which a watch is to begin.
	ReasonTokenTooOld = "TOKEN_TOO_OLD"
	// ReasonTokenForeign: the token of a watch belongs to another cluster or to other keys.
	ReasonTokenForeign = "TOKEN_FOREIGN"
	// ReasonLinked: a link with another cluster rules the write out.
	ReasonLinked = "LINKED"
	// ReasonReadOnly: the namespace is read-only.
	ReasonReadOnly = "READ_ONLY"
	// ReasonNamespaceChanged: the namespace is no longer the one that the request was made for.
	ReasonNamespaceChanged = "NAMESPACE_CHANGED"
	// ReasonBadRequest: a field has an invalid value. The details name the field.
	ReasonBadRequest = "BAD_REQUEST"
	// ReasonNotAllowed: the user has no right to what the request asks for.
	ReasonNotAllowed = "NOT_ALLOWED"
	// ReasonNotKnown: the client has shown neither a certificate nor a token or password, or the cluster does not know the
	// user in the certificate.
	ReasonNotKnown = "NOT_KNOWN"
	// ReasonBadCredentials: the token or password is wrong, has expired or was removed, or the certificate was revoked.
	ReasonBadCredentials = "BAD_CREDENTIALS"
	// ReasonInternal: a defect in Kvasir.
	ReasonInternal = "INTERNAL"
)

// effect says what a request that failed has done.
type effect uint8

const (
	maybeDone   effect = iota // it may have had an effect
	nothingDone               // it had none, and may be sent again
	decided                   // it had none, and the same request never will
)

// effects has every reason above. Others, which stand where the error is made, are perhaps.
var effects = map[string]effect{
	ReasonNotSent:           nothingDone,
	ReasonLinkBroken:        maybeDone,
	ReasonStopping:          nothingDone,
	ReasonNotReady:          nothingDone,
	ReasonTooLate:           nothingDone,
	ReasonTooShort:          nothingDone,
	ReasonOverloaded:        nothingDone,
	ReasonRepliesNotRead:    maybeDone,
	ReasonNotEnoughReplicas: nothingDone,
	ReasonOutcomeUnknown:    maybeDone,
	ReasonReadFailed:        maybeDone,
	ReasonRepairFailed:      maybeDone,
	ReasonStaleEpoch:        nothingDone,
	ReasonEpochAhead:        nothingDone,
	ReasonNotOwner:          nothingDone,
	ReasonNotInSync:         maybeDone,
	ReasonReportTooLarge:    maybeDone,
	ReasonBelowPromise:      nothingDone,
	ReasonClockSkew:         nothingDone,
	ReasonWrongPeer:         nothingDone,
	ReasonWrongPort:         nothingDone,
	ReasonNoWay:             maybeDone,
	ReasonPartitionFull:     nothingDone,
	ReasonNamespaceFull:     nothingDone,
	ReasonRateLimited:       nothingDone,
	ReasonDiskFull:          nothingDone,
	ReasonCorrupt:           maybeDone,
	ReasonDeadline:          maybeDone,
	ReasonNoLeader:          nothingDone,
	ReasonNoAnswer:          nothingDone,
	ReasonOtherRun:          maybeDone,
	ReasonCannotRestart:     maybeDone,
	ReasonKeyNotFound:       maybeDone,
	ReasonOlderSoftware:     nothingDone,
	ReasonEncryption:        nothingDone,
	ReasonUnknownOperation:  maybeDone,
	ReasonConditionFailed:   decided,
	ReasonNotConditional:    decided,
	ReasonNotANumber:        decided,
	ReasonNumberOverflow:    decided,
	ReasonWrongType:         decided,
	ReasonValueTooLong:      decided,
	ReasonContended:         nothingDone,
	ReasonRequestForgotten:  maybeDone,
	ReasonRequestReused:     decided,
	ReasonFeedOff:           nothingDone,
	ReasonNoSnapshot:        nothingDone,
	ReasonSnapshotGone:      nothingDone,
	ReasonTokenTooOld:       nothingDone,
	ReasonTokenForeign:      nothingDone,
	ReasonLinked:            decided,
	ReasonReadOnly:          decided,
	ReasonNamespaceChanged:  nothingDone,
	ReasonBadRequest:        maybeDone,
	ReasonNotAllowed:        nothingDone,
	ReasonNotKnown:          nothingDone,
	ReasonBadCredentials:    nothingDone,
	ReasonInternal:          maybeDone,
}

// Details of errors.
const (
	// DetailBusy: the request has waited while its partition was locked for a large program.
	DetailBusy = "busy"
	// DetailUnreachable has the addresses of the orchestrators that could not be reached, separated by commas.
	DetailUnreachable = "unreachable"
)

// IsBusy reports whether an error has DetailBusy.
func IsBusy(err error) bool { return err != nil && AsError(err).Details[DetailBusy] != "" }
