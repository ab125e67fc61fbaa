package client

import (
	"context"
	"errors"
	"log/slog"

	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// WithLogger makes the client log each retry, with the method, the namespace, the reason and the node's address, but no key or value.
// The level is Warn after a failure of a node or of the network, and Debug after a conflict with another writer.
// Package kvasirotel has the option for spans and metrics.
func WithLogger(logger *slog.Logger) Option { return func(c *config) { c.Logger = logger } }

// observation is a call that an observer knows of. Its zero value stands for a call that nobody observes.
type observation struct{ end func(clientopt.Outcome) }

// observe tells the observer that a call begins. The caller must end the observation.
func (c *Client) observe(ctx context.Context, call clientopt.Operation) (context.Context, observation) {
	if c.cfg.Observer == nil {
		return ctx, observation{}
	}
	ctx, end := c.cfg.Observer.Begin(ctx, call)
	return ctx, observation{end}
}

func (o observation) ended(address string, err error) {
	if o.end != nil {
		o.end(outcomeOf(address, err))
	}
}

// nest returns ctx for the calls that are a part of the call with the context parent.
func (c *Client) nest(ctx, parent context.Context) context.Context {
	if c.cfg.Observer == nil {
		return ctx
	}
	return c.cfg.Observer.Nest(ctx, parent)
}

// noteRetry tells the observer and the logger that a call tries again, after a failure at an address.
func (c *Client) noteRetry(ctx context.Context, call clientopt.Operation, address string, failure error) {
	if c.cfg.Observer == nil && c.cfg.Logger == nil {
		return
	}
	after := outcomeOf(address, failure)
	if c.cfg.Observer != nil {
		c.cfg.Observer.Retry(ctx, call, after)
	}
	if c.cfg.Logger == nil {
		return
	}
	level := slog.LevelDebug
	if after.IsFault {
		level = slog.LevelWarn
	}
	attributes := []slog.Attr{slog.String("method", call.Method), slog.String("namespace", call.Namespace), slog.String("reason", after.Reason)}
	if address != "" {
		attributes = append(attributes, slog.String("address", address))
	}
	c.cfg.Logger.LogAttrs(ctx, level, "retrying a call to Kvasir", attributes...)
}

func outcomeOf(address string, err error) clientopt.Outcome {
	out := clientopt.Outcome{Address: address}
	if err == nil {
		return out
	}
	out.Reason = reasonFor(err)
	switch out.Reason {
	case kverror.ReasonConditionFailed, kverror.ReasonKeyNotFound, kverror.ReasonContended, kverror.ReasonRequestForgotten:
		out.IsFault = errors.Is(err, ErrOutcomeUnknown)
	default:
		out.IsFault = true
	}
	return out
}

// reasonFor returns an identifier of an error. There are few of them, so metrics can have one as an attribute.
func reasonFor(err error) string {
	public, isPublic := errors.AsType[*Error](err)
	attempt, isOfAttempt := errors.AsType[*kverror.Error](err)
	switch {
	case errors.Is(err, context.Canceled):
		return "CANCELED"
	case errors.Is(err, context.DeadlineExceeded):
		return kverror.ReasonDeadline
	case errors.Is(err, ErrNotFound):
		return kverror.ReasonKeyNotFound
	case isPublic && public.Reason != "":
		return public.Reason
	case isOfAttempt && attempt.Reason != "":
		return attempt.Reason
	}
	return "_OTHER" // OpenTelemetry's name for an error without an identifier
}
