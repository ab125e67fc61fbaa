package secure

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"time"
)

// TLSFiles names the PEM files of a process. The zero value means no TLS. With TLS both sides of a connection
// need a certificate that the authority has signed.
type TLSFiles struct {
	Cert string `yaml:"cert" help:"PEM file with this process's certificate; read again when it changes"`
	Key  string `yaml:"key" help:"PEM file with the certificate's key; read again when it changes"`
	CA   string `yaml:"ca" help:"PEM file with the certificate authority (CA) that signs all certificates, or with several CAs; read again when it changes"`
	// PeerCA is for nodes and orchestrators. If it is set, only certificates that it has signed are those of nodes and
	// orchestrators. Otherwise the URI of a certificate says that.
	PeerCA string `yaml:"peer_ca,omitempty" help:"PEM file with a certificate authority (CA) that signs only the certificates of nodes and orchestrators; default: the URI in a certificate distinguishes them from users"`
}

// Check returns an error unless all files or none are named. PeerCA may be missing.
func (f TLSFiles) Check() error {
	if f != (TLSFiles{}) && (f.Cert == "" || f.Key == "" || f.CA == "") {
		return errors.New("TLS needs a certificate, a key and a certificate authority (CA): name all three files or none")
	}
	return nil
}

// CheckClient is Check for clients. Those that show a token or a password need only the authority.
func (f TLSFiles) CheckClient() error {
	if f == (TLSFiles{CA: f.CA}) {
		return nil
	}
	return f.Check()
}

// Verify reads the files and returns an error if others would refuse the certificate. addresses are the
// host:port at which others reach this process. A client has none.
func (f TLSFiles) Verify(addresses ...string) error {
	if err := f.Check(); f == (TLSFiles{}) || err != nil {
		return err
	}
	id, err := f.load()
	if err != nil {
		return err
	}
	return id.check(time.Now(), addresses)
}

// While a certificate and its key are being replaced, one after the other, they do not fit together for a moment. The
// files are then read again after a pause, until too much time has passed.
const (
	replacePause = 10 * time.Millisecond
	replaceTime  = 250 * time.Millisecond
)

// load reads the files when a process starts.
func (f TLSFiles) load() (*Identity, error) {
	for began := time.Now(); ; time.Sleep(replacePause) {
		content, err := f.read()
		if err != nil {
			return nil, err
		}
		id, err := content.parse(f)
		if err == nil || time.Since(began) > replaceTime {
			return id, err
		}
	}
}

// pemFiles is the content of the files.
type pemFiles struct{ cert, key, ca, peerCA string }

func (f TLSFiles) read() (pemFiles, error) {
	var content pemFiles
	for _, file := range []struct {
		what, path string
		to         *string
	}{{"certificate", f.Cert, &content.cert}, {"key", f.Key, &content.key}, {"certificate authority (CA)", f.CA, &content.ca}, {"certificate authority (CA) of nodes and orchestrators", f.PeerCA, &content.peerCA}} {
		if file.path == "" {
			continue
		}
		b, err := os.ReadFile(file.path)
		if err != nil {
			return content, fmt.Errorf("cannot read the TLS %s: %w", file.what, err)
		}
		if len(bytes.TrimSpace(b)) == 0 {
			return content, fmt.Errorf("cannot read the TLS %s: %s is empty", file.what, file.path)
		}
		*file.to = string(b)
	}
	return content, nil
}

// Identity is a certificate with its key, and the authorities that this process trusts.
type Identity struct {
	files   TLSFiles
	content pemFiles
	config  *tls.Config
	// chain is the certificate and, after it, those between it and an authority.
	chain       []*x509.Certificate
	authorities []*x509.Certificate
	// processAuthorities are those of TLSFiles.PeerCA.
	processAuthorities []*x509.Certificate
	// cluster is the one for which the certificate is that of a process, or "".
	cluster string
}

func (content pemFiles) parse(f TLSFiles) (*Identity, error) {
	id := &Identity{files: f, content: content}
	id.authorities = certificatesIn(content.ca)
	id.processAuthorities = certificatesIn(content.peerCA)
	roots := poolOf(slices.Concat(id.authorities, id.processAuthorities))
	for _, file := range []struct {
		path  string
		found []*x509.Certificate
	}{{f.CA, id.authorities}, {f.PeerCA, id.processAuthorities}} {
		if file.path != "" && len(file.found) == 0 {
			return nil, fmt.Errorf("cannot read the TLS certificate authority (CA): %s holds no certificate", file.path)
		}
	}
	id.config = &tls.Config{
		RootCAs:    roots,
		ClientCAs:  roots,
		ClientAuth: tls.RequireAndVerifyClientCert,
		MinVersion: tls.VersionTLS13,
		// A resumed session would not notice that certificates or authorities have been replaced.
		SessionTicketsDisabled: true,
	}
	if f.Cert == "" {
		return id, nil
	}
	pair, err := tls.X509KeyPair([]byte(content.cert), []byte(content.key))
	if err != nil {
		return nil, fmt.Errorf("the TLS key %s does not go with the certificate %s: %w", f.Key, f.Cert, err)
	}
	for _, der := range pair.Certificate {
		c, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, fmt.Errorf("cannot read the TLS certificate %s: %w", f.Cert, err)
		}
		id.chain = append(id.chain, c)
	}
	id.cluster = clusterOf(id.chain[0])
	id.config.Certificates = []tls.Certificate{pair}
	// By default a client does not send a certificate if the server does not know its authority. The server could then only
	// report a missing certificate, not the real problem.
	id.config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	return id, nil
}

func poolOf(certificates []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, c := range certificates {
		pool.AddCert(c)
	}
	return pool
}

// certificatesIn returns the certificates in the content of a PEM file.
func certificatesIn(content string) (found []*x509.Certificate) {
	for rest := []byte(content); ; {
		var block *pem.Block
		if block, rest = pem.Decode(rest); block == nil {
			return found
		}
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			found = append(found, c)
		}
	}
}

// check returns why others would refuse the certificate, or nil. A client, which has no addresses, needs a
// certificate only to connect to others, not to serve.
func (id *Identity) check(now time.Time, addresses []string) error {
	if len(id.chain) == 0 {
		return nil
	}
	leaf, file := id.chain[0], id.files.Cert
	switch {
	case now.Before(leaf.NotBefore):
		return fmt.Errorf("the TLS certificate %s is not valid before %s: check the clock of this machine, or wait", file, day(leaf.NotBefore))
	case now.After(leaf.NotAfter):
		return fmt.Errorf("the TLS certificate %s expired on %s: renew it", file, day(leaf.NotAfter))
	}
	verify := func(usage x509.ExtKeyUsage) error { return id.verify(now, id.config.RootCAs, usage) }
	if err := verify(x509.ExtKeyUsageAny); err != nil {
		return fmt.Errorf("the TLS certificate %s is not signed by a valid certificate authority (CA) in %s: %w", file, id.files.CA, err)
	}
	if verify(x509.ExtKeyUsageClientAuth) != nil {
		return fmt.Errorf("the TLS certificate %s may not be used by clients: issue one whose extended key usage has clientAuth", file)
	}
	if len(addresses) == 0 {
		return nil
	}
	if verify(x509.ExtKeyUsageServerAuth) != nil {
		return fmt.Errorf("the TLS certificate %s may not be used by servers: issue one whose extended key usage has serverAuth", file)
	}
	for _, address := range addresses {
		host, _, err := net.SplitHostPort(address)
		if err == nil && leaf.VerifyHostname(host) != nil {
			return fmt.Errorf("the TLS certificate %s is not for %s, where others reach this process, but for %s: issue one with that name, or advertise another address", file, host, namesOf(leaf))
		}
	}
	return nil
}

// verify returns an error unless some authorities have signed the certificate for a usage.
func (id *Identity) verify(now time.Time, authorities *x509.CertPool, usage x509.ExtKeyUsage) error {
	_, err := id.chain[0].Verify(x509.VerifyOptions{Roots: authorities, Intermediates: poolOf(id.chain[1:]), CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{usage}})
	return err
}

// notAProcess returns why others take the certificate for that of a user, or "".
func (id *Identity) notAProcess(now time.Time) string {
	if len(id.processAuthorities) == 0 {
		if id.cluster == "" {
			return fmt.Sprintf("its certificate %s has no URI such as spiffe://CLUSTER/node/NAME: issue one with kvctl tls issue node", id.files.Cert)
		}
		return ""
	}
	if id.verify(now, poolOf(id.processAuthorities), x509.ExtKeyUsageAny) != nil {
		return fmt.Sprintf("its certificate %s is not signed by the certificate authority (CA) of nodes and orchestrators, %s: issue one that is", id.files.Cert, id.files.PeerCA)
	}
	return ""
}

// ends returns when the certificate and its authority expire. If several authorities have signed the
// certificate, the one that expires last counts.
func (id *Identity) ends() (certificate, authority time.Time) {
	for i, c := range id.chain {
		if i == 0 || c.NotAfter.Before(certificate) {
			certificate = c.NotAfter
		}
	}
	signed := func(a *x509.Certificate) bool {
		return slices.ContainsFunc(id.chain, func(c *x509.Certificate) bool { return c.CheckSignatureFrom(a) == nil })
	}
	all := slices.Concat(id.authorities, id.processAuthorities)
	candidates := slices.DeleteFunc(slices.Clone(all), func(a *x509.Certificate) bool { return !signed(a) })
	if len(candidates) == 0 {
		candidates = all
	}
	for _, a := range candidates {
		if a.NotAfter.After(authority) {
			authority = a.NotAfter
		}
	}
	return certificate, authority
}

// namesOf returns the names and addresses that a certificate is for.
func namesOf(c *x509.Certificate) string {
	names := slices.Clone(c.DNSNames)
	for _, ip := range c.IPAddresses {
		names = append(names, ip.String())
	}
	if len(names) == 0 {
		return "no name at all"
	}
	return strings.Join(names, ", ")
}

// day formats a time for people.
func day(t time.Time) string { return t.UTC().Format("2006-01-02 15:04 MST") }
