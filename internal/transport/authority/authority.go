// Package authority is the certificate authority (CA) of a cluster: it issues the TLS certificates of nodes, orchestrators
// and users, and keeps them in a directory with its own. It never replaces an authority, and does not know which users the
// cluster has.
package authority

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
)

// DefaultCluster is the name of the cluster in certificates, unless the authority was created for another one.
const DefaultCluster = "kvasir"

// Files in the directory of an authority. Processes and clients need the first one, and only the authority the second one.
const (
	certFile = "ca.pem"
	keyFile  = "ca.key"
)

const (
	// lifetime is that of an authority.
	lifetime = 10 * 365 * 24 * time.Hour
	// clockSkew is how far the clocks of other machines may be behind when a new certificate is first used.
	clockSkew = time.Hour
)

// ErrNone is returned if there is no authority in a directory.
var ErrNone = errors.New("no certificate authority (CA)")

// Authority signs the certificates of one cluster.
type Authority struct {
	dir string
	// Cluster is the name of the cluster in the URIs of certificates.
	Cluster string
	// Expires is when the authority and all that it has signed become invalid.
	Expires time.Time

	cert *x509.Certificate
	key  crypto.PrivateKey
	// trusted is the content of certFile. While an authority is being replaced, it contains both.
	trusted []byte
}

// Create creates an authority in a directory. It returns an error that matches fs.ErrExist if there is one already, or a
// part of one.
func Create(dir, cluster string) (*Authority, error) {
	if err := topology.CheckName("cluster", cluster); err != nil {
		return nil, err
	}
	if strings.ToLower(cluster) != cluster {
		return nil, fmt.Errorf("bad cluster name %q: want lower case, because the name becomes part of URIs", cluster)
	}
	for _, name := range []string{keyFile, certFile} {
		if _, err := os.Lstat(filepath.Join(dir, name)); !errors.Is(err, fs.ErrNotExist) {
			return nil, errExists(dir, err)
		}
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "Kvasir authority of " + cluster}, URIs: []*url.URL{{Scheme: "spiffe", Host: cluster}},
		NotBefore: now.Add(-clockSkew), NotAfter: now.Add(lifetime),
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	private, err := encodeKey(key)
	if err != nil {
		return nil, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the directory of the certificate authority (CA): %w", err)
	}
	// The key comes first: another Create at the same time then fails before it has written anything.
	if err := writeNew(filepath.Join(dir, keyFile), private, 0o600); err != nil {
		return nil, errExists(dir, err)
	}
	if err := writeNew(filepath.Join(dir, certFile), encode("CERTIFICATE", der), 0o644); err != nil {
		return nil, err
	}
	return Open(dir)
}

func errExists(dir string, err error) error {
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("cannot create a certificate authority (CA): %w", err)
	}
	return fmt.Errorf("there is already a certificate authority (CA) in %s, which is never replaced: %w", dir, fs.ErrExist)
}

// Open returns the authority in a directory, or an error that matches ErrNone. Authorities that other programs have made
// will do, too.
func Open(dir string) (*Authority, error) {
	trusted, err := os.ReadFile(filepath.Join(dir, certFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("there is %w in %s", ErrNone, dir)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the certificate authority (CA): %w", err)
	}
	private, err := os.ReadFile(filepath.Join(dir, keyFile))
	if err != nil {
		return nil, fmt.Errorf("cannot read the key of the certificate authority (CA): %w", err)
	}
	a := &Authority{dir: dir, Cluster: DefaultCluster, trusted: trusted}
	for _, der := range certificatesIn(trusted) {
		pair, err := tls.X509KeyPair(encode("CERTIFICATE", der), private)
		if err == nil {
			a.cert, a.key = pair.Leaf, pair.PrivateKey
			break
		}
	}
	if a.cert == nil {
		return nil, fmt.Errorf("%s does not go with any certificate in %s", filepath.Join(dir, keyFile), filepath.Join(dir, certFile))
	}
	a.Expires = a.cert.NotAfter
	for _, u := range a.cert.URIs {
		if u.Scheme == "spiffe" {
			a.Cluster = u.Host
		}
	}
	return a, nil
}

// CertFile returns the path of the authority's certificate, which everybody may know.
func (a *Authority) CertFile() string { return filepath.Join(a.dir, certFile) }

// KeyFile returns the path of the authority's key. Who has it can issue certificates.
func (a *Authority) KeyFile() string { return filepath.Join(a.dir, keyFile) }

// writeNew writes a file that must not exist yet.
func writeNew(path string, content []byte, mode fs.FileMode) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, mode)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	return errors.Join(err, f.Sync(), f.Close())
}

func encode(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

func encodeKey(key *ecdsa.PrivateKey) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	return encode("PRIVATE KEY", der), err
}

// certificatesIn returns the certificates in a PEM file, in DER.
func certificatesIn(content []byte) (out [][]byte) {
	for {
		var block *pem.Block
		if block, content = pem.Decode(content); block == nil {
			return out
		}
		if block.Type == "CERTIFICATE" {
			out = append(out, block.Bytes)
		}
	}
}
