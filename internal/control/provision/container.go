package provision

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/containerd/errdefs"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/mount"
	"github.com/moby/moby/client"
)

// stopSeconds is how long `docker stop` waits for a node to stop: more than the 10 s for which the node
// waits for its requests.
const stopSeconds = 30

func (d *Docker) containerName(node string) string { return d.cfg.NamePrefix + node }

// volumeName returns the name that docker-compose gives to a volume with the node's name.
func (d *Docker) volumeName(node string) string { return d.cluster + "_" + node }

// create creates a node's container, and its volume if there is none. It returns a conflict if
// the container's name is taken.
func (d *Docker) create(ctx context.Context, n Node) (id string, err error) {
	labels := map[string]string{labelCluster: d.cluster, labelNode: n.Name}
	v, err := d.engine.VolumeCreate(ctx, client.VolumeCreateOptions{Name: d.volumeName(n.Name), Labels: labels})
	if err != nil {
		return "", failed("create the volume "+d.volumeName(n.Name), err)
	}
	// If the volume exists already, the engine returns that one.
	if v.Volume.Labels[labelCluster] != d.cluster || v.Volume.Labels[labelNode] != n.Name {
		return "", fmt.Errorf("volume %s exists, but was not created for node %s of cluster %s; if nobody needs its data, remove it: docker volume rm %s", v.Volume.Name, n.Name, d.cluster, v.Volume.Name)
	}
	fill := d.fill(n)
	made, err := d.engine.ContainerCreate(ctx, client.ContainerCreateOptions{
		Name: d.containerName(n.Name),
		Config: &container.Config{
			Image: d.cfg.Image, Cmd: fill(d.cfg.Command), Env: d.environment(n), Labels: labels, StopTimeout: new(stopSeconds),
		},
		HostConfig: &container.HostConfig{
			NetworkMode:   container.NetworkMode(d.cfg.Network),
			RestartPolicy: container.RestartPolicy{Name: container.RestartPolicyUnlessStopped},
			Mounts:        []mount.Mount{{Type: mount.TypeVolume, Source: d.volumeName(n.Name), Target: d.cfg.DataDir}},
			Binds:         fill(d.cfg.Binds),
			Resources:     container.Resources{Memory: d.cfg.MemoryBytes, NanoCPUs: int64(d.cfg.CPUs * 1e9)},
		},
	})
	if errdefs.IsNotFound(err) {
		return "", failed("create the container of "+n.Name+" (build or pull the image where the engine is)", err)
	}
	if err != nil {
		return "", failed("create the container of "+n.Name, err)
	}
	return made.ID, nil
}

// environment returns the settings of a node in a container.
func (d *Docker) environment(n Node) []string {
	host := d.containerName(n.Name)
	env := []string{
		"KVNODE_NAME=" + n.Name,
		"KVNODE_DATA_DIR=" + d.cfg.DataDir,
		"KVNODE_ORCHESTRATORS=" + strings.Join(d.orchestrators, ","),
		"KVNODE_ADVERTISE=" + host + ":7400",
		"KVNODE_ADMIN_ADVERTISE=" + host + ":7401",
		"KVNODE_GOSSIP_ADVERTISE=" + host + ":7402",
	}
	if n.Zone != "" {
		env = append(env, "KVNODE_ZONE="+n.Zone)
	}
	for _, own := range d.fill(n)(d.cfg.Env) {
		name, _, _ := strings.Cut(own, "=")
		// If a variable is set twice, programs differ in which value they use.
		env = slices.DeleteFunc(env, func(v string) bool { return strings.HasPrefix(v, name+"=") })
		env = append(env, own)
	}
	return env
}

// fill returns a function that replaces {name}, {zone} and {container} in templates by those of a node.
func (d *Docker) fill(n Node) func([]string) []string {
	r := strings.NewReplacer("{name}", n.Name, "{zone}", n.Zone, "{container}", d.containerName(n.Name))
	return func(templates []string) []string { return topology.Convert(templates, r.Replace) }
}
