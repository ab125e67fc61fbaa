package dev

import (
	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

// saveContext creates or updates the context of a development cluster, and returns its name. With use, or if
// there is no current context, it becomes the current one.
func (d *Commands) saveContext(cluster *devcluster.Cluster, use bool) (name string, _ error) {
	c, err := connect.DevContextOf(cluster)
	if err != nil {
		return "", err
	}
	var before connect.Context
	err = d.Config.ChangeContexts(func(all *connect.Contexts) error {
		if name = all.DevName(c); name == "" {
			name = all.NewDevName(cluster.Settings().Port)
			before = all.ByName[name]
		}
		all.ByName[name] = c
		if use || all.Current == "" {
			all.Current = name
		}
		return nil
	})
	if err == nil && len(before.Endpoints) > 0 {
		d.Term.Sayf("the context %s now leads to this cluster; the cluster that it led to before, at %s, is no longer running",
			name, before.Endpoints[0])
	}
	return name, err
}

// removeContext removes the context of a development cluster that was stopped.
func (d *Commands) removeContext(cluster *devcluster.Cluster) error {
	c, err := connect.DevContextOf(cluster)
	if err != nil || d.Config == "" {
		return err
	}
	return d.Config.ChangeContexts(func(all *connect.Contexts) error {
		all.Remove(all.DevName(c))
		if all.Current != "" {
			return nil
		}
		for _, dir := range d.Config.KnownDevs() { // go back to the one before
			if other, err := connect.DevContextIn(dir); err == nil && all.DevName(other) != "" && other.Listens() {
				all.Current = all.DevName(other)
				d.Term.Sayf("kvctl now talks to the cluster in %s, context %s", dir, all.Current)
				return nil
			}
		}
		return nil
	})
}
