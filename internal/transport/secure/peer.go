package secure

import (
	"cmp"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/url"
	"slices"
	"strings"

	"google.golang.org/grpc/credentials"
)

// Peer is the other end of a connection to a server, as far as the connection itself shows who that is. Tokens and
// passwords come with each call: see LoginOf.
type Peer struct {
	// Address is the host:port that the connection comes from.
	Address string
	// Name is the name in the certificate: of a node or an orchestrator if Process is set, else of a user. It is
	// empty if the peer has shown no certificate.
	Name    string
	Process bool
	// User is set if the certificate says that it is that of a user. Others may belong to processes that have no certificate
	// of the cluster yet.
	User bool
	// Encrypted says that the connection has TLS.
	Encrypted bool
	// Certificate is the SHA-256 of the certificate, or zero.
	Certificate [sha256.Size]byte
	// Validity is that of the certificate, or of an intermediate authority that expires before it.
	Validity
}

// HasCertificate reports whether the peer has shown a certificate.
func (p Peer) HasCertificate() bool { return p.Certificate != [sha256.Size]byte{} }

// Same reports whether two connections belong to the same user or process.
func (p Peer) Same(o Peer) bool {
	return p.Name == o.Name && p.Process == o.Process && p.Encrypted == o.Encrypted && p.Certificate == o.Certificate
}

// Peer returns the peer at an address, given what the handshake has found. s may be nil.
func (s *TLS) Peer(address net.Addr, info credentials.AuthInfo) Peer {
	p := Peer{Address: address.String()}
	secure, ok := info.(credentials.TLSInfo)
	p.Encrypted = ok
	if ok && len(secure.State.PeerCertificates) > 0 {
		certificate := secure.State.PeerCertificates[0]
		first := slices.MinFunc(secure.State.PeerCertificates, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
		p.Validity = Validity{first.NotBefore, first.NotAfter}
		name, kind := s.nameOf(secure.State)
		p.Name, p.Process, p.User, p.Certificate = name, kind == ofProcess, kind == ofUser, sha256.Sum256(certificate.Raw)
	}
	return p
}

// certificateKind says whose certificate it is: that of a process of this cluster or of a user of it. It is empty if the
// certificate does not say so. Such a certificate is a user's, but old processes have it, too.
type certificateKind string

// The kinds are part of the URIs in certificates: spiffe://CLUSTER/node/NAME and spiffe://CLUSTER/client/NAME.
const (
	ofProcess certificateKind = "node"
	ofUser    certificateKind = "client"
)

// spiffeName splits the URI of a certificate. cluster is empty if it has another form.
func spiffeName(u *url.URL) (cluster string, kind certificateKind, name string) {
	first, name, ok := strings.Cut(strings.TrimPrefix(u.Path, "/"), "/")
	if u.Scheme != "spiffe" || !ok || name == "" || strings.Contains(name, "/") {
		return "", "", ""
	}
	return u.Host, certificateKind(first), name
}

// clusterOf returns the cluster for which a certificate is that of a process, or "".
func clusterOf(c *x509.Certificate) string {
	for _, u := range c.URIs {
		if cluster, kind, _ := spiffeName(u); kind == ofProcess {
			return cluster
		}
	}
	return ""
}

// InUse returns what the files held when they were last read, or nil.
func (s *TLS) InUse() *Identity {
	if s == nil {
		return nil
	}
	return s.current.Load()
}

// nameOf returns the name in the certificate that a peer has shown, and whose it is.
func (s *TLS) nameOf(state tls.ConnectionState) (string, certificateKind) {
	return cmp.Or(s.InUse(), &Identity{}).nameOf(state)
}

// nameOf is TLS.nameOf for one content of the files. If there is an authority for processes alone, it decides
// whether a certificate is that of a process, and not the URI.
func (id *Identity) nameOf(state tls.ConnectionState) (name string, kind certificateKind) {
	leaf := state.PeerCertificates[0]
	name, kind = id.nameIn(leaf)
	if len(id.processAuthorities) == 0 {
		return name, kind
	}
	if slices.ContainsFunc(state.VerifiedChains, func(chain []*x509.Certificate) bool {
		return slices.ContainsFunc(chain[1:], func(c *x509.Certificate) bool {
			return slices.ContainsFunc(id.processAuthorities, c.Equal)
		})
	}) {
		return name, ofProcess
	}
	if kind == ofProcess { // it must not pass for the process whose name it has
		return leaf.URIs[0].String(), ""
	}
	return name, kind
}

func (id *Identity) nameIn(c *x509.Certificate) (string, certificateKind) {
	for _, u := range c.URIs {
		cluster, kind, name := spiffeName(u)
		if cluster != "" && cluster == id.cluster && (kind == ofProcess || kind == ofUser) {
			return name, kind
		}
	}
	if len(c.URIs) > 0 {
		return c.URIs[0].String(), ""
	}
	return c.Subject.CommonName, ""
}
