// Package pki issues certificates for tests.
package pki

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Authority signs certificates.
type Authority struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	// PEM is its own certificate.
	PEM []byte
}

// Pair is a certificate and its key in PEM.
type Pair struct{ Cert, Key []byte }

// NewAuthority makes an authority that is valid for a year, or as change says.
func NewAuthority(t testing.TB, name string, change ...func(*x509.Certificate)) *Authority {
	t.Helper()
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(365 * 24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	for _, c := range change {
		c(template)
	}
	key := newKey(t)
	der := sign(t, template, template, key, key)
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	return &Authority{cert, key, encode("CERTIFICATE", der)}
}

// Issue signs a certificate for 127.0.0.1 that servers and clients may use for 90 days, or
// as change says.
func (a *Authority) Issue(t testing.TB, change ...func(*x509.Certificate)) Pair {
	t.Helper()
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "process"}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(90 * 24 * time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, KeyUsage: x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	for _, c := range change {
		c(template)
	}
	key := newKey(t)
	der := sign(t, template, a.cert, key, a.key)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		t.Fatal(err)
	}
	return Pair{encode("CERTIFICATE", der), encode("PRIVATE KEY", private)}
}

// Write stores a pair and the authorities to trust in a directory of their own.
func Write(t testing.TB, p Pair, trusted ...*Authority) secure.TLSFiles {
	t.Helper()
	dir := t.TempDir()
	files := secure.TLSFiles{Cert: filepath.Join(dir, "cert.pem"), Key: filepath.Join(dir, "key.pem"), CA: filepath.Join(dir, "ca.pem")}
	Replace(t, files, p, trusted...)
	return files
}

// Replace puts others in the place of files, each in one step.
func Replace(t testing.TB, files secure.TLSFiles, p Pair, trusted ...*Authority) {
	t.Helper()
	var authorities []byte
	for _, a := range trusted {
		authorities = append(authorities, a.PEM...)
	}
	for _, f := range []struct {
		path    string
		content []byte
	}{{files.CA, authorities}, {files.Key, p.Key}, {files.Cert, p.Cert}} {
		next := f.path + ".next"
		if err := os.WriteFile(next, f.content, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Rename(next, f.path); err != nil {
			t.Fatal(err)
		}
	}
}

// Open opens files for a process that others reach at 127.0.0.1.
func Open(t testing.TB, files secure.TLSFiles, log io.Writer) *secure.TLS {
	t.Helper()
	s, err := files.Open(slog.New(slog.NewTextHandler(log, nil)), "127.0.0.1:1")
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func newKey(t testing.TB) *ecdsa.PrivateKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func sign(t testing.TB, template, parent *x509.Certificate, key, by *ecdsa.PrivateKey) []byte {
	t.Helper()
	der, err := x509.CreateCertificate(rand.Reader, template, parent, &key.PublicKey, by) // it draws a serial number
	if err != nil {
		t.Fatal(err)
	}
	return der
}

func encode(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}
