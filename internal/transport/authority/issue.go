package authority

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/atomicfile"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Kind says whose certificate it is. It is a part of the URI in the certificate, and of its path.
type Kind string

// The kinds.
const (
	// Node is a node or an orchestrator. All processes of a machine can have the same certificate.
	Node Kind = "node"
	// Client is a user: a person or an application.
	Client Kind = "client"
)

// Certificate is one that the authority has issued.
type Certificate struct {
	Kind Kind
	Name string
	// URI tells processes whose certificate it is.
	URI string
	// Hosts are the names and addresses at which others reach the process. A client has none.
	Hosts   []string
	Expires time.Time
	// Files are the certificate, its key, and the authorities to trust. They are alone in their directory.
	Files secure.TLSFiles
	// Renewed says that it has replaced another one.
	Renewed bool
}

// ErrNoHosts is returned if a node has no certificate yet and no host is named for it.
var ErrNoHosts = errors.New("a node needs the hosts at which others reach it")

// local are hosts of every machine. With them in its certificate, people on the machine of a node can use it as they are
// used to, and others through a tunnel.
var local = []string{"localhost", "127.0.0.1", "::1"}

// Issue issues a certificate with a new key. If there is one with the name, Issue replaces its files, and keeps its hosts
// unless others are given. Processes that use the files notice that by themselves.
func (a *Authority) Issue(kind Kind, name string, hosts []string, valid time.Duration) (*Certificate, error) {
	if err := checkName(kind, name); err != nil {
		return nil, err
	}
	old, err := a.Find(kind, name)
	renewed := !errors.Is(err, fs.ErrNotExist)
	if err == nil && len(hosts) == 0 {
		hosts = old.Hosts
	}
	if kind == Node && len(hosts) == 0 {
		return nil, ErrNoHosts
	}
	now := time.Now()
	if !now.Before(a.Expires) {
		return nil, fmt.Errorf("the certificate authority (CA) expired on %s: create another one in a new directory", a.Expires.UTC().Format(time.DateOnly))
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, URIs: []*url.URL{{Scheme: "spiffe", Host: a.Cluster, Path: "/" + string(kind) + "/" + name}},
		NotBefore: now.Add(-clockSkew), NotAfter: now.Add(valid),
		BasicConstraintsValid: true, KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	if template.NotAfter.After(a.Expires) {
		template.NotAfter = a.Expires
	}
	if kind == Node {
		template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
		if err := addHosts(template, slices.Concat(hosts, local)); err != nil {
			return nil, err
		}
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, key.Public(), a.key)
	if err != nil {
		return nil, fmt.Errorf("cannot sign a certificate: %w", err)
	}
	private, err := encodeKey(key)
	if err != nil {
		return nil, err
	}
	files := a.files(kind, name)
	if err := os.MkdirAll(filepath.Dir(files.Cert), 0o700); err != nil {
		return nil, fmt.Errorf("cannot create a directory for the certificate: %w", err)
	}
	// A process that reads the files meanwhile finds a key that does not go with the certificate, keeps what it has, and
	// reads them again.
	if err := errors.Join(
		atomicfile.Write(files.CA, a.trusted, 0o644),
		atomicfile.Write(files.Key, private, 0o600),
		atomicfile.Write(files.Cert, encode("CERTIFICATE", der), 0o644),
	); err != nil {
		return nil, err
	}
	c, err := a.Find(kind, name)
	if err != nil {
		return nil, err
	}
	c.Renewed = renewed
	return c, nil
}

// Find returns the certificate with a name, or an error that matches fs.ErrNotExist.
func (a *Authority) Find(kind Kind, name string) (*Certificate, error) {
	files := a.files(kind, name)
	x, err := Read(files.Cert)
	if err != nil {
		return nil, err
	}
	c := &Certificate{Kind: kind, Name: name, Hosts: slices.Clone(x.DNSNames), Expires: x.NotAfter, Files: files}
	for _, ip := range x.IPAddresses {
		c.Hosts = append(c.Hosts, ip.String())
	}
	if len(x.URIs) > 0 {
		c.URI = x.URIs[0].String()
	}
	return c, nil
}

// files returns where the files of a certificate are.
func (a *Authority) files(kind Kind, name string) secure.TLSFiles {
	dir := filepath.Join(a.dir, string(kind), name)
	return secure.TLSFiles{Cert: filepath.Join(dir, "kvasir.pem"), Key: filepath.Join(dir, "kvasir.key"), CA: filepath.Join(dir, certFile)}
}

// Of returns the directory of the authority that has issued a certificate, given its path, or "" if there is none.
func Of(cert string) string {
	dir := filepath.Dir(filepath.Dir(filepath.Dir(cert)))
	if _, err := os.Stat(filepath.Join(dir, keyFile)); cert == "" || err != nil {
		return ""
	}
	return dir
}

// Read returns the first certificate in a PEM file.
func Read(path string) (*x509.Certificate, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("cannot read the certificate: %w", err)
	}
	all := certificatesIn(content)
	if len(all) == 0 {
		return nil, fmt.Errorf("%s contains no certificate", path)
	}
	c, err := x509.ParseCertificate(all[0])
	if err != nil {
		return nil, fmt.Errorf("cannot read the certificate %s: %w", path, err)
	}
	return c, nil
}

// Fingerprint returns the SHA-256 of a certificate, by which a cluster knows it.
func Fingerprint(c *x509.Certificate) [sha256.Size]byte { return sha256.Sum256(c.Raw) }

// checkName refuses names that cannot be a part of a URI and of a path. Users may have others, such as a@example.com.
func checkName(kind Kind, name string) error {
	if kind == Node {
		return topology.CheckName("node", name)
	}
	if name == "" || strings.HasPrefix(name, ".") || strings.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`/\%?#*"`, r) }) {
		return fmt.Errorf("bad name %q for a certificate: want letters, digits and signs such as . - _ @, without spaces and slashes", name)
	}
	return nil
}

// addHosts makes a certificate valid for names and addresses.
func addHosts(template *x509.Certificate, hosts []string) error {
	for _, host := range hosts {
		ip := net.ParseIP(strings.Trim(host, "[]"))
		switch {
		case ip != nil && ip.IsUnspecified():
			return fmt.Errorf("%s is not an address that others can reach", host)
		case ip != nil:
			if !slices.ContainsFunc(template.IPAddresses, ip.Equal) {
				template.IPAddresses = append(template.IPAddresses, ip)
			}
		case host == "" || strings.ContainsFunc(host, func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`:/@\,`, r) }):
			return fmt.Errorf("%q is not a host: want a name or an address without a port, such as kv1 or 10.0.0.11", host)
		case !slices.Contains(template.DNSNames, host):
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	return nil
}
