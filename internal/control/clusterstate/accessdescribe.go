package clusterstate

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// describeAccess describes a change of who may do what for people, such as "alice may read and write
// shop". It returns the name of the user or role that it is about, or "" if there are several.
func describeAccess(t *topology.Topology, old, next *topology.Access, c *topologyv1.AccessChange) (name, what string) {
	var names, said []string
	say := func(format string, args ...any) { said = append(said, fmt.Sprintf(format, args...)) }
	for _, pb := range c.GetUsers() {
		name := pb.GetName()
		names = append(names, name)
		was, is := old.User(name), next.User(name)
		if was == nil {
			say("user %s added", name)
			was = &topology.User{}
		}
		said = append(said, grantsChanged(t, name, was.Grants, is.Grants)...)
		for _, role := range missing(is.Roles, was.Roles) {
			say("%s has role %s", name, role)
		}
		for _, role := range missing(was.Roles, is.Roles) {
			say("%s no longer has role %s", name, role)
		}
		for _, token := range missing(is.Tokens, was.Tokens) {
			until := ""
			if token.ExpiresMillis != 0 {
				until = " until " + day(token.ExpiresMillis)
			}
			say("%s has token %s%s", name, token.ID, until)
		}
		for _, token := range missing(was.Tokens, is.Tokens) {
			say("%s no longer has token %s", name, token.ID)
		}
		if ns := t.NamespaceByID(is.Home); ns != nil && was.Home != is.Home {
			say("%s has namespace %s as database 0", name, ns.Name)
		}
		switch {
		case was.PasswordHash == is.PasswordHash:
		case is.PasswordHash == "":
			say("%s no longer has a password", name)
		default:
			say("%s has a new password", name)
		}
	}
	for _, name := range c.GetRemovedUsers() {
		names = append(names, name)
		say("user %s removed", name)
	}
	for _, pb := range c.GetRoles() {
		name := pb.GetName()
		names = append(names, name)
		was, is := old.Role(name), next.Role(name)
		if was == nil {
			say("role %s added", name)
			was = &topology.AccessRole{}
		}
		said = append(said, grantsChanged(t, "role "+name, was.Grants, is.Grants)...)
	}
	for _, name := range c.GetRemovedRoles() {
		names = append(names, name)
		say("role %s removed", name)
	}
	for _, cert := range missing(next.RevokedCertificates(), old.RevokedCertificates()) {
		say("certificate %x of %s revoked", cert.Fingerprint[:4], cert.Name)
	}
	for _, cert := range missing(old.RevokedCertificates(), next.RevokedCertificates()) {
		say("certificate %x of %s accepted again", cert.Fingerprint[:4], cert.Name)
	}
	if len(names) == 1 {
		name = names[0]
	}
	return name, shortList(said, "; ")
}

// missing returns the elements of all that others lacks.
func missing[E comparable](all, others []E) []E {
	return slices.DeleteFunc(slices.Clone(all), func(e E) bool { return slices.Contains(others, e) })
}

// grantsChanged describes how the rights of a user or role have changed.
func grantsChanged(t *topology.Topology, who string, was, is []topology.Grant) (said []string) {
	in := func(grants []topology.Grant, namespace uint32) topology.Rights {
		if g := find(grants, func(g topology.Grant) bool { return g.Namespace == namespace }); g != nil {
			return g.Rights
		}
		return 0
	}
	for _, g := range is {
		if gained := g.Rights &^ in(was, g.Namespace); gained != 0 {
			said = append(said, fmt.Sprintf("%s may %s", who, doing(gained, t, g.Namespace)))
		}
	}
	for _, g := range was {
		if lost := g.Rights &^ in(is, g.Namespace); lost != 0 {
			said = append(said, fmt.Sprintf("%s may no longer %s", who, doing(lost, t, g.Namespace)))
		}
	}
	return said
}

// doing says what rights for a namespace, or with 0 for all, allow: "read and write shop".
func doing(r topology.Rights, t *topology.Topology, namespace uint32) string {
	where := "all namespaces"
	if ns := t.NamespaceByID(namespace); ns != nil {
		where = ns.Name
	} else if namespace != 0 {
		where = fmt.Sprintf("dropped namespace #%d", namespace)
	}
	var verbs, out []string
	for i, verb := range []string{"read", "write", "report on", "manage"} { // in order of the rights
		if r&(1<<i) != 0 {
			verbs = append(verbs, verb)
		}
	}
	if n := len(verbs); n > 0 {
		text := verbs[n-1]
		if n > 1 {
			text = strings.Join(verbs[:n-1], ", ") + " and " + text
		}
		out = append(out, text+" "+where)
	}
	if r&topology.Operate != 0 {
		out = append(out, "operate the cluster")
	}
	return strings.Join(out, ", and ")
}

// maxListed is how many elements of a long list are written out.
const maxListed = 10

// shortList joins texts, and only counts those after the first few.
func shortList(all []string, separator string) string {
	if more := len(all) - maxListed; more > 1 {
		return strings.Join(all[:maxListed], separator) + separator + fmt.Sprintf("and %d more", more)
	}
	return strings.Join(all, separator)
}
