package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
)

// Failure says why a backup lacks a namespace.
type Failure struct {
	Namespace string `json:"namespace"`
	Reason    string `json:"reason"`
}

// FailureOf returns why a backup lacks a namespace that it was meant to have, or "".
func (m *Manifest) FailureOf(name string) string {
	if i := slices.IndexFunc(m.Failed, func(f Failure) bool { return f.Namespace == name }); i >= 0 {
		return m.Failed[i].Reason
	}
	return ""
}

// Shortfalls returns a sentence for each namespace that a backup lacks, or has only in part.
func (m *Manifest) Shortfalls() (out []string) {
	for _, f := range m.Failed {
		out = append(out, fmt.Sprintf("backup %s lacks namespace %s: %s", m.ID, f.Namespace, f.Reason))
	}
	for i := range m.Namespaces {
		out = append(out, m.shortfallsOf(&m.Namespaces[i])...)
	}
	return out
}

func (m *Manifest) shortfallsOf(ns *Namespace) []string {
	if ns.Regions == nil {
		return nil
	}
	return []string{fmt.Sprintf("backup %s has namespace %s only as it was in %s: it may lack writes that were made in other regions",
		m.ID, ns.Name, strings.Join(ns.Regions, " and "))}
}

// Owed returns the namespaces that a backup lacks or has only in part, unless a later backup has them.
func (r *Repository) Owed(ctx context.Context, m *Manifest) (names []string, err error) {
	for _, f := range m.Failed {
		names = append(names, f.Namespace)
	}
	for _, ns := range m.Namespaces {
		if ns.Regions != nil {
			names = append(names, ns.Name)
		}
	}
	if len(names) == 0 {
		return nil, nil
	}
	_, err = r.NewestReadable(ctx, func(later *Manifest) bool {
		if damaged, err := r.Damaged(ctx, later.ID); later.ID > m.ID && !damaged && err == nil {
			names = slices.DeleteFunc(names, func(name string) bool { return later.Namespace(name).whole() })
		}
		return later.ID <= m.ID
	})
	return names, err
}

// whole reports whether a backup has a namespace, and nothing is known to be missing from it.
func (ns *Namespace) whole() bool { return ns != nil && ns.Regions == nil && !ns.ruleRecovered }

// probesAtOnce is how many namespaces are prepared at a time.
const probesAtOnce = 64

// readAll writes the parts of namespaces, and returns the error of each. A namespace that is not ready gets a second attempt after all
// others, so that they do not wait for it. abort is called if the target fails, which would fail the others, too, and after a swap.
func (c *creation) readAll(namespaces []Namespace, bases map[string]Namespace, read Source, abort func(error)) []error {
	errs := make([]error, len(namespaces))
	for attempt := range 2 {
		var due []int
		var preparing, ending errgroup.Group
		preparing.SetLimit(probesAtOnce)
		ending.SetLimit(capturesAtOnce)
		for i := range namespaces {
			if attempt == 0 || errors.Is(errs[i], ErrUnreachable) {
				due = append(due, i)
				preparing.Go(func() error {
					errs[i] = namespaces[i].prepare(c.ctx, errs[i])
					return nil
				})
			}
		}
		_ = preparing.Wait()
		for _, i := range due {
			if errs[i] != nil || c.ctx.Err() != nil {
				continue
			}
			ns, base := &namespaces[i], bases[namespaces[i].Name]
			ended := func(err error) {
				if errs[i] = err; errors.Is(err, errTarget) || errors.Is(err, errSwapped) {
					abort(fmt.Errorf("namespace %s: %w", ns.Name, err))
				} else if err != nil && c.ctx.Err() == nil && len(namespaces) > 1 && !errors.Is(err, ErrDropped) {
					ns.origin.sayf("namespace %s cannot be backed up, so the backup continues without it: %s", ns.Name, err)
				}
			}
			if changes, err := c.scan(ns, &base, read); changes == nil {
				ended(err)
			} else {
				ending.Go(func() error {
					ended(c.makeMoment(ns, changes))
					return nil
				})
			}
		}
		_ = ending.Wait()
	}
	return errs
}

// fill adds the results of readAll to a manifest, and returns the errors of the namespaces that have failed.
func (m *Manifest) fill(namespaces []Namespace, errs []error) (failures error) {
	for i, ns := range namespaces {
		switch err := errs[i]; {
		case errors.Is(err, ErrDropped) && len(namespaces) > 1: // the backup of the others is whole
			m.Missed = append(m.Missed, ns.Name)
		case err != nil:
			m.Failed = append(m.Failed, Failure{ns.Name, err.Error()})
			failures = errors.Join(failures, fmt.Errorf("namespace %s: %w", ns.Name, err))
		default:
			for _, part := range ns.Parts {
				ns.Records, ns.Bytes = ns.Records+part.Records, ns.Bytes+part.Bytes
			}
			m.Namespaces = append(m.Namespaces, ns)
		}
	}
	if !m.Partial && len(m.Shortfalls()) > 0 {
		m.Partial, m.Incomplete = true, true
	}
	return failures
}
