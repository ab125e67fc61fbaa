package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"
)

// Manifest describes a backup. It is written last, so a backup without one does not exist.
type Manifest struct {
	// ID begins with the time, so that the identifiers are in the order of the backups.
	ID string `json:"-"`
	// Began is when the backup did: it has every write that was acknowledged before.
	Began time.Time `json:"began"`
	Ended time.Time `json:"ended"`
	// Sent is how many bytes were written to the target for this backup. In the file, they are without the manifest.
	Sent       int64       `json:"sent"`
	Namespaces []Namespace `json:"namespaces"`
	// Partial is true if somebody chose the namespaces, or with Incomplete.
	Partial bool `json:"partial,omitempty"`
	// Incomplete is true for a backup of the cluster that has Shortfalls.
	Incomplete bool `json:"incomplete,omitempty"`
	// Failed are the namespaces that could not be read.
	Failed []Failure `json:"failed,omitempty"`
	// Missed are namespaces that were dropped or renamed during the backup. If one was renamed, its records are not in here.
	Missed []string `json:"missed,omitempty"`
	// Cluster has what else a new cluster needs, or nil.
	Cluster *State `json:"cluster,omitempty"`
	// divided says that the parts stand in lists.
	divided bool
}

// State is what a cluster has besides its records.
type State struct {
	// Settings are the cluster's, by name.
	Settings map[string]string `json:"settings"`
	// Access are the changes by which users, roles and rights can be created again, and certificates are revoked again, as
	// JSON of AccessEdit.
	Access []json.RawMessage `json:"access"`
	// NoAccess says why Access could not be read, if so.
	NoAccess string `json:"no_access,omitempty"`
	// Logins are the users with the hashes of their tokens and passwords, as JSON of User. Only encrypted backups have them.
	Logins []json.RawMessage `json:"logins,omitempty"`
	// Links are only named: a peer does not accept a new cluster in the place of the old one.
	Links []Link `json:"links,omitempty"`
}

// Link is a link of a namespace with another cluster.
type Link struct {
	Namespace string `json:"namespace"`
	Peer      string `json:"peer"`
}

// Namespace is a namespace of a backup.
type Namespace struct {
	Name string `json:"name"`
	// Settings are those by which it can be created again.
	Settings json.RawMessage `json:"settings"`
	Records  int64           `json:"records"`
	// Bytes is the size of all keys and values.
	Bytes int64  `json:"bytes"`
	Parts []Part `json:"parts"`
	// Lists are objects with the parts, in their order. A divided manifest has them instead of Parts.
	Lists []Object `json:"lists,omitempty"`
	// Moment is nil if the records are those of a scan.
	Moment *Moment `json:"moment,omitempty"`
	// Feed has Create make a moment. It is nil for a namespace without a feed with values, and in manifests that were read.
	Feed Feed `json:"-"`
	// Raw says that collections were read with their members, and that no layer is from a backup that may have labels instead.
	Raw bool `json:"raw,omitempty"`
	// Regions is nil unless only the replicas in these regions were read.
	Regions []string `json:"regions,omitempty"`
	// Kind and id are those in the settings. With ruleRecovered, the partition rule is from another backup.
	Kind          Kind `json:"-"`
	id            uint32
	ruleRecovered bool
	// origin is nil unless a Cluster has returned the namespace.
	origin *origin
}

// Namespace returns one of the backup's namespaces, or nil.
func (m *Manifest) Namespace(name string) *Namespace {
	for i := range m.Namespaces {
		if m.Namespaces[i].Name == name {
			return &m.Namespaces[i]
		}
	}
	return nil
}

// OfCluster reports whether the backup was meant to have all namespaces.
func (m *Manifest) OfCluster() bool { return !m.Partial || m.Incomplete }

// Part is a range of keys. It ends where the next one begins.
type Part struct {
	From    []byte `json:"from,omitempty"`
	Records int64  `json:"records"`
	Bytes   int64  `json:"bytes"`
	// Sum is a hash of all keys and versions.
	Sum string `json:"sum"`
	// Layers are what backups have added to the part, the oldest first. A later one takes precedence.
	Layers []Layer `json:"layers,omitempty"`
}

// Layer is some records of a part, and keys that were deleted.
type Layer struct {
	Keys   Object  `json:"keys"`
	Values *Object `json:"values,omitempty"` // nil if all are empty
	Bytes  int64   `json:"bytes"`
}

// bounded is a part with the key at which it ends, or nil.
type bounded struct {
	*Part
	to []byte
}

// parts returns the parts of a namespace in the order of their keys. Those of a divided manifest are read list by list.
func (r *Repository) parts(ctx context.Context, ns *Namespace) iter.Seq2[bounded, error] {
	return func(yield func(bounded, error) bool) {
		var last *Part
		pass := func(some []Part) bool {
			for i := range some {
				if last != nil && !yield(bounded{last, some[i].From}, nil) {
					return false
				}
				last = &some[i]
			}
			return true
		}
		if !pass(ns.Parts) {
			return
		}
		for _, o := range ns.Lists {
			some, err := r.list(ctx, o)
			if err != nil {
				yield(bounded{}, err)
				return
			}
			if !pass(some) {
				return
			}
		}
		if last != nil {
			yield(bounded{last, nil}, nil)
		}
	}
}

func (r *Repository) list(ctx context.Context, o Object) (parts []Part, _ error) {
	b, err := r.get(ctx, o)
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(b, &parts); err != nil {
		return nil, fmt.Errorf("%s in %s %w: %w", o.path(), r.target, ErrDamaged, err)
	}
	return parts, nil
}

// objects returns all objects that a backup needs.
func (r *Repository) objects(ctx context.Context, m *Manifest) iter.Seq2[Object, error] {
	return func(yield func(Object, error) bool) {
		for i := range m.Namespaces {
			for _, o := range m.Namespaces[i].Lists {
				if !yield(o, nil) {
					return
				}
			}
			for p, err := range r.parts(ctx, &m.Namespaces[i]) {
				if err != nil {
					yield(Object{}, err)
					return
				}
				for _, l := range p.Layers {
					if !yield(l.Keys, nil) || l.Values != nil && !yield(*l.Values, nil) {
						return
					}
				}
			}
		}
	}
}

// listParts is how many parts a list of a divided manifest has. With 16 layers each, these are some 14 MB of JSON.
const listParts = 4096

// divide writes the parts to lists if the manifest would otherwise be too large to be read. Manifests that programs of format 1
// can read remain as they are.
func (c *creation) divide(m *Manifest) error {
	whole, err := m.size()
	if err != nil || whole <= c.maxManifest {
		return err
	}
	for i := range m.Namespaces {
		ns := &m.Namespaces[i]
		for some := range slices.Chunk(ns.Parts, c.listParts) {
			b, err := json.Marshal(some)
			if err != nil {
				return err
			}
			o, err := c.put(b)
			if err != nil {
				return err
			}
			ns.Lists = append(ns.Lists, o)
		}
		ns.Parts = nil
	}
	m.divided = true
	// Programs of format 1 would take the backup for an empty one, and delete its objects. So they must not open the target any
	// longer. dividedMark protects it from those that have done so already.
	return c.raiseFormat(c.ctx, formatDivided)
}

// size returns how many bytes encode would return, or up to three more for each namespace. Parts are encoded one by one, because
// all of them may need more memory than there is.
func (m *Manifest) size() (int, error) {
	rest := *m
	rest.Namespaces = slices.Clone(m.Namespaces)
	size := 0
	for i := range rest.Namespaces {
		ns := &rest.Namespaces[i]
		for j := range ns.Parts {
			b, err := json.Marshal(&ns.Parts[j])
			if err != nil {
				return 0, err
			}
			size += len(b) + len(",")
		}
		ns.Parts = nil
	}
	b, err := rest.encode(nil)
	return size + len(b), err
}

// dividedMark stands behind the hash of a divided manifest. Programs of format 1 take it for a part of the hash, and the manifest
// for damaged.
const dividedMark = " divided"

// encode returns the content of the file: a hash, and the description.
func (m *Manifest) encode(key *Key) ([]byte, error) {
	b, err := json.Marshal(m)
	head := key.nameOf(b)
	if m.divided {
		head += dividedMark
	}
	return append([]byte(head+"\n"), b...), err
}

func (m *Manifest) decode(key *Key, content []byte) error {
	head, b, ok := bytes.Cut(content, []byte("\n"))
	sum, divided := strings.CutSuffix(string(head), dividedMark)
	if !ok || key.nameOf(b) != sum {
		return errors.New("its content does not fit its hash")
	}
	if err := json.Unmarshal(b, m); err != nil {
		return fmt.Errorf("it cannot be read: %w", err)
	}
	m.divided = divided
	for i := range m.Namespaces {
		m.Namespaces[i].readKind()
	}
	return nil
}
