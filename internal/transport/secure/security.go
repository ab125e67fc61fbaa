// Package secure is mutual TLS and authentication. It loads and reloads certificates, performs TLS handshakes, explains why
// one failed, and checks passwords. It never opens a connection, issues a certificate or authorizes a call: see packages
// rpc, authority and access.
package secure

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// TLS secures the connections of a process. Both sides need a certificate. The files are read again when
// they change, so renewing a certificate needs no restart. Existing connections keep the old one. The zero
// value means plain text.
type TLS struct {
	files TLSFiles
	// addresses are the host:port at which others reach this process. A client has none.
	addresses []string
	// logger may be nil.
	logger   *slog.Logger
	refusals Repeats
	fixed    *tls.Config // of a client that brought no files
	// access is the topologyv1.AccessMode of the cluster, and 0 for clients. See CheckAccess.
	access atomic.Int32
	// revoked is what Refuse sets.
	revoked atomic.Pointer[func([sha256.Size]byte) bool]
	// exposed is what Exposed returns.
	exposed atomic.Bool

	// current is the certificate in use. It changes while mu is held.
	current atomic.Pointer[Identity]
	mu      struct {
		sync.Mutex
		looked  time.Time // when the files were read last
		refused string    // why what they hold is not used, if it is not
	}
}

// reloadInterval is the least time between two readings of the files.
const reloadInterval = time.Second

// Open reads the files. Without any, connections are in plain text. addresses are the host:port at which
// others reach this process. A client has none.
func (f TLSFiles) Open(logger *slog.Logger, addresses ...string) (*TLS, error) {
	check := f.Check
	if len(addresses) == 0 {
		check = f.CheckClient
	}
	if err := check(); err != nil {
		return nil, err
	}
	if f == (TLSFiles{}) {
		return &TLS{logger: logger}, nil
	}
	id, err := f.load()
	if err != nil {
		return nil, err
	}
	s := &TLS{files: f, addresses: addresses, logger: logger}
	s.current.Store(id)
	s.mu.looked = time.Now()
	if err := id.check(time.Now(), addresses); err != nil {
		logger.Error("others will refuse this process's certificate", "reason", err)
	}
	return s, nil
}

// FixedTLS returns a TLS whose configuration never changes. Nil means plain text.
func FixedTLS(config *tls.Config) *TLS { return &TLS{fixed: config} }

// CheckAccess says whether the cluster checks who may do what. Once it does, clients without a certificate may connect
// to this process, since they can show a token or a password. When it is on, this process connects to no others than
// nodes and orchestrators.
func (s *TLS) CheckAccess(mode topologyv1.AccessMode) { s.access.Store(int32(mode)) }

// accessOn reports whether the cluster refuses what users may not do.
func (s *TLS) accessOn() bool {
	return topologyv1.AccessMode(s.access.Load()) == topologyv1.AccessMode_ACCESS_MODE_ON
}

// NotAProcess returns why other processes take this one for a user, or "".
func (s *TLS) NotAProcess() string {
	if s.files == (TLSFiles{}) {
		return "it has no TLS certificate: set tls.cert, tls.key and tls.ca"
	}
	return s.identity().notAProcess(time.Now())
}

// Cluster returns the cluster that the URI of this process's certificate names, if that tells processes from users.
func (s *TLS) Cluster() string {
	if id := s.InUse(); id != nil && len(id.processAuthorities) == 0 {
		return id.cluster
	}
	return ""
}

// config returns what the next handshake uses, or nil for plain text.
func (s *TLS) config() *tls.Config {
	if s.files == (TLSFiles{}) {
		return s.fixed
	}
	return s.identity().config
}

// identity returns the certificate in the files, or the last one that could be used. Handshakes wait while
// the files are read, because they might fail with the old certificate.
func (s *TLS) identity() *Identity {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	if now.Sub(s.mu.looked) < reloadInterval {
		return s.current.Load()
	}
	s.mu.looked = now
	next, err := s.renewed(now)
	switch {
	case err != nil && err.Error() != s.mu.refused:
		s.mu.refused = err.Error()
		end, _ := s.current.Load().ends()
		s.logger.Warn("the TLS files have changed and cannot be used: this process keeps the certificate that it has",
			"reason", err, "expires", day(end))
	case err == nil && next != s.current.Load():
		s.current.Store(next)
		certificate, authority := next.ends()
		s.logger.Info("the TLS files have changed and are in use", "certificate_expires", day(certificate), "authority_expires", day(authority))
	}
	if err == nil {
		s.mu.refused = ""
	}
	return s.current.Load()
}

// renewed returns the certificate in the files, unless it cannot be used and the present one can: somebody
// may be replacing the files at this moment.
func (s *TLS) renewed(now time.Time) (*Identity, error) {
	content, err := s.files.read()
	if err != nil || content == s.current.Load().content {
		return s.current.Load(), err
	}
	next, err := content.parse(s.files)
	if err != nil {
		return nil, err
	}
	if err := next.check(now, s.addresses); err != nil && s.current.Load().check(now, s.addresses) == nil {
		return nil, err
	}
	return next, nil
}

// Expiry returns when the certificate of the process and its authority expire. Both are zero without TLS files.
func (s *TLS) Expiry() (certificate, authority time.Time) {
	if s.files == (TLSFiles{}) {
		return certificate, authority
	}
	return s.identity().ends()
}

// How long before a certificate expires the log says so, and how often.
const (
	expiryNotice   = 14 * 24 * time.Hour
	expiryReminder = 24 * time.Hour
)

// Watch logs once a day that a certificate or an authority will expire soon, until ctx ends.
func (s *TLS) Watch(ctx context.Context) {
	if s.files == (TLSFiles{}) {
		return
	}
	var said time.Time
	for {
		if now := time.Now(); now.Sub(said) >= expiryReminder && s.remind(now) {
			said = now
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Hour):
		}
	}
}

// remind reports whether it has logged anything.
func (s *TLS) remind(now time.Time) bool {
	logged := false
	certificate, authority := s.identity().ends()
	for _, c := range []struct {
		what, file string
		end        time.Time
	}{{"certificate", s.files.Cert, certificate}, {"certificate authority (CA)", s.files.CA, authority}} {
		left := c.end.Sub(now)
		switch {
		case left > expiryNotice:
			continue
		case left > 0:
			s.logger.Warn("the TLS "+c.what+" expires soon: renew it, the new file is used without a restart", "file", c.file, "expires", day(c.end), "days_left", int(left.Hours()/24))
		default:
			s.logger.Error("the TLS "+c.what+" has expired and new connections fail: renew it, the new file is used without a restart", "file", c.file, "expired", day(c.end))
		}
		logged = true
	}
	return logged
}
