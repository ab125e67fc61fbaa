package console

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Settings are those of a node or an orchestrator for its console.
type Settings struct {
	Console string `yaml:"console" onoff:"true" help:"on: admin_listen serves web pages that show the cluster; off: it does not"`
	Data    string `yaml:"console_data,omitempty" onoff:"true" help:"who may read and write records in the console without admin_tls; auto: everybody, if listen and admin_listen are on loopback; on: everybody; neither applies in a cluster with TLS; off: nobody, even with admin_tls"`
	Grafana string `yaml:"console_grafana,omitempty" help:"URL that the console links to for charts of longer periods; empty: none"`
}

// Defaults are the default settings.
var Defaults = Settings{Console: "on", Data: "auto"}

// Validate returns an error that names every key with an impossible value.
func (s Settings) Validate() (err error) {
	if s.Console != "on" && s.Console != "off" {
		err = fmt.Errorf("console: %q: want on or off", s.Console)
	}
	if !slices.Contains([]string{"", "auto", "on", "off"}, s.Data) {
		err = errors.Join(err, fmt.Errorf("console_data: %q: want auto, on or off", s.Data))
	}
	if u, bad := url.Parse(s.Grafana); s.Grafana != "" && (bad != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https") {
		err = errors.Join(err, fmt.Errorf("console_grafana: %q: want a URL that begins with http:// or https://", parse.HidePasswords(s.Grafana)))
	} else if parse.HidePasswords(s.Grafana) != s.Grafana {
		err = errors.Join(err, errors.New("console_grafana: the URL contains a password, which every visitor of the console would get: remove it"))
	}
	return err
}

// Process is a node or an orchestrator that serves a console. It serves gRPC at Listen, which others reach by Address.
type Process struct {
	Name, Listen, Address, AdminListen, AdminAddress string
	TLS                                              secure.TLSFiles
	AdminTLS, Orchestrator                           bool
}

const (
	waysToValues = "run kvctl console, or set admin_tls to on; if everybody who reaches this port may read and write all records, set console_data to on"
	atNodes      = "an orchestrator serves no records: open the console of a node, or run kvctl console"
)

// For returns what makes the console of a process, or nil if the console is off. The console asks the cluster with the rights of the
// process, which are all, and shows each visitor a part of the answers.
func (s Settings) For(p Process) func(*access.Guard, rpc.Transport) http.Handler {
	if s.Console == "off" {
		return nil
	}
	return func(guard *access.Guard, transport rpc.Transport) http.Handler {
		cfg := Config{
			Name: p.Name, Endpoints: []string{p.Address}, Transport: transport, AnyHost: p.AdminTLS, Host: p.AdminAddress, Grafana: s.Grafana,
			Orchestrator: p.Orchestrator,
			OpenClient: func(ctx context.Context) (*client.Client, error) {
				return client.New(ctx, []string{p.Address}, client.WithTLSFiles(p.TLS.Cert, p.TLS.Key, p.TLS.CA), client.WithDialer(transport.Dial))
			},
			Viewer: func(r *http.Request) Viewer { return guard.Visitor(r.Context()) },
		}
		if !p.AdminTLS {
			cfg.Viewer = func(r *http.Request) Viewer { return guard.Anonymous(r.RemoteAddr) }
			s.restrict(&cfg, p)
		}
		if s.Data == "off" {
			cfg.NoValues, cfg.OnlyDirect = "the setting console_data of this process is off: run kvctl console", false
		}
		return New(cfg)
	}
}

// restrict says what a port withholds that does not ask who comes. It must not be a way to records for those whom the port for
// clients would keep out. If both are on loopback, the same people reach them. If only the admin port is, it may have been put there
// to be passed on, by a proxy or a tunnel, to people who cannot reach the other.
func (s Settings) restrict(cfg *Config, p Process) {
	const noKeys = "this port does not ask who you are, so it neither shows keys nor reads or writes them: "
	switch {
	case p.TLS != (secure.TLSFiles{}):
		cfg.NoKeys = noKeys + "run kvctl console, or set admin_tls to on"
		cfg.NoValues = cfg.NoKeys
	case s.Data == "on" && !p.Orchestrator:
	case !onLoopback(p.AdminListen):
		cfg.NoKeys, cfg.NoValues = noKeys+"run kvctl console, or set admin_tls to on", "other machines can reach this port, and it does not ask who you are: "+waysToValues
	case p.Orchestrator:
		cfg.NoValues = atNodes
	case !onLoopback(p.Listen):
		cfg.NoValues = "this node serves other machines, and this port does not ask who you are: " + waysToValues
	default:
		cfg.OnlyDirect = true
	}
}

func onLoopback(address string) bool {
	host, _, _ := net.SplitHostPort(address) // the setting has been checked
	ip, err := netip.ParseAddr(host)
	return err == nil && ip.IsLoopback() || host == "localhost"
}
