package chaos

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// issuers sign the certificates of a run in turn: to renew them is to go from one to the other.
var issuers = []string{"first", "second"}

// untilRead is more than it takes until a changed file is read again.
const untilRead = 2 * time.Second

// tlsFiles are those that all processes and clients use. Those of an issuer lie in a directory
// below.
func tlsFiles(dir string, issuer ...string) secure.TLSFiles {
	dir = filepath.Join(append([]string{dir, "tls"}, issuer...)...)
	return secure.TLSFiles{Cert: filepath.Join(dir, "cert.pem"), Key: filepath.Join(dir, "key.pem"), CA: filepath.Join(dir, "ca.pem")}
}

// issueAll has each issuer sign a certificate for all machines, and puts that of the first in
// place.
func issueAll(t *testing.T, dir string) {
	t.Helper()
	var ips []net.IP
	for _, m := range newWorld(dir, nil).machines() {
		ips = append(ips, net.ParseIP(m.ip))
	}
	for _, name := range issuers {
		files := tlsFiles(dir, name)
		if err := os.MkdirAll(filepath.Dir(files.CA), 0o700); err != nil {
			t.Fatal(err)
		}
		authority := pki.NewAuthority(t, name)
		pki.Replace(t, files, authority.Issue(t, func(c *x509.Certificate) { c.IPAddresses = ips }), authority)
	}
	if err := errors.Join(trust(dir, issuers[0]), useCertificate(dir, issuers[0])); err != nil {
		t.Fatal(err)
	}
}

// trust has everybody trust some issuers and no others.
func trust(dir string, names ...string) error {
	var all []byte
	for _, name := range names {
		b, err := os.ReadFile(tlsFiles(dir, name).CA)
		if err != nil {
			return err
		}
		all = append(all, b...)
	}
	return replace(tlsFiles(dir).CA, all)
}

// useCertificate gives everybody the certificate of an issuer. Between its two files there is a
// moment in which they do not match.
func useCertificate(dir, name string) error {
	from, to := tlsFiles(dir, name), tlsFiles(dir)
	key, err1 := os.ReadFile(from.Key)
	cert, err2 := os.ReadFile(from.Cert)
	return errors.Join(err1, err2, replace(to.Key, key), replace(to.Cert, cert))
}

func replace(path string, content []byte) error {
	if err := os.WriteFile(path+".next", content, 0o600); err != nil {
		return err
	}
	return os.Rename(path+".next", path)
}

// renew changes the authority of all certificates while everything runs: first both are
// trusted, then there are new certificates, then the old authority is trusted no longer.
func renew(w *world, _ *rand.Rand) (string, func() error, error) {
	old, next := issuers[w.issuer], issuers[1-w.issuer]
	w.issuer = 1 - w.issuer
	if err := trust(w.dir, old, next); err != nil {
		return "", nil, err
	}
	time.Sleep(untilRead)
	return "from the " + old + " authority to the " + next, func() error {
		if err := trust(w.dir, next); err != nil {
			return err
		}
		time.Sleep(untilRead)
		for _, m := range w.machines() {
			if err := m.answers(tlsFiles(w.dir, next)); err != nil {
				w.log.wrong("%s does not let a renewed certificate in: %v", m.name, err)
			}
			former := tlsFiles(w.dir, old)
			former.CA = tlsFiles(w.dir, next).CA // it is the server that is to refuse
			if m.answers(former) == nil {
				w.log.wrong("%s lets a certificate in whose authority it was told to forget", m.name)
			}
		}
		return nil
	}, useCertificate(w.dir, next)
}

// answers returns why a machine does not answer a new client that shows a certificate.
func (m *machine) answers(files secure.TLSFiles) error {
	security, err := files.Open(slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	cc, err := rpc.Transport{Dial: rpc.NetDialer, Security: security}.NewConn(m.address())
	if err != nil {
		return err
	}
	defer cc.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	status := adminv1.NewStatusServiceClient(cc)
	if m.isNode() {
		_, err = status.GetNodeStatus(ctx, &adminv1.GetNodeStatusRequest{})
	} else {
		_, err = status.GetOrchestratorStatus(ctx, &adminv1.GetOrchestratorStatusRequest{})
	}
	if err != nil {
		return fmt.Errorf("%s: %w", m.address(), err)
	}
	return nil
}
