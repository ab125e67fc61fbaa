package rpc

import (
	"crypto/tls"
	"crypto/x509"

	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// PeerTLS returns the configuration for connections to another cluster, whose authority has some certificates. Without any, it is nil.
func PeerTLS(authorityPEM string) *tls.Config {
	if authorityPEM == "" {
		return nil
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(authorityPEM))
	return &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS13}
}

// ToPeer returns a transport to another cluster, for the user of a token there.
func ToPeer(dial Dialer, authorityPEM, token string) Transport {
	t := Transport{Dial: dial}
	if config := PeerTLS(authorityPEM); config != nil {
		t.Security, t.Login = secure.FixedTLS(config), secure.Login{Token: token}
	}
	return t
}
