package devcluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
)

// Provisioner launches and ends data nodes of a development cluster for its orchestrators. It follows the rules of
// package provision.
type Provisioner struct{ cluster *Cluster }

// NewProvisioner returns a provisioner for the cluster in a directory.
func NewProvisioner(dir string, opts Options) (*Provisioner, error) {
	c, err := Open(dir, opts)
	if err != nil {
		return nil, err
	}
	return &Provisioner{c}, nil
}

// Launch plans a node and starts it, unless it is running. It does not wait until the node is ready.
func (p *Provisioner) Launch(ctx context.Context, name, zone string) error {
	_, err := p.cluster.planNode(ctx, func(st *state) (member, error) { return st.Settings.namedNode(name, zone) })
	if err == nil {
		_, err = p.cluster.Start(ctx, name)
	}
	return err
}

// namedNode returns the data node with a name such as node4.
func (s Settings) namedNode(name, zone string) (member, error) {
	i, err := strconv.Atoi(strings.TrimPrefix(name, "node"))
	if err != nil || i < 1 || s.node(i, zone).Name != name {
		return member{}, fmt.Errorf("the nodes of a development cluster are named node1, node2 and so on, so %s is not possible", name)
	}
	m := s.node(i, zone)
	if m.Port+portsPerNode-1 > 65535 {
		return member{}, fmt.Errorf("%s would need ports above 65535: create a new cluster with a lower --port", name)
	}
	return m, nil
}

// End kills a node, if it is running, and removes it with its data.
func (p *Provisioner) End(ctx context.Context, name string) error {
	c := p.cluster
	st, _, unlock, err := c.locked(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	i := slices.IndexFunc(st.Processes, func(p process) bool { return p.Name == name })
	if i < 0 {
		return nil
	}
	if st.Processes[i].Role != RoleData {
		return fmt.Errorf("%s is not a data node", name)
	}
	st.Processes[i].Stopping = true // so that its end is not reported
	if err := st.save(c.dir); err != nil {
		return err
	}
	if err := c.kill(&st.Processes[i]); err != nil && !errors.Is(err, errNotRunning) {
		return fmt.Errorf("%s %w", name, err)
	}
	// The log remains, because it shows what happened.
	if err := errors.Join(os.RemoveAll(dataDir(c.dir, name)), os.RemoveAll(configPath(c.dir, name))); err != nil {
		return fmt.Errorf("cannot remove the data of %s: %w", name, err)
	}
	st.Processes = slices.Delete(st.Processes, i, i+1)
	return st.save(c.dir)
}

// List returns the data nodes.
func (p *Provisioner) List() ([]Status, error) {
	all, err := p.cluster.Status()
	return slices.DeleteFunc(all, func(s Status) bool { return s.Role != RoleData }), err
}

// Wipe stops data nodes and removes their data, so that they start as new nodes.
func (c *Cluster) Wipe(ctx context.Context, names ...string) error {
	st, picked, unlock, err := c.locked(ctx, names...)
	if err != nil {
		return err
	}
	defer unlock()
	if i := slices.IndexFunc(picked, func(p *process) bool { return p.Role != RoleData }); i >= 0 {
		return fmt.Errorf("%s is not a data node: only data nodes can be wiped", picked[i].Name)
	}
	for _, p := range picked {
		p.Stopping, p.Removed = true, false
	}
	if err := st.save(c.dir); err != nil {
		return err
	}
	if _, err := c.stopAll(ctx, picked); err != nil {
		return err
	}
	for _, p := range picked {
		if err := os.RemoveAll(dataDir(c.dir, p.Name)); err != nil {
			return fmt.Errorf("cannot remove the data of %s: %w", p.Name, err)
		}
	}
	return nil
}
