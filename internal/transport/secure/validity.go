package secure

import "time"

// Validity is when a certificate or token begins and ends to be valid. The zero value never expires.
type Validity struct{ Since, Expires time.Time }

// shortLived is a lifetime so short that a program must do the renewals.
const shortLived = 26 * time.Hour

// ExpiresSoon reports whether people should be told of the expiry.
func (v Validity) ExpiresSoon(now time.Time) bool {
	return !v.Expires.IsZero() && v.Expires.Sub(now) <= expiryNotice && (v.Expires.Sub(v.Since) > shortLived || v.RenewalOverdue(now))
}

// RenewalOverdue reports whether the last third of the lifetime has begun. Programs such as cert-manager renew before that.
func (v Validity) RenewalOverdue(now time.Time) bool {
	return v.Expires.Sub(now) <= v.Expires.Sub(v.Since)/3
}

// Expiring returns when the certificate of the process or its authority expires, whichever is first, if that is soon.
func (s *TLS) Expiring(now time.Time) (at time.Time, ofAuthority, soon bool) {
	certificate, authority := s.Expiry()
	switch {
	case certificate.IsZero():
		return at, false, false
	case !authority.IsZero() && !authority.After(certificate):
		return authority, true, Validity{Expires: authority}.ExpiresSoon(now)
	}
	return certificate, false, Validity{s.identity().chain[0].NotBefore, certificate}.ExpiresSoon(now)
}
