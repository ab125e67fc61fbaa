package clientopt

import "context"

// Observer learns of the calls of a client. It gets the reasons of errors but never their messages, because these quote keys.
// Its methods are called concurrently.
type Observer interface {
	// Begin returns the context for a call, and a function for its end.
	Begin(ctx context.Context, call Operation) (context.Context, func(Outcome))
	// Retry is called before a call tries again.
	Retry(ctx context.Context, call Operation, after Outcome)
	// Nest returns ctx for calls that are a part of another one. Begin has returned parent for that one.
	Nest(ctx, parent context.Context) context.Context
}

// Operation describes a call.
type Operation struct {
	// Method is the name of a method of the client, such as "Put".
	Method    string
	Namespace string
	// Key is the first key of the call, or nil.
	Key []byte
}

// Outcome describes the end of a call or of an attempt.
type Outcome struct {
	// Reason is empty after a success, and otherwise an identifier such as "NOT_ENOUGH_REPLICAS".
	Reason string
	// IsFault is false for a success, and for the answers of a healthy cluster, such as that a condition is not met.
	IsFault bool
	// Address is that of the node that has answered or failed, if it is known.
	Address string
}
