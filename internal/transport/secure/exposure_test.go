package secure_test

import (
	"net"
	"net/netip"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

func TestFindExposure(t *testing.T) {
	authority := pki.NewAuthority(t, "authority")
	files := pki.Write(t, authority.Issue(t), authority)
	for _, tc := range []struct {
		name, listen string
		files        secure.TLSFiles
		exposed      bool
	}{
		{"all interfaces", "0.0.0.0:0", secure.TLSFiles{}, true},
		{"loopback", "127.0.0.1:0", secure.TLSFiles{}, false},
		{"all interfaces with TLS", "0.0.0.0:0", files, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			l, err := net.Listen("tcp", tc.listen)
			if err != nil {
				t.Fatal(err)
			}
			defer l.Close()
			log := &logText{}
			s := pki.Open(t, tc.files, log)
			s.FindExposure(t.Context(), l, "192.0.2.1:7400")
			if s.Exposed() != tc.exposed || (log.count("without TLS") == 1) != tc.exposed {
				t.Errorf("exposed %v, and it logs %q", s.Exposed(), log.text.String())
			}
		})
	}
}

// A container is taken for one that only its neighbours reach if it is in networks of Docker's bridges and known by its
// address there.
func TestBridged(t *testing.T) {
	for _, tc := range []struct {
		name            string
		own, advertised []string
		want            bool
	}{
		{"compose", []string{"127.0.0.1", "172.18.0.5"}, []string{"172.18.0.5"}, true},
		{"two bridges", []string{"127.0.0.1", "172.18.0.5", "192.168.16.2", "fe80::1"}, []string{"192.168.16.2"}, true},
		{"kvctl dev container", []string{"127.0.0.1", "172.17.0.2"}, []string{"127.0.0.1"}, true},
		{"published ports", []string{"127.0.0.1", "172.17.0.2"}, []string{"10.0.0.11"}, false},
		{"the network of the machine", []string{"127.0.0.1", "172.17.0.1", "10.0.0.11"}, []string{"10.0.0.11"}, false},
		{"a network of several machines", []string{"127.0.0.1", "172.18.0.3", "10.0.1.4"}, []string{"10.0.1.4"}, false},
		{"an unknown name", []string{"127.0.0.1", "172.18.0.5"}, nil, false},
	} {
		parse := func(texts []string) (out []netip.Addr) {
			for _, s := range texts {
				out = append(out, netip.MustParseAddr(s))
			}
			return out
		}
		if got := secure.Bridged(parse(tc.own), parse(tc.advertised)); got != tc.want {
			t.Errorf("%s: %v", tc.name, got)
		}
	}
}
