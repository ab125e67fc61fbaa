package connect

import (
	"fmt"
	"strings"
	"sync"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Changes records the changes that a command has requested, and that were not refused. Some commands make several changes, or
// ask for the result afterwards. If a later request fails, its error alone would read as if nothing had been changed.
// A nil *Changes records nothing.
type Changes struct {
	mu struct {
		sync.Mutex
		accepted, unknown []string
	}
}

// maxListed is how many changes an error lists. The restore of a cluster makes several for each namespace.
const maxListed = 10

// note records a change, which has ended with err. context names its cluster, or is empty.
func (c *Changes) note(context string, request any, err error) {
	if c == nil {
		return
	}
	change := describeChange(request)
	if context != "" {
		change += " (context " + context + ")"
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case err == nil:
		c.mu.accepted = append(c.mu.accepted, change)
	case isUnknown(err):
		c.mu.unknown = append(c.mu.unknown, change)
	}
}

func isUnknown(err error) bool { return kverror.AsError(err).Reason == kverror.ReasonOutcomeUnknown }

// AddTo returns the error of a command with the changes that the command has made before. The result for nil is nil.
func (c *Changes) AddTo(err error) error {
	if err == nil {
		return nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.mu.unknown) > 0 && !isUnknown(err) {
		err = fmt.Errorf("%w\nThese changes of the command may or may not have been made:%s", err, listChanges(c.mu.unknown))
	}
	if len(c.mu.accepted) > 0 {
		err = fmt.Errorf("%w\nThe cluster had already accepted these changes of the command:%s", err, listChanges(c.mu.accepted))
	}
	return err
}

// listChanges returns an indented line for each change.
func listChanges(changes []string) string {
	shown := changes[:min(len(changes), maxListed)]
	text := "\n  " + strings.Join(shown, "\n  ")
	if more := len(changes) - len(shown); more > 0 {
		text += fmt.Sprintf("\n  and %d more: see kvctl events", more)
	}
	return text
}

// describeChange says in a few words what a request changes.
func describeChange(request any) string {
	switch r := request.(type) {
	case *adminv1.CreateNamespaceRequest:
		return "create namespace " + r.GetName()
	case *adminv1.UpdateNamespaceRequest:
		return "change namespace " + r.GetName()
	case *adminv1.DropNamespaceRequest:
		return "drop namespace " + r.GetName()
	case *adminv1.ConvertNamespaceRequest:
		return "start the conversion of namespace " + r.GetName()
	case *adminv1.RenameNamespaceRequest:
		if r.GetSwap() {
			return "swap the namespaces " + r.GetName() + " and " + r.GetTo()
		}
		return "rename namespace " + r.GetName() + " to " + r.GetTo()
	case *adminv1.ChangeStandbyRequest:
		return "change the standby of namespace " + r.GetName()
	case *adminv1.ChangeLinksRequest:
		return "change the links"
	case *adminv1.StartOperationRequest:
		return "start an operation: " + r.GetOperation().GetTitle()
	case *adminv1.SteerOperationRequest:
		return fmt.Sprint("change the state of operation ", r.GetId())
	case *adminv1.UpdateSettingsRequest:
		return "change the cluster's settings"
	case *adminv1.ChangeAccessRequest:
		return "change users, roles or revoked certificates"
	case *adminv1.HoldBackRequest:
		return fmt.Sprintf("change whether node #%d is drained", r.GetIncarnation())
	case *adminv1.AddOrchestratorRequest:
		return "add the orchestrator at " + r.GetAddress()
	case *adminv1.RemoveOrchestratorRequest:
		return "remove orchestrator " + r.GetName()
	case *adminv1.AcceptLossRequest:
		return "accept the loss of data"
	}
	return "a change that kvctl events shows"
}
