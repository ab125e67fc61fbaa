package topology

import "fmt"

// RefusalKind classifies refusals.
type RefusalKind uint8

// The kinds of refusals.
const (
	// Invalid: the request can never be right.
	Invalid RefusalKind = iota + 1
	// NotFound: something that the request names does not exist.
	NotFound
	// Exists: what the request would create exists already.
	Exists
	// Precondition: the state of the cluster does not allow the change.
	Precondition
	// Conflict: the state has changed since the request was made.
	Conflict
)

// ReasonEpochChanged: the request was made for an older epoch. It may be made again for the present one.
const ReasonEpochChanged = "EPOCH_CHANGED"

// Refusal is the error of a refused change.
type Refusal struct {
	Kind RefusalKind
	// Reason is a stable upper-case identifier.
	Reason  string
	Message string
	// Details holds facts for programs: the limit, the name, the counts.
	Details map[string]string
}

// Error implements error.
func (r *Refusal) Error() string { return r.Message }

// Refuse builds a Refusal; details are pairs of name and value.
func Refuse(kind RefusalKind, reason, message string, details ...any) *Refusal {
	r := &Refusal{Kind: kind, Reason: reason, Message: message, Details: map[string]string{}}
	for i := 0; i+1 < len(details); i += 2 {
		r.Details[fmt.Sprint(details[i])] = fmt.Sprint(details[i+1])
	}
	return r
}
