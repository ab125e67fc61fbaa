package process

import (
	"fmt"
	"net"
	"net/netip"
	"reflect"
	"strings"

	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Exposure is the setting that lets a process without TLS serve other machines.
type Exposure struct {
	Insecure string `yaml:"insecure,omitempty" onoff:"true" bare:"on" help:"on: without TLS, other machines may connect, and can read and change everything; off: without TLS, the process may listen only on loopback"`
}

// IsInsecure reports whether a process with these TLS files may serve other machines without TLS.
func (e Exposure) IsInsecure(tls secure.TLSFiles) bool {
	return e.Insecure == "on" && tls == (secure.TLSFiles{})
}

// CheckExposure returns an error if other machines could connect to a process without TLS, and its operator has not allowed that.
// cfg points to all settings of the process, and envPrefix begins the names of its variables.
//
// The process is refused instead of being moved to loopback. One that advertises 127.0.0.1 may still have clients on other machines,
// and a roll, which only validates the settings, would cut them off unnoticed.
func (e Exposure) CheckExposure(cfg any, tls secure.TLSFiles, envPrefix string) error {
	switch {
	case e.Insecure != "" && e.Insecure != "on" && e.Insecure != "off":
		return fmt.Errorf("insecure: %q: want on or off", e.Insecure)
	case e.Insecure == "on", tls != (secure.TLSFiles{}):
		return nil
	}
	var open []string
	for _, f := range fields(reflect.ValueOf(cfg).Elem(), "") {
		host, _, isListen := f.listensAt()
		if isListen && !isLoopback(host) {
			open = append(open, fmt.Sprintf("%s is %s", f.key, f.value))
		}
	}
	if len(open) == 0 {
		return nil
	}
	return fmt.Errorf(`other machines could connect without TLS, and read and change everything: %s. Do one of these:
  - protect the cluster with TLS: set tls.cert, tls.key and tls.ca (kvctl cluster prepare writes them for a new cluster)
  - serve only this machine: use the host 127.0.0.1 in these settings
  - if you trust every machine that can reach this one: add "insecure: on" to the configuration file, or start with %sINSECURE=on
If you are upgrading, see the upgrade step "run processes without TLS" in docs/CHANGELOG.md`, strings.Join(open, ", "), envPrefix)
}

// listensAt returns the address in a setting on which the process listens. ok is false for all other settings, and if the address is
// empty or malformed.
func (f field) listensAt() (host, port string, ok bool) {
	address, isText := f.value.Interface().(string)
	if !isText || !strings.HasSuffix(f.key, "listen") {
		return "", "", false
	}
	host, port, err := net.SplitHostPort(address)
	return host, port, err == nil
}

// isLoopback reports whether only this machine can connect to a host. No name but localhost counts, because a name may resolve to
// another address by the time that the process listens.
func isLoopback(host string) bool {
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return strings.EqualFold(host, "localhost")
	}
	return ip.IsLoopback()
}
