package authority

import (
	"crypto/ecdsa"
	"crypto/x509"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

const year = 365 * 24 * time.Hour

func create(t *testing.T) *Authority {
	t.Helper()
	a, err := Create(filepath.Join(t.TempDir(), "tls"), "shop")
	if err != nil {
		t.Fatal(err)
	}
	return a
}

func issue(t *testing.T, a *Authority, kind Kind, name string, hosts ...string) *Certificate {
	t.Helper()
	c, err := a.Issue(kind, name, hosts, year)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// Processes accept what is issued as it is, and only its owner can read the keys.
func TestIssued(t *testing.T) {
	a := create(t)
	node := issue(t, a, Node, "kv1", "kv1", "10.0.0.11", "fd00::1")
	client := issue(t, a, Client, "alice@example.com")
	for _, address := range []string{"kv1:7400", "10.0.0.11:7400", "[fd00::1]:7400", "localhost:7400", "127.0.0.1:7400", "[::1]:7400"} {
		if err := node.Files.Verify(address); err != nil {
			t.Error(err)
		}
	}
	if err := node.Files.Verify("kv2:7400"); err == nil {
		t.Error("the certificate of kv1 is good for kv2")
	}
	if err := client.Files.Verify(); err != nil {
		t.Error(err)
	}
	if err := client.Files.Verify("localhost:7400"); err == nil || !strings.Contains(err.Error(), "serverAuth") {
		t.Errorf("a server with the certificate of a client: %v", err)
	}
	if node.URI != "spiffe://shop/node/kv1" || client.URI != "spiffe://shop/client/alice@example.com" {
		t.Errorf("the URIs are %s and %s", node.URI, client.URI)
	}
	for _, c := range []*Certificate{node, client} {
		if left := time.Until(c.Expires); left < year-time.Hour || left > year {
			t.Errorf("%s is valid for %s", c.Name, left)
		}
		if c.Renewed {
			t.Errorf("%s is called renewed", c.Name)
		}
	}
	for _, path := range []string{a.KeyFile(), node.Files.Key, client.Files.Key} {
		if info, err := os.Stat(path); err != nil || info.Mode() != 0o600 {
			t.Errorf("%s: mode %v, %v", path, info.Mode(), err)
		}
	}
}

func TestRenewal(t *testing.T) {
	a := create(t)
	first := issue(t, a, Node, "kv1", "kv1", "10.0.0.11")
	before, err := Read(first.Files.Cert)
	if err != nil {
		t.Fatal(err)
	}
	second := issue(t, a, Node, "kv1")
	after, err := Read(second.Files.Cert)
	if err != nil {
		t.Fatal(err)
	}
	if !second.Renewed || !slices.Equal(first.Hosts, second.Hosts) || first.Files != second.Files {
		t.Errorf("%+v was renewed as %+v", first, second)
	}
	if before.PublicKey.(*ecdsa.PublicKey).Equal(after.PublicKey) {
		t.Error("the renewed certificate has the old key")
	}
	if err := second.Files.Verify("kv1:7400", "10.0.0.11:7400"); err != nil {
		t.Error(err)
	}
	if third := issue(t, a, Node, "kv1", "kv9"); slices.Contains(third.Hosts, "kv1") || !slices.Contains(third.Hosts, "kv9") {
		t.Errorf("with other hosts it is for %v", third.Hosts)
	}
}

func TestAuthorityIsNeverReplaced(t *testing.T) {
	a := create(t)
	key, err := os.ReadFile(a.KeyFile())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Create(a.dir, "other"); !errors.Is(err, fs.ErrExist) {
		t.Errorf("a second authority: %v", err)
	}
	for _, gone := range []string{a.CertFile(), a.KeyFile()} {
		content, err := os.ReadFile(gone)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.Remove(gone); err != nil {
			t.Fatal(err)
		}
		if _, err := Create(a.dir, "other"); !errors.Is(err, fs.ErrExist) {
			t.Errorf("without %s: %v", gone, err)
		}
		if err := os.WriteFile(gone, content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if now, err := os.ReadFile(a.KeyFile()); err != nil || string(now) != string(key) {
		t.Errorf("the key of the authority has changed: %v", err)
	}
}

// While an authority is replaced, processes trust the old and the new one, in any order.
func TestTwoAuthorities(t *testing.T) {
	old, next := create(t), create(t)
	for _, both := range [][]byte{slices.Concat(old.trusted, next.trusted), slices.Concat(next.trusted, old.trusted)} {
		if err := os.WriteFile(next.CertFile(), both, 0o644); err != nil {
			t.Fatal(err)
		}
		a, err := Open(next.dir)
		if err != nil {
			t.Fatal(err)
		}
		c := issue(t, a, Node, "kv1", "kv1")
		oldClient := issue(t, old, Client, "alice")
		if err := (secure.TLSFiles{Cert: oldClient.Files.Cert, Key: oldClient.Files.Key, CA: c.Files.CA}).Verify(); err != nil {
			t.Error(err)
		}
		leaf, err := Read(c.Files.Cert)
		if err != nil {
			t.Fatal(err)
		}
		if err := leaf.CheckSignatureFrom(next.cert); err != nil {
			t.Error(err)
		}
	}
}

func TestBadInput(t *testing.T) {
	if _, err := Open(t.TempDir()); !errors.Is(err, ErrNone) {
		t.Errorf("an empty directory: %v", err)
	}
	for _, cluster := range []string{"", "a/b", "Shop", "a b"} {
		if _, err := Create(filepath.Join(t.TempDir(), "tls"), cluster); err == nil {
			t.Errorf("a cluster is named %q", cluster)
		}
	}
	a := create(t)
	if _, err := a.Issue(Node, "kv1", nil, year); !errors.Is(err, ErrNoHosts) {
		t.Errorf("a node without hosts: %v", err)
	}
	for _, host := range []string{"", "kv1:7400", "https://kv1", "kv1 kv2", "0.0.0.0", "::"} {
		if _, err := a.Issue(Node, "kv1", []string{host}, year); err == nil {
			t.Errorf("%q is taken for a host", host)
		}
	}
	for _, name := range []string{"", "..", "../x", "a/b", ".x", "a b", "é"} {
		for _, kind := range []Kind{Node, Client} {
			if _, err := a.Issue(kind, name, []string{"h"}, year); err == nil {
				t.Errorf("a %s is named %q", kind, name)
			}
		}
	}
	if entries, err := os.ReadDir(a.dir); err != nil || len(entries) != 2 {
		t.Errorf("bad input has left %v, %v", entries, err)
	}
	stranger := create(t)
	if err := os.WriteFile(a.CertFile(), stranger.trusted, 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(a.dir); err == nil || !strings.Contains(err.Error(), "does not go with") {
		t.Errorf("the certificate of another authority: %v", err)
	}
}

// A certificate never outlives its authority, since nobody would accept it then.
func TestEndOfAuthority(t *testing.T) {
	a := create(t)
	c, err := a.Issue(Client, "alice", nil, 20*year)
	if err != nil || !c.Expires.Equal(a.Expires) {
		t.Errorf("it expires %v, and the authority %v: %v", c.Expires, a.Expires, err)
	}
	leaf, err := Read(c.Files.Cert)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(a.cert)
	if _, err := leaf.Verify(x509.VerifyOptions{Roots: roots, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}); err != nil {
		t.Error(err)
	}
}
