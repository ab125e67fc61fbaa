package provision

import (
	"context"
	"time"
)

// Operator is a provisioner on a platform that runs the orchestrators and a fixed set of nodes by itself. It cannot end those, but it
// upgrades them and replaces their lost disks.
type Operator interface {
	// Plan reads the platform, then calls observe, and changes nothing. In this order, no step concerns an object that is newer than
	// what the caller knows of it.
	Plan(ctx context.Context, observe func() Cluster) (Plan, error)
}

// Cluster is what the leader knows.
type Cluster struct {
	ID string
	// Members has nodes and orchestrators by their names.
	Members map[string]Member
	// ReplaceAfter is that setting, or 0 while nothing may be replaced.
	ReplaceAfter time.Duration
	// NotReady returns why no process may be restarted now, or "". It asks all nodes.
	NotReady func() string
}

// Member is a node or an orchestrator. The zero Member has never registered.
type Member struct {
	Zone string
	// Up is set unless it is known not to serve. Dead is set once that has lasted for replace_after.
	Up, Dead bool
	// Needed says why the cluster cannot do without its disk, or is empty.
	Needed string
	// Ended is when the orchestrators agreed to end it, after other nodes had all its records. Otherwise it is zero.
	Ended time.Time
}

// Plan is what an Operator would do next.
type Plan struct {
	// Steps do not depend on each other.
	Steps []Step
	// Notes tell people what is wrong, or waited for.
	Notes []string
	// Settings are values of cluster settings that the platform prescribes.
	Settings map[string]string
}

// Step is one change. It takes effect at most once, however often and late it is done.
type Step struct {
	// Name is that of a member. What describes the step for the history.
	Name, What string
	Do         func(context.Context) error
}
