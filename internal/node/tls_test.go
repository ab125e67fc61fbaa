package node_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/control/orchestrator"
	"github.com/kvasirdb/kvasir/internal/node"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/pki"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// secureCluster runs three orchestrators and some nodes that share files and a gossip key.
type secureCluster struct {
	orchestrators []*orchestrator.Orchestrator
	configs       []orchestrator.Config
	// address is the first node's, and redis that for clients of Redis.
	address, redis string
}

// startSecureCluster starts a cluster with access off, so that any certificate will do.
func startSecureCluster(t testing.TB, files secure.TLSFiles, nodes int) *secureCluster {
	t.Helper()
	const gossipKey = "MDEyMzQ1Njc4OWFiY2RlZg=="
	logger := slog.New(slog.DiscardHandler)
	fatal := func(err error) { t.Error(err) }
	a := loopback.Addresses(t, 12+4*nodes)
	var peers []orchestrator.Peer
	for i := range 3 {
		peers = append(peers, orchestrator.Peer{Name: fmt.Sprint("orch", i+1), Address: a[4*i], AdminAddress: a[4*i+1], GossipAddress: a[4*i+2], RaftAddress: a[4*i+3]})
	}
	c := &secureCluster{address: a[12], redis: a[15]}
	t.Cleanup(func() {
		for _, o := range c.orchestrators {
			o.Stop()
		}
	})
	for _, p := range peers {
		cfg := orchestrator.Defaults()
		cfg.Name, cfg.DataDir, cfg.Peers = p.Name, filepath.Join(t.TempDir(), p.Name), peers
		cfg.Listen, cfg.AdminListen, cfg.GossipListen, cfg.RaftListen = p.Address, p.AdminAddress, p.GossipAddress, p.RaftAddress
		cfg.Bootstrap.FoundingNodes, cfg.Bootstrap.Vnodes, cfg.Bootstrap.Access = nodes, 16, "off"
		cfg.Bootstrap.Settings.Database0 = ""
		cfg.ElectionTimeout = 200 * time.Millisecond
		cfg.TLS, cfg.GossipKey, cfg.Logger, cfg.Fatal = files, gossipKey, logger, fatal
		o, err := orchestrator.Start(cfg)
		if err != nil {
			t.Fatal(err)
		}
		c.orchestrators, c.configs = append(c.orchestrators, o), append(c.configs, cfg)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	for i := range nodes {
		cfg, name, at := node.Defaults(), fmt.Sprint("node", i+1), a[12+4*i:]
		cfg.Name, cfg.DataDir, cfg.Orchestrators = name, filepath.Join(t.TempDir(), name), []string{a[0], a[4], a[8]}
		cfg.Listen, cfg.AdminListen, cfg.GossipListen, cfg.RedisListen = at[0], at[1], at[2], at[3]
		cfg.TLS, cfg.GossipKey, cfg.Logger, cfg.Fatal = files, gossipKey, logger, fatal
		n, err := node.Start(ctx, cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(n.Stop)
	}
	return c
}

// restart starts an orchestrator that has been stopped.
func (c *secureCluster) restart(t *testing.T, i int) {
	t.Helper()
	again, err := orchestrator.Start(c.configs[i])
	if err != nil {
		t.Fatal(err)
	}
	c.orchestrators[i] = again
}

// put writes over a connection of its own.
func (c *secureCluster) put(ctx context.Context, files secure.TLSFiles) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	cl, err := client.New(ctx, []string{c.address}, client.WithTLSFiles(files.Cert, files.Key, files.CA))
	if err != nil {
		return err
	}
	defer cl.Close()
	_, err = cl.Put(ctx, []byte("k"), []byte("v"))
	return err
}

// eventually tries again until it succeeds or ctx ends.
func eventually(ctx context.Context, t testing.TB, what string, try func() error) {
	t.Helper()
	for err := try(); err != nil; err = try() {
		select {
		case <-ctx.Done():
			t.Fatalf("%s: %v", what, err)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// With TLS and a gossip key everything between processes is encrypted, and those
// without a certificate are turned away.
func TestEncryptedCluster(t *testing.T) {
	slow.Test(t)
	authority := pki.NewAuthority(t, "authority")
	files := pki.Write(t, authority.Issue(t), authority)
	c := startSecureCluster(t, files, 1)
	eventually(t.Context(), t, "put", func() error { return c.put(t.Context(), files) })
	if err := c.put(t.Context(), secure.TLSFiles{}); err == nil {
		t.Error("a client without TLS gets in")
	}
	stranger := pki.NewAuthority(t, "stranger")
	if err := c.put(t.Context(), pki.Write(t, stranger.Issue(t), authority)); err == nil {
		t.Error("a client with a certificate of another authority gets in")
	}
}

// A running cluster goes over to other certificates, here of another authority, as soon as
// they are in its files: with clients, and between all its processes.
func TestClusterTakesUpCertificates(t *testing.T) {
	slow.Test(t)
	first, second := pki.NewAuthority(t, "first"), pki.NewAuthority(t, "second")
	files := pki.Write(t, first.Issue(t), first)
	old := pki.Write(t, first.Issue(t), first, second)
	c := startSecureCluster(t, files, 1)
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	eventually(ctx, t, "put", func() error { return c.put(ctx, files) })

	pki.Replace(t, files, second.Issue(t), second)
	eventually(ctx, t, "put with a new certificate", func() error { return c.put(ctx, files) })
	if err := c.put(ctx, old); err == nil {
		t.Error("a client with a certificate of the first authority gets in")
	}
	// One that starts again has new connections to all others.
	c.orchestrators[0].Stop()
	c.restart(t, 0)
	eventually(ctx, t, "an orchestrator that restarts with a new certificate", func() error {
		resp, err := http.Get("http://" + c.configs[0].AdminListen + "/readyz")
		if err != nil {
			return err
		}
		resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return fmt.Errorf("status %s", resp.Status)
		}
		return nil
	})
}
