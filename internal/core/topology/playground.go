package topology

// PlaygroundNamespace is the namespace that kvctl dev adds to a new cluster. It is conditional and has a feed, so it allows all that
// the namespace default refuses.
const PlaygroundNamespace = "playground"

// PlaygroundDatabase is the number under which clients of Redis select the playground, unless a namespace has it as its name. It is
// the last one that Redis has by default: every library accepts it, and people who name namespaces by numbers begin with 1.
const PlaygroundDatabase = "15"

// Playground returns the conditional namespace of that name, or nil.
func (t *Topology) Playground() *Namespace {
	if ns := t.Namespace(PlaygroundNamespace); ns != nil && ns.Conditional {
		return ns
	}
	return nil
}

// suggested returns the playground if a refusal in a namespace may name it, or nil.
//
// A user must not learn of a namespace without a right to it, and the code that refuses a request does not know who has sent it. So
// only a topology without users names the playground: either the cluster has none, or the topology is what one user sees of it (see
// SeenBy). The code that knows the user words the refusal again, with Reworded.
func (t *Topology) suggested(refused string) *Namespace {
	if refused != DefaultNamespace || len(t.Access.Users()) > 0 {
		return nil
	}
	return t.Playground()
}

// Reworded returns the message of a refusal for a caller who sees this topology. Only refusals that can name the playground change.
func (t *Topology) Reworded(reason, namespace, message string) string {
	if t.suggested(namespace) == nil {
		return message
	}
	switch reason {
	case reasonNotConditional:
		return t.ErrNotConditional(namespace).Message
	case reasonFeedOff:
		return t.ErrFeedOff(namespace).Message
	}
	return message
}

// The reasons of refusals that can name the playground.
const (
	reasonNotConditional = "NOT_CONDITIONAL"
	reasonFeedOff        = "FEED_OFF"
)
