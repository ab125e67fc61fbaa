package dev

import (
	"context"
	"fmt"
	"time"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// asOrchestrator returns a connection that may do everything. In a secure cluster it has the certificate of an orchestrator,
// because a new cluster has no users.
func asOrchestrator(cluster *devcluster.Cluster) (*connect.Connection, error) {
	at, err := connect.DevContextOf(cluster)
	if err == nil {
		_, at.TLS, err = cluster.Credentials()
	}
	return &connect.Connection{Endpoints: at.Endpoints, TLS: at.TLS, Timeout: 10 * time.Second, Getenv: func(string) string { return "" }}, err
}

// addAdministrator gives a new secure cluster its first user, who may do everything.
func addAdministrator(ctx context.Context, cluster *devcluster.Cluster) error {
	if !cluster.Settings().Secure {
		return nil
	}
	c, err := asOrchestrator(cluster)
	if err != nil {
		return err
	}
	resp, err := c.Leader().GetAccess(ctx, &adminv1.GetAccessRequest{})
	if err == nil && resp.GetAccess().GetVersion() == 0 {
		add, grant := connect.OfUser(devcluster.Administrator), connect.OfUser(devcluster.Administrator)
		add.Edit = &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}
		connect.SetGrant(grant, &adminv1.NamedGrant{Namespace: topology.AllNamespaces, Rights: (topology.OfNamespace | topology.Operate).Proto()})
		_, err = c.Leader().ChangeAccess(ctx, &adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{add, grant}})
	}
	if err != nil {
		return fmt.Errorf("cannot add the user %s: %w", devcluster.Administrator, err)
	}
	return nil
}
