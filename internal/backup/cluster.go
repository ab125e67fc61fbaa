package backup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"iter"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/client/clientopt"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// DefaultRate is how many bytes a second a backup reads at most. Nodes take in as much when vnodes move.
const DefaultRate = 64 << 20

// Cluster reads the records of a cluster for a backup.
type Cluster struct {
	Client   *client.Client
	Topology *topology.Topology
	// Latest returns the newest topology, which tells whether a namespace was dropped or renamed meanwhile, or clocks were set back.
	Latest func(context.Context) (*topology.Topology, error)
	// Rate is how many bytes a second are read at most.
	Rate int
	// Say tells people what they should know. Several goroutines may call it.
	Say func(string)
	// Reachable has a namespace that cannot be read in full read in the regions that answer.
	Reachable bool

	origins map[string]*origin
	limiter *rate.Limiter
}

// unfinished matches the names that UnfinishedName returns.
var unfinished = regexp.MustCompile(`^restoring-.+-[0-9a-f]{10}$`)

// UnfinishedName returns the name that a namespace has until its restore is complete. what tells one restore from another.
func UnfinishedName(name, what string) string {
	sum := sha256.Sum256([]byte(what))
	return fmt.Sprintf("restoring-%.40s-%x", name, sum[:5]) // names have up to 63 bytes
}

// Unfinished reports whether a namespace has the name of one whose restore is not complete.
func Unfinished(name string) bool { return unfinished.MatchString(name) }

// Namespaces returns all namespaces with their settings, except for some, and for those whose restore is not complete: a backup
// has their records already.
func (c *Cluster) Namespaces(except ...string) ([]Namespace, error) {
	return c.namespaces(func(name string) bool {
		return !Unfinished(name) && c.Topology.Namespace(name).Replaces == 0 && !slices.Contains(except, name)
	})
}

// ToArchive returns the names of the namespaces whose changes a continuous schedule archives.
func ToArchive(t *topology.Topology) (names []string) {
	except := strings.Split(t.Settings.Backup.Except, ",")
	for i := range t.Namespaces {
		if ns := &t.Namespaces[i]; HasMoments(ns) && !Unfinished(ns.Name) && !slices.Contains(except, ns.Name) {
			names = append(names, ns.Name)
		}
	}
	return names
}

// Chosen returns the namespaces with some names.
func (c *Cluster) Chosen(names []string) ([]Namespace, error) {
	return c.namespaces(func(name string) bool { return slices.Contains(names, name) })
}

func (c *Cluster) namespaces(wanted func(name string) bool) ([]Namespace, error) {
	var out []Namespace
	c.origins = map[string]*origin{}
	for i := range c.Topology.Namespaces {
		ns := &c.Topology.Namespaces[i]
		if !wanted(ns.Name) {
			continue
		}
		c.origins[ns.Name] = &origin{cluster: c, namespace: ns}
		described, err := c.origins[ns.Name].describe()
		if err != nil {
			return nil, err
		}
		out = append(out, described)
	}
	return out, nil
}

func (o *origin) describe() (ns Namespace, err error) {
	ns = Namespace{Name: o.namespace.Name, Raw: true, origin: o}
	if HasMoments(o.namespace) {
		ns.Feed = clusterFeed{o.cluster, o.namespace}
	}
	ns.Settings, err = protojson.Marshal(o.cluster.Topology.Portable(o.namespace))
	ns.readKind()
	return ns, err
}

// State returns what else a new cluster needs. access is who may do what, or nil if that is not known.
func (c *Cluster) State(access *topologyv1.Access) (*State, error) {
	out := &State{Settings: c.Topology.Settings.Values()}
	for _, l := range c.Topology.Links {
		out.Links = append(out.Links, Link{l.Namespace, l.Name})
	}
	for _, edit := range accessEdits(c.Topology, access) {
		b, err := protojson.Marshal(edit)
		if err != nil {
			return nil, err
		}
		out.Access = append(out.Access, b)
	}
	return out, nil
}

// AddLogins adds the hashes of tokens and passwords. Only encrypted backups get them.
func (s *State) AddLogins(users []*topologyv1.User) error {
	for _, u := range users {
		b, err := protojson.Marshal(u)
		if err != nil {
			return err
		}
		s.Logins = append(s.Logins, b)
	}
	return nil
}

// accessEdits returns the changes that create roles and users with their rights, and revoke certificates.
func accessEdits(t *topology.Topology, a *topologyv1.Access) (out []*adminv1.AccessEdit) {
	add := func(role, user, home string, grants []*topologyv1.Grant, roles []string) {
		edit := func(e *adminv1.AccessEdit) {
			if e.Of = (&adminv1.AccessEdit_Role{Role: role}); user != "" {
				e.Of = &adminv1.AccessEdit_User{User: user}
			}
			out = append(out, e)
		}
		edit(&adminv1.AccessEdit{Edit: &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{Home: home}}})
		for _, g := range grants {
			name := topology.AllNamespaces
			if g.GetNamespace() != 0 {
				ns := t.NamespaceByID(g.GetNamespace())
				if ns == nil {
					continue
				}
				name = ns.Name
			}
			edit(&adminv1.AccessEdit{Edit: &adminv1.AccessEdit_Grant{Grant: &adminv1.NamedGrant{Namespace: name, Rights: g.GetRights()}}})
		}
		for _, r := range roles {
			edit(&adminv1.AccessEdit{Edit: &adminv1.AccessEdit_GiveRole{GiveRole: r}})
		}
	}
	for _, r := range a.GetRoles() {
		add(r.GetName(), "", "", r.GetGrants(), nil)
	}
	for _, u := range a.GetUsers() {
		home := "" // it followed from the order of the grants, which a restore makes all at once
		if ns := t.NamespaceByID(u.GetHome()); ns != nil {
			home = ns.Name
		}
		add("", u.GetName(), home, u.GetGrants(), u.GetRoles())
	}
	for _, c := range a.GetRevoked() {
		out = append(out, &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_RevokeCertificate{RevokeCertificate: c}})
	}
	return out
}

// Read is a Source. It reads the copies for reports if they are in sync, and otherwise as many replicas as it takes to see
// every acknowledged write.
func (c *Cluster) Read(ctx context.Context, name string) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		o := cmp.Or(c.origins[name], &origin{namespace: c.Topology.Namespace(name)})
		ns := o.namespace
		var next []byte // after the last key
		pass := func(records iter.Seq2[client.Record, error]) (failed error, stopped bool) {
			for rec, err := range records {
				if err != nil {
					return err, false
				}
				next = append(append(next[:0], rec.Key...), 0)
				c.throttle(ctx, int64(len(rec.Key)+len(rec.Value)))
				if !yield(recordOf(rec), nil) {
					return nil, true
				}
			}
			return nil, false
		}
		state, failed := c.stateOption(ctx, ns)
		if failed != nil {
			yield(Record{}, failed)
			return
		}
		stopped, copies := false, readsCopies(ns) && o.regions == nil
		if copies {
			failed, stopped = pass(c.Client.ReportRows(ctx, client.Report{}, client.RowOptions{}, client.Namespace(name), state))
			if failed != nil {
				c.Say("the copies for reports of namespace " + name + " cannot be read, so the data nodes are: " + failed.Error())
			}
		}
		if !copies || failed != nil {
			fallback := clientopt.FallbackComplete
			if o.regions != nil {
				fallback = clientopt.FallbackReachable
			}
			failed, stopped = pass(c.Client.Scan(ctx, client.Range{Start: next}, client.Namespace(name), state, client.R(readQuorum(ns)), clientopt.ScanFallback(fallback), clientopt.Raw()))
		}
		if stopped {
			return
		}
		for _, region := range o.regions { // the scan continues if one of them is lost, too
			failed = cmp.Or(failed, o.probeRegion(ctx, region))
		}
		if failed == nil {
			failed = c.checkName(ctx, ns)
		}
		if errors.Is(failed, client.ErrNamespaceNotFound) {
			c.Say("namespace " + name + " was dropped or renamed during the backup, which does not have it")
			failed = ErrDropped
		}
		if failed != nil {
			yield(Record{}, failed)
		}
	}
}

// stateOption returns the option by which the reads of a namespace show one state, as far as they can. With a feed they need none: its
// changes bring the records to a watermark, from which the archive continues.
func (c *Cluster) stateOption(ctx context.Context, ns *topology.Namespace) (client.CallOption, error) {
	switch refusal := c.Topology.CheckSnapshots(ns); {
	case HasMoments(ns):
	case refusal == nil:
		taken, err := c.Client.Snapshot(ctx, 0, client.Namespace(ns.Name))
		return client.At(taken), err
	case ns.HasHeads(): // the pages of a collection would not fit together
		return nil, fmt.Errorf("%w\nUntil then, give the namespace a feed with kvctl namespace set %s --feed 10m --feed-values", refusal, ns.Name)
	case ns.Feed.KeysOnly:
		c.Say(fmt.Sprintf("the feed of namespace %s keeps no values, so the backup is not a consistent snapshot of it", ns.Name))
	}
	return client.NoSnapshot(), nil
}

// readsCopies reports whether the copies for reports can stand in for the replicas. A copy may get the writes of a transaction long after it
// was done, and so after the time from which the feed is read. Reports show no members of collections.
func readsCopies(ns *topology.Namespace) bool {
	return ns.Reporting.Copies > 0 && !ns.HasHeads() && !(ns.Conditional && HasMoments(ns))
}

// readQuorum returns the quorum that sees every acknowledged write.
func readQuorum(ns *topology.Namespace) string {
	if mutant.On("backup-asks-one") {
		return "1"
	}
	return strconv.Itoa(max(ns.Need(ns.R), ns.N-ns.LeastWrites()+1))
}

// errSwapped fails the whole backup: the namespace that now has the other name may not have been read under either.
var errSwapped = errors.New("another namespace has taken this name during the backup: run the backup again")

// checkName returns an error unless the name of a namespace still belongs to it. Requests contain the name, so a scan that began
// before a swap continues in the other namespace.
func (c *Cluster) checkName(ctx context.Context, ns *topology.Namespace) error {
	t, err := c.Latest(ctx)
	if err != nil {
		return err
	}
	switch now := t.Namespace(ns.Name); {
	case now == nil:
		return client.ErrNamespaceNotFound
	case now.ID != ns.ID:
		return errSwapped
	}
	return nil
}

// throttle waits as long as the rate limit requires.
func (c *Cluster) throttle(ctx context.Context, bytes int64) {
	if c.limiter == nil {
		c.limiter = rate.NewLimiter(rate.Limit(c.Rate), c.Rate) // after a pause, at most what a second allows is read at once
	}
	for ; bytes > 0 && c.limiter.WaitN(ctx, int(min(bytes, int64(c.Rate)))) == nil; bytes -= int64(c.Rate) {
	}
}

func recordOf(r client.Record) Record {
	out := Record{Key: r.Key, Value: r.Value, Version: record.Version{
		Time: hlc.Timestamp(r.Version.Timestamp), Incarnation: r.Version.Incarnation, Changed: int64(r.Version.Changed),
	}}
	if !r.ExpiresAt.IsZero() {
		out.ExpiresAt = r.ExpiresAt.UnixMilli()
	}
	return out
}

// Client returns the record as the client library has it.
func (r *Record) Client() client.Record {
	out := client.Record{Key: r.Key, Value: r.Value, Version: client.Version{
		Timestamp: uint64(r.Version.Time), Incarnation: r.Version.Incarnation, Changed: uint64(r.Version.Changed),
	}}
	if r.ExpiresAt != 0 {
		out.ExpiresAt = time.UnixMilli(r.ExpiresAt)
	}
	return out
}
