// Command kvnode is a node of a Kvasir cluster: it stores records and serves clients.
package main

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/kvasirdb/kvasir/cmd/internal/process"
	"github.com/kvasirdb/kvasir/cmd/internal/shutdown"
	"github.com/kvasirdb/kvasir/internal/console"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/sys/cgroup"
	"github.com/kvasirdb/kvasir/internal/sys/directio"
	"github.com/kvasirdb/kvasir/internal/transport/access"
	"github.com/kvasirdb/kvasir/internal/transport/admin"
	"github.com/kvasirdb/kvasir/internal/transport/atrest"
	"github.com/kvasirdb/kvasir/internal/transport/gossip"
	"github.com/kvasirdb/kvasir/internal/transport/wan"
)

const envPrefix = "KVNODE_"

type config struct {
	node.Config    `yaml:",inline"`
	process.Common `yaml:",inline"`
}

func main() {
	directio.ServeProbe()
	os.Exit(process.Program[config]{
		Name:      "kvnode",
		Short:     "A node of a Kvasir cluster: it stores records and serves clients",
		EnvPrefix: envPrefix,
		Defaults: func() config {
			return config{node.DefaultsFor(cgroup.Read().MemoryBytes), process.DefaultCommon}
		},
		Validate: func(c *config) error {
			c.Complete()
			if err := gossip.RequireKey(c.TLS.Cert != "", c.GossipListen, c.GossipKey); err != nil {
				return err
			}
			if c.Zone == "" {
				return errors.New("zone is empty: name one, or leave the setting out. Kubernetes tells a Pod its zone only from version 1.35 on")
			}
			return errors.Join(c.Config.Validate(), c.Audit.Validate(), c.Settings.Validate(), c.StopSettings.Validate(), c.CheckExposure(c, c.TLS, envPrefix))
		},
		Files: func(c *config) error {
			return errors.Join(c.TLS.Verify(c.ReachedAt()...), atrest.CheckStart(context.Background(), c.Encryption, c.DataDir))
		},
		Network: func(ctx context.Context, c *config) string {
			return gossip.CheckAddress(ctx, c.GossipListen, c.GossipAdvertise, c.Orchestrators)
		},
		Caches:      func(c *config) process.Caches { return process.Caches(c.Caches()) },
		Log:         func(c *config) process.Log { return c.Log },
		AdminListen: func(c *config) string { return c.AdminListen },
		Shutdown: func(c *config) (shutdown.Config, time.Duration) {
			// A node first waits for the requests of Redis and HTTP, and then for the others.
			return shutdown.Config{StopSettings: c.StopSettings, Name: c.Name, Address: c.Advertise, AdminAddress: c.AdminAdvertise, TLS: c.TLS}, 2 * c.DrainTimeout
		},
		Run: func(ctx context.Context, c config, h process.Host) error {
			c.Logger, c.Software, c.Fatal, c.Restart = h.Logger, h.Software, h.Fatal, h.Restart
			c.Background, c.DiskWaits, c.ProbeDirectReads = h.Background, h.DiskWaits, directio.Probe
			c.Config.Console = h.AdminPages(c.Settings.For(console.Process{
				Name: c.Name, Listen: c.Listen, Address: c.Advertise, AdminListen: c.AdminListen, AdminAddress: c.AdminAdvertise, TLS: c.TLS, AdminTLS: admin.HasTLS(c.AdminTLS, c.TLS),
			}))
			c.Seams.Dial = wan.Dialer(os.Getenv)
			process.MakePrivate(c.DataDir, h.Logger)
			c.AuditLog = access.OpenAuditLog(c.Audit, c.DataDir, c.Name, h.Logger)
			defer c.AuditLog.Close()
			return node.Run(ctx, c.Config)
		},
	}.Main())
}
