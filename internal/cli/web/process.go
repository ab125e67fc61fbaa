package web

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/access"
	"github.com/kvasirdb/kvasir/internal/rpc"
	"github.com/kvasirdb/kvasir/internal/secure"
)

// Settings are those of a node or an orchestrator for its console.
type Settings struct {
	Console string `yaml:"console" help:"on: admin_listen serves web pages that show the cluster; off: it does not"`
	Grafana string `yaml:"console_grafana,omitempty" help:"URL that the console links to for longer curves; empty: none"`
}

// Defaults are the default settings.
var Defaults = Settings{Console: "on"}

// Validate returns an error that names every key with an impossible value.
func (s Settings) Validate() (err error) {
	if s.Console != "on" && s.Console != "off" {
		err = fmt.Errorf("console: %q: want on or off", s.Console)
	}
	if u, bad := url.Parse(s.Grafana); s.Grafana != "" && (bad != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https") {
		err = errors.Join(err, fmt.Errorf("console_grafana: %q: want a URL that begins with http:// or https://", s.Grafana))
	}
	return err
}

// Process is a node or an orchestrator that serves a console. Address is where it serves gRPC.
type Process struct {
	Name, Address, AdminListen, AdminAddress string
	TLS                                      secure.TLSFiles
	AdminTLS                                 bool
}

// For returns what makes the console of a process, or nil if the console is off. The console asks the cluster with the rights of the
// process, which are all, and shows each visitor a part of the answers.
func (s Settings) For(p Process) func(*access.Guard, rpc.Transport) http.Handler {
	if s.Console == "off" {
		return nil
	}
	return func(guard *access.Guard, transport rpc.Transport) http.Handler {
		cfg := Config{
			Name: p.Name, Endpoints: []string{p.Address}, Transport: transport, AnyHost: p.AdminTLS, Host: p.AdminAddress, Grafana: s.Grafana,
			OpenClient: func(ctx context.Context) (*client.Client, error) {
				return client.New(ctx, []string{p.Address}, client.WithTLSFiles(p.TLS.Cert, p.TLS.Key, p.TLS.CA), client.WithDialer(transport.Dial))
			},
			Viewer: func(r *http.Request) Viewer { return guard.Visitor(r.Context()) },
		}
		if p.AdminTLS {
			return New(cfg)
		}
		cfg.Viewer = func(r *http.Request) Viewer { return guard.Stranger(r.RemoteAddr) }
		cfg.NoValues = "Values need TLS, or kvctl console."
		// The port must not be a way to records for those whom the port for clients would keep out.
		if p.TLS != (secure.TLSFiles{}) || !onLoopback(p.AdminListen) {
			cfg.NoKeys = "this port does not ask who you are, so it neither shows keys nor reads or writes them: run kvctl console, or set admin_tls to on"
		}
		return New(cfg)
	}
}

func onLoopback(address string) bool {
	host, _, _ := net.SplitHostPort(address) // the setting has been checked
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.IsLoopback() || host == "localhost"
}
