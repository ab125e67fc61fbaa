// Command kvorch is an orchestrator of a Kvasir cluster. 1, 3 or 5 of them agree on the topology and watch the nodes.
package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/kvasirdb/kvasir/cmd/internal/process"
	"github.com/kvasirdb/kvasir/cmd/internal/shutdown"
	"github.com/kvasirdb/kvasir/internal/console"
	"github.com/kvasirdb/kvasir/internal/control/clusterstate"
	"github.com/kvasirdb/kvasir/internal/control/kubernetes"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/control/provision"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/admin"
	"github.com/kvasirdb/kvasir/internal/transport/atrest"
	"github.com/kvasirdb/kvasir/internal/transport/gossip"
	"github.com/kvasirdb/kvasir/internal/transport/wan"
)

const envPrefix = "KVORCH_"

type config struct {
	orchestrator.Config `yaml:",inline"`
	process.Common      `yaml:",inline"`
}

func main() {
	os.Exit(process.Program[config]{
		Name:      "kvorch",
		Short:     "An orchestrator of a Kvasir cluster: it monitors the nodes and places the data",
		EnvPrefix: envPrefix,
		Defaults: func() config {
			return config{orchestrator.Defaults(), process.DefaultCommon}
		},
		Validate: func(c *config) error {
			if err := gossip.RequireKey(c.TLS.Cert != "", c.GossipListen, c.GossipKey); err != nil {
				return err
			}
			return errors.Join(c.Config.Validate(), c.Audit.Validate(), c.Settings.Validate(), c.StopSettings.Validate(), c.CheckExposure(c, c.TLS, envPrefix))
		},
		Files: func(c *config) error {
			return errors.Join(c.TLS.Verify(c.ReachedAt()...), c.Provision.Files(), readRecovery(&c.Config),
				atrest.CheckStart(context.Background(), c.Encryption, c.DataDir))
		},
		Network: func(ctx context.Context, c *config) string {
			self, _ := c.Self()
			return gossip.CheckAddress(ctx, c.GossipListen, self.GossipAddress, c.Addresses())
		},
		Log:         func(c *config) process.Log { return c.Log },
		AdminListen: func(c *config) string { return c.AdminListen },
		Shutdown: func(c *config) (shutdown.Config, time.Duration) {
			self, _ := c.Self()
			return shutdown.Config{StopSettings: c.StopSettings, Name: c.Name, Orchestrator: true, Address: self.Address, AdminAddress: self.AdminAddress, TLS: c.TLS}, 0
		},
		Run: func(ctx context.Context, c config, h process.Host) error {
			c.Logger, c.Software, c.Fatal, c.Restart = h.Logger, h.Software, h.Fatal, h.Restart
			if err := readRecovery(&c.Config); err != nil {
				return err
			}
			c.Provision.Insecure = c.IsInsecure(c.TLS)
			c.Provision.Encryption = c.Encryption
			var err error
			if c.Provisioner, err = provisioner(&c.Config, h.Logger); err != nil {
				return err
			}
			self, _ := c.Self()
			c.Config.Console = h.AdminPages(c.Settings.For(console.Process{
				Name: c.Name, Address: self.Address, AdminListen: c.AdminListen, AdminAddress: self.AdminAddress, TLS: c.TLS, AdminTLS: admin.HasTLS(c.AdminTLS, c.TLS),
				Orchestrator: true,
			}))
			c.Seams.Dial = wan.Dialer(os.Getenv)
			process.MakePrivate(c.DataDir, h.Logger)
			c.AuditLog = access.OpenAuditLog(c.Audit, c.DataDir, c.Name, h.Logger)
			defer c.AuditLog.Close()
			return orchestrator.Run(ctx, c.Config)
		},
	}.Main())
}

// readRecovery reads the recovery file, if there is one.
func readRecovery(c *orchestrator.Config) error {
	if c.Recover == "" {
		return nil
	}
	b, err := os.ReadFile(c.Recover)
	if err == nil {
		c.Recovery, err = clusterstate.DecodeRecovery(b)
	}
	if err != nil {
		return fmt.Errorf("recover: %s: %w", c.Recover, err)
	}
	return nil
}

// provisioner returns what launches and ends nodes, or nil.
func provisioner(c *orchestrator.Config, logger *slog.Logger) (orchestrator.Provisioner, error) {
	switch c.Provision.Kind {
	case provision.KindDocker:
		return provision.NewDocker(c.Provision, c.Addresses(), logger)
	case provision.KindKubernetes:
		server := net.JoinHostPort(os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT"))
		return kubernetes.New(c.Provision, "https://"+server, kubernetes.AccountDir)
	case provision.KindExec:
		return provision.NewExec(c.Provision, c.Addresses()), nil
	case provision.KindProcess:
		return newProcesses(c.Provision.Process, logger)
	}
	return nil, nil
}

// processes launches and ends nodes of a development cluster.
type processes struct{ *devcluster.Provisioner }

func newProcesses(c provision.ProcessConfig, logger *slog.Logger) (*processes, error) {
	if c.BinDir == "" {
		self, err := os.Executable()
		if err != nil {
			return nil, fmt.Errorf("cannot find the directory of kvnode: set provisioner.process.bin_dir: %w", err)
		}
		c.BinDir = filepath.Dir(self)
	}
	p, err := devcluster.NewProvisioner(c.Dir, devcluster.Options{BinDir: c.BinDir, Notice: func(text string) { logger.Info(text) }})
	if err != nil {
		return nil, fmt.Errorf("provisioner.process.dir: %w", err)
	}
	return &processes{p}, nil
}

// Launch implements orchestrator.Provisioner.
func (p *processes) Launch(ctx context.Context, n provision.Node) error {
	return p.Provisioner.Launch(ctx, n.Name, n.Zone)
}

// End implements orchestrator.Provisioner.
func (p *processes) End(ctx context.Context, n provision.Node) error {
	return p.Provisioner.End(ctx, n.Name)
}

// List implements orchestrator.Provisioner.
func (p *processes) List(context.Context) ([]provision.Instance, error) {
	all, err := p.Provisioner.List()
	var out []provision.Instance
	for _, s := range all {
		out = append(out, provision.Instance{Name: s.Name, ID: fmt.Sprint(s.PID), Running: s.State == devcluster.Running || s.State == devcluster.Paused})
	}
	return out, err
}
