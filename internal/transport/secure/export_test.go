package secure

import (
	"net/netip"
	"time"
)

// Bridged is bridged.
func Bridged(own, advertised []netip.Addr) bool { return bridged(own, advertised) }

// LookAgain makes the next handshake read the files, however lately that has been done.
func (s *TLS) LookAgain() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.looked = time.Time{}
}

// Occupy takes all turns to check a password, for good.
func (p *Passwords) Occupy() {
	for range checkedAtOnce {
		p.turns <- struct{}{}
	}
}
