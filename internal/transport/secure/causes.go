package secure

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/transport/kverror"
)

// tlsError returns why the TLS handshake with a peer failed. The peer is named by its address or host.
func (s *TLS) tlsError(peer string, err error) error {
	if err == nil {
		return nil
	}
	return &kverror.ConnectError{Sentence: s.tlsCause(peer, err), Cause: err}
}

func (s *TLS) tlsCause(peer string, err error) string {
	var (
		plain    tls.RecordHeaderError
		unusable *tls.CertificateVerificationError
		remote   *net.OpError
	)
	switch {
	case errors.As(err, &unusable):
		return s.certificateCause(peer, unusable)
	case errors.As(err, &remote) && remote.Op == "remote error":
		return s.refusalCause(peer, strings.TrimPrefix(remote.Err.Error(), "tls: "))
	case errors.As(err, &plain):
		return fmt.Sprintf("%s speaks plain text, and this process TLS: give both the same kind of `tls` settings", peer)
	case strings.Contains(err.Error(), "didn't provide a certificate"):
		return fmt.Sprintf("%s shows no certificate: give it one in its `tls` settings", peer)
	case kverror.IsTimeout(err), errors.Is(err, net.ErrClosed):
		return kverror.Silence(peer)
	case kverror.IsHangUp(err):
		return fmt.Sprintf("%s ended the connection during the TLS handshake: it may have no TLS, or be stopping", peer)
	}
	return fmt.Sprintf("%s and this process do not agree on TLS: %v", peer, err)
}

// certificateCause returns what is wrong with the certificate of a peer.
func (s *TLS) certificateCause(peer string, err *tls.CertificateVerificationError) string {
	var (
		invalid x509.CertificateInvalidError
		name    x509.HostnameError
		unknown x509.UnknownAuthorityError
		leaf    = err.UnverifiedCertificates[0]
	)
	switch {
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		switch c := invalid.Cert; {
		case !c.Equal(leaf):
			return fmt.Sprintf("%s shows a certificate whose certificate authority (CA), %s, is valid from %s to %s only: renew the CA", peer, c.Subject, day(c.NotBefore), day(c.NotAfter))
		case time.Now().Before(c.NotBefore):
			return fmt.Sprintf("%s shows a certificate that is not valid before %s: check the clocks of both machines", peer, day(c.NotBefore))
		default:
			return fmt.Sprintf("%s shows a certificate that expired on %s: renew it there", peer, day(c.NotAfter))
		}
	case errors.As(err, &invalid) && invalid.Reason == x509.IncompatibleUsage:
		return fmt.Sprintf("%s shows a certificate with the wrong extended key usage: issue one with serverAuth and clientAuth for processes, with clientAuth for clients", peer)
	case errors.As(err, &name):
		return fmt.Sprintf("%s shows a certificate that is not for %s but for %s: use an address that it is for, or issue one for this address", peer, name.Host, namesOf(leaf))
	case errors.As(err, &unknown):
		return fmt.Sprintf("%s shows a certificate from a certificate authority (CA) that this process does not trust, %s: add that CA to %s, or use a certificate from a trusted CA", peer, leaf.Issuer, s.authorityFile())
	}
	return fmt.Sprintf("%s shows a certificate that cannot be used: %v", peer, err.Err)
}

// refusalCause returns why a peer refuses the certificate of this process. alert is the text of the peer's
// TLS alert.
func (s *TLS) refusalCause(peer, alert string) string {
	if alert == "certificate required" && !s.hasCertificate() {
		return fmt.Sprintf("%s wants a certificate, and this process has none: give it one in its `tls` settings", peer)
	}
	if s.files == (TLSFiles{}) {
		return fmt.Sprintf("%s refuses the certificate of this process: %s", peer, alert)
	}
	id := s.identity()
	if len(id.chain) == 0 {
		return fmt.Sprintf("%s refuses a client without a certificate: %s", peer, alert)
	}
	if err := id.check(time.Now(), s.addresses); err != nil {
		return fmt.Sprintf("%s refuses the certificate of this process: %v", peer, err)
	}
	return fmt.Sprintf("%s refuses the certificate %s (%s): add its certificate authority (CA), %s, to the file of `tls.ca` there", peer, s.files.Cert, alert, id.chain[0].Issuer)
}

func (s *TLS) hasCertificate() bool {
	config := s.config()
	return config != nil && (len(config.Certificates) > 0 || config.GetClientCertificate != nil)
}

func (s *TLS) authorityFile() string {
	if s.files.CA == "" {
		return "those of this process"
	}
	return s.files.CA
}
