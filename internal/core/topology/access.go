package topology

import (
	"cmp"
	"encoding/binary"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// User is a person or an application that the cluster knows. It is immutable.
type User struct {
	// Name is the one in the user's certificate, or the one that comes with a password.
	Name string
	// Roles are names in ascending order. A role that does not exist gives no rights.
	Roles []string
	// Grants are in order of namespaces.
	Grants []Grant
	Tokens []Token
	// PasswordHash is an argon2id hash in the PHC string format, or "".
	PasswordHash string
	// Home is the namespace for clients that name none, or 0 if it is not chosen yet: see home.go.
	Home uint32

	entry
}

// AccessRole is a set of grants with a name. It is immutable.
type AccessRole struct {
	Name   string
	Grants []Grant

	entry
}

// Grant gives rights for a namespace, or with 0 for all namespaces and the cluster.
type Grant struct {
	Namespace uint32
	Rights    Rights
}

// AllNamespaces stands for the names of all namespaces in a grant.
const AllNamespaces = "*"

// Token lets a user in without a certificate.
type Token struct {
	ID string
	// Hash is the SHA-256 of the secret.
	Hash [32]byte
	// CreatedMillis and ExpiresMillis are milliseconds since 1970. A token without an end has 0.
	CreatedMillis, ExpiresMillis int64
}

// Expired reports whether the token has expired at a time in milliseconds since 1970.
func (t *Token) Expired(nowMillis int64) bool {
	return t.ExpiresMillis != 0 && nowMillis >= t.ExpiresMillis
}

// RevokedCertificate is a certificate that is refused although its authority has signed it.
type RevokedCertificate struct {
	// Fingerprint is the SHA-256 of the certificate in DER.
	Fingerprint [32]byte
	// Name is the name in the certificate, for people.
	Name string
	// AtMillis is when it was revoked, in milliseconds since 1970.
	AtMillis int64
}

// entry is the encoded form of a user or a role: a field of an encoded topologyv1.Access. Equal ones
// have equal texts.
type entry struct {
	text string
	sum  uint64
}

func entryOf(field protowire.Number, m proto.Message) entry {
	text, err := encodeField(field, m)
	if err != nil {
		panic(err) // names are checked before they become part of the state, so they are UTF-8
	}
	return entry{text, xxhash.Sum64String(text)}
}

// encodeField encodes a message as a field of another one. Equal messages have equal encodings.
func encodeField(field protowire.Number, m proto.Message) (string, error) {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		return "", err
	}
	return string(protowire.AppendBytes(protowire.AppendTag(nil, field, protowire.BytesType), b)), nil
}

// Access says who may do what. It is immutable, and a nil *Access knows nobody. Versions that follow
// each other share the memory of equal users and roles.
type Access struct {
	// Version grows with every change.
	Version uint64
	// users and roles are in order of their names, revoked in the order in which they were revoked.
	users   []*User
	roles   []*AccessRole
	revoked []RevokedCertificate

	sum uint64
	// rights has the rights of each user, once somebody has asked for them.
	rights []atomic.Pointer[UserRights]
	// secrets is made at the first use.
	secrets func() *secrets
}

// Nobody stands for a missing Access.
var Nobody = newAccess(0, nil, nil, nil)

// secrets finds tokens and revoked certificates.
type secrets struct {
	tokens  map[[32]byte]tokenOf
	revoked map[[32]byte]bool
}

type tokenOf struct {
	user  *User
	token *Token
}

// newAccess returns an Access with its checksum and indexes.
func newAccess(version uint64, users []*User, roles []*AccessRole, revoked []RevokedCertificate) *Access {
	a := &Access{Version: version, users: users, roles: roles, revoked: revoked, rights: make([]atomic.Pointer[UserRights], len(users))}
	a.sum = xxhash.Sum64(binary.LittleEndian.AppendUint64([]byte("access"), version))
	for _, u := range users {
		a.sum += u.sum
	}
	for _, r := range roles {
		a.sum += r.sum
	}
	if len(revoked) > 0 {
		a.sum += xxhash.Sum64(appendRevoked(nil, revoked))
	}
	a.secrets = sync.OnceValue(func() *secrets {
		s := &secrets{tokens: map[[32]byte]tokenOf{}, revoked: make(map[[32]byte]bool, len(revoked))}
		for _, u := range users {
			for i := range u.Tokens {
				s.tokens[u.Tokens[i].Hash] = tokenOf{u, &u.Tokens[i]}
			}
		}
		for _, c := range revoked {
			s.revoked[c.Fingerprint] = true
		}
		return s
	})
	return a
}

// Users returns all users in order of their names. The result is shared and must not be changed.
func (a *Access) Users() []*User {
	if a == nil {
		return nil
	}
	return a.users
}

// Roles returns all roles in order of their names. The result is shared and must not be changed.
func (a *Access) Roles() []*AccessRole {
	if a == nil {
		return nil
	}
	return a.roles
}

// RevokedCertificates returns the revoked certificates, oldest first. The result is shared and must
// not be changed.
func (a *Access) RevokedCertificates() []RevokedCertificate {
	if a == nil {
		return nil
	}
	return a.revoked
}

// User returns the user of a name, or nil.
func (a *Access) User(name string) *User {
	if i, ok := findNamed(a.Users(), name); ok {
		return a.users[i]
	}
	return nil
}

// Role returns the role of a name, or nil.
func (a *Access) Role(name string) *AccessRole {
	if i, ok := findNamed(a.Roles(), name); ok {
		return a.roles[i]
	}
	return nil
}

// ByToken returns the token whose secret has a SHA-256, with its user, or nil. The token may have
// expired.
func (a *Access) ByToken(secretHash [32]byte) (*User, *Token) {
	if a == nil {
		return nil, nil
	}
	found := a.secrets().tokens[secretHash]
	return found.user, found.token
}

// Revoked reports whether the certificate with a SHA-256 was revoked.
func (a *Access) Revoked(fingerprint [32]byte) bool {
	return a != nil && len(a.revoked) > 0 && a.secrets().revoked[fingerprint]
}

// checksum returns a checksum of everything, which is 0 if nobody was ever named.
func (a *Access) checksum() uint64 {
	if a == nil {
		return 0
	}
	return a.sum
}

// named is a user or a role.
type named interface {
	comparable
	key() string
	encoded() string
}

func (u *User) key() string         { return u.Name }
func (r *AccessRole) key() string   { return r.Name }
func (e *entry) encoded() string    { return e.text }
func byName[E named](a, b E) int    { return strings.Compare(a.key(), b.key()) }
func sameName[E named](a, b E) bool { return a.key() == b.key() }

// inOrder sorts users or roles by their names, and keeps only one of each name.
func inOrder[E named](all []E) []E {
	slices.SortStableFunc(all, byName[E])
	return slices.CompactFunc(all, sameName[E])
}

func findNamed[E named](all []E, name string) (int, bool) {
	return slices.BinarySearchFunc(all, name, func(e E, name string) int { return strings.Compare(e.key(), name) })
}

// diffNamed returns which users or roles of next are new or changed, and the names of those that it
// lacks.
func diffNamed[E named](old, next []E) (changed []E, removed []string) {
	for i, j := 0, 0; i < len(old) || j < len(next); {
		switch {
		case i < len(old) && j < len(next) && old[i] == next[j]:
			i, j = i+1, j+1
		case j == len(next) || i < len(old) && old[i].key() < next[j].key():
			removed = append(removed, old[i].key())
			i++
		case i == len(old) || old[i].key() > next[j].key():
			changed = append(changed, next[j])
			j++
		default:
			if old[i].encoded() != next[j].encoded() {
				changed = append(changed, next[j])
			}
			i, j = i+1, j+1
		}
	}
	return changed, removed
}

// patchNamed returns users or roles with some changed, new or removed.
func patchNamed[E named](old, changed []E, removed []string) []E {
	if len(changed)+len(removed) == 0 {
		return old
	}
	removed = slices.Sorted(slices.Values(removed))
	kept := slices.DeleteFunc(slices.Clone(old), func(e E) bool {
		_, gone := slices.BinarySearch(removed, e.key())
		return gone
	})
	return inOrder(slices.Concat(changed, kept)) // of two with the same name, the first one stays
}

// ChangeTo returns what makes next of a. next is not nil.
func (a *Access) ChangeTo(next *Access) *topologyv1.AccessChange {
	c := &topologyv1.AccessChange{Version: next.Version}
	var users []*User
	users, c.RemovedUsers = diffNamed(a.Users(), next.users)
	c.Users = Convert(users, (*User).Proto)
	var roles []*AccessRole
	roles, c.RemovedRoles = diffNamed(a.Roles(), next.roles)
	c.Roles = Convert(roles, (*AccessRole).Proto)
	if !slices.Equal(a.RevokedCertificates(), next.revoked) {
		c.Revoked = &topologyv1.RevokedCertificates{Certificates: Convert(next.revoked, RevokedCertificate.Proto)}
	}
	return c
}

// Patched returns what a change makes of a, which may be nil. It shares no memory with the change.
func (a *Access) Patched(c *topologyv1.AccessChange) *Access {
	users, roles := Convert(c.GetUsers(), UserFromProto), Convert(c.GetRoles(), AccessRoleFromProto)
	revoked := a.RevokedCertificates()
	if c.GetRevoked() != nil {
		revoked = Convert(c.GetRevoked().GetCertificates(), RevokedCertificateFromProto)
	}
	if c.GetWhole() {
		return newAccess(c.GetVersion(), inOrder(users), inOrder(roles), revoked)
	}
	return newAccess(c.GetVersion(), patchNamed(a.Users(), users, c.GetRemovedUsers()), patchNamed(a.Roles(), roles, c.GetRemovedRoles()), revoked)
}

// newUser returns a user with everything in order.
func newUser(u User) *User {
	u.Roles = slices.Compact(slices.Sorted(slices.Values(u.Roles)))
	u.Grants = grantsInOrder(u.Grants)
	u.entry = entryOf(fieldUsers, u.Proto())
	return &u
}

// newRole returns a role with its grants in order.
func newRole(r AccessRole) *AccessRole {
	r.Grants = grantsInOrder(r.Grants)
	r.entry = entryOf(fieldRoles, r.Proto())
	return &r
}

// grantsInOrder returns the grants in order of namespaces, one for each, without empty ones.
func grantsInOrder(grants []Grant) []Grant {
	grants = slices.DeleteFunc(slices.Clone(grants), func(g Grant) bool { return g.Rights == 0 })
	slices.SortFunc(grants, func(a, b Grant) int { return cmp.Compare(a.Namespace, b.Namespace) })
	out := grants[:0]
	for _, g := range grants {
		if n := len(out); n > 0 && out[n-1].Namespace == g.Namespace {
			out[n-1].Rights |= g.Rights
			continue
		}
		out = append(out, g)
	}
	return out
}

// The numbers of the fields of topologyv1.Access, and that of Topology.access.
const (
	fieldVersion = 1
	fieldUsers   = 2
	fieldRoles   = 3
	fieldRevoked = 4
	fieldAccess  = 10
)

// appendTo adds the field Topology.access to an encoded topology, if there is one.
func (a *Access) appendTo(b []byte) []byte {
	if a == nil {
		return b
	}
	inner := protowire.AppendVarint(protowire.AppendTag(nil, fieldVersion, protowire.VarintType), a.Version)
	for _, u := range a.users {
		inner = append(inner, u.text...)
	}
	for _, r := range a.roles {
		inner = append(inner, r.text...)
	}
	return protowire.AppendBytes(protowire.AppendTag(b, fieldAccess, protowire.BytesType), appendRevoked(inner, a.revoked))
}

func appendRevoked(b []byte, revoked []RevokedCertificate) []byte {
	for _, c := range revoked {
		b = append(b, entryOf(fieldRevoked, c.Proto()).text...)
	}
	return b
}

func accessFromProto(pb *topologyv1.Access) *Access {
	if pb == nil {
		return nil
	}
	return newAccess(pb.GetVersion(), inOrder(Convert(pb.GetUsers(), UserFromProto)), inOrder(Convert(pb.GetRoles(), AccessRoleFromProto)), Convert(pb.GetRevoked(), RevokedCertificateFromProto))
}

// Proto converts to the wire form, with all hashes.
func (a *Access) Proto() *topologyv1.Access {
	if a == nil {
		return nil
	}
	return &topologyv1.Access{
		Version: a.Version, Users: Convert(a.users, (*User).Proto), Roles: Convert(a.roles, (*AccessRole).Proto), Revoked: Convert(a.revoked, RevokedCertificate.Proto),
	}
}

// passwordSet stands for the hash of a password where the hash is nobody's business.
const passwordSet = "set"

// Shown converts to the wire form for people: without the hashes of tokens and passwords.
func (a *Access) Shown() *topologyv1.Access {
	pb := a.Proto()
	for _, u := range pb.GetUsers() {
		if u.PasswordHash != "" {
			u.PasswordHash = passwordSet
		}
		for _, t := range u.Tokens {
			t.Hash = nil
		}
	}
	return pb
}

// Logins returns the users who have a token or a password, with the hashes of these, and without their rights.
func (a *Access) Logins() (out []*topologyv1.User) {
	for _, u := range a.Users() {
		if len(u.Tokens) > 0 || u.PasswordHash != "" {
			out = append(out, &topologyv1.User{Name: u.Name, Tokens: Convert(u.Tokens, Token.Proto), PasswordHash: u.PasswordHash})
		}
	}
	return out
}

func grantFromProto(pb *topologyv1.Grant) Grant {
	return Grant{pb.GetNamespace(), RightsFromProto(pb.GetRights())}
}

// Proto converts a grant to its wire form.
func (g Grant) Proto() *topologyv1.Grant {
	return &topologyv1.Grant{Namespace: g.Namespace, Rights: g.Rights.Proto()}
}

// UserFromProto converts a user.
func UserFromProto(pb *topologyv1.User) *User {
	return newUser(User{
		Name: pb.GetName(), Roles: pb.GetRoles(), Grants: Convert(pb.GetGrants(), grantFromProto), Tokens: Convert(pb.GetTokens(), TokenFromProto),
		PasswordHash: pb.GetPasswordHash(), Home: pb.GetHome(),
	})
}

// Proto converts a user to its wire form, with all hashes.
func (u *User) Proto() *topologyv1.User {
	return &topologyv1.User{
		Name: u.Name, Roles: u.Roles, Grants: Convert(u.Grants, Grant.Proto), Tokens: Convert(u.Tokens, Token.Proto), PasswordHash: u.PasswordHash,
		Home: u.Home,
	}
}

// AccessRoleFromProto converts a role.
func AccessRoleFromProto(pb *topologyv1.AccessRole) *AccessRole {
	return newRole(AccessRole{Name: pb.GetName(), Grants: Convert(pb.GetGrants(), grantFromProto)})
}

// Proto converts a role to its wire form.
func (r *AccessRole) Proto() *topologyv1.AccessRole {
	return &topologyv1.AccessRole{Name: r.Name, Grants: Convert(r.Grants, Grant.Proto)}
}

// TokenFromProto converts a token.
func TokenFromProto(pb *topologyv1.Token) Token {
	t := Token{ID: pb.GetId(), CreatedMillis: int64(pb.GetCreatedMs()), ExpiresMillis: int64(pb.GetExpiresMs())}
	copy(t.Hash[:], pb.GetHash())
	return t
}

// Proto converts a token to its wire form, with its hash.
func (t Token) Proto() *topologyv1.Token {
	return &topologyv1.Token{Id: t.ID, Hash: t.Hash[:], CreatedMs: uint64(t.CreatedMillis), ExpiresMs: uint64(t.ExpiresMillis)}
}

// RevokedCertificateFromProto converts a revoked certificate.
func RevokedCertificateFromProto(pb *topologyv1.RevokedCertificate) RevokedCertificate {
	c := RevokedCertificate{Name: pb.GetName(), AtMillis: int64(pb.GetAtMs())}
	copy(c.Fingerprint[:], pb.GetFingerprint())
	return c
}

// Proto converts a revoked certificate to its wire form.
func (c RevokedCertificate) Proto() *topologyv1.RevokedCertificate {
	return &topologyv1.RevokedCertificate{Fingerprint: c.Fingerprint[:], Name: c.Name, AtMs: uint64(c.AtMillis)}
}
