package provision

import (
	"errors"
	"fmt"
	"math"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
)

// The kinds of provisioners. With KindRecommend there is none: the orchestrators only say
// what they would do. The one of KindProcess is in package devcluster, and that of KindKubernetes in package kubernetes.
const (
	KindRecommend  = "recommend"
	KindProcess    = "process"
	KindDocker     = "docker"
	KindExec       = "exec"
	KindKubernetes = "kubernetes"
)

// Config holds an orchestrator's settings for launching and ending nodes. They must
// be the same on every orchestrator.
type Config struct {
	// Kind is one of the kinds. Default recommend.
	Kind string `yaml:"kind" help:"what launches and terminates nodes: recommend (nobody), process, docker, kubernetes or exec"`
	// Cluster distinguishes the cluster's instances from those of other clusters that use the same
	// engine or hook. Required for docker, kubernetes and exec, and never to be changed.
	Cluster string `yaml:"cluster" help:"name that distinguishes this cluster's instances from those of other clusters (required for docker, kubernetes and exec)"`
	// Timeout bounds one launch, end or list. Default 1 min.
	Timeout time.Duration `yaml:"timeout" help:"how long it may take to launch, terminate or list nodes"`
	// LaunchTimeout is how long a launched node may take to register before it is ended again.
	// Default 5 min.
	LaunchTimeout time.Duration `yaml:"launch_timeout" help:"how long a launched node may take to register"`
	Process       ProcessConfig `yaml:"process"`
	Docker        DockerConfig  `yaml:"docker"`
	Exec          ExecConfig    `yaml:"exec"`

	// Insecure is set by the process if it serves other machines without TLS. The nodes that it launches then have to do that, too.
	Insecure bool `yaml:"-"`
	// Encryption is set by the process to the source of its own keys. The nodes that it launches use the same one.
	Encryption masterkey.Source `yaml:"-"`
}

// nodeEnvironment returns the settings that launched nodes take over from the orchestrator, as NAME=VALUE.
func (c *Config) nodeEnvironment() (env []string) {
	if c.Insecure {
		env = append(env, "KVNODE_INSECURE=on")
	}
	if file := c.Encryption.KeyFile; file != "" {
		env = append(env, "KVNODE_ENCRYPTION__KEY_FILE="+file)
	}
	if command := c.Encryption.KeyCommand; len(command) > 0 {
		env = append(env, "KVNODE_ENCRYPTION__KEY_COMMAND="+strings.Join(command, ","))
	}
	return env
}

// ProcessConfig is for processes of a development cluster on this machine.
type ProcessConfig struct {
	// Dir is the development cluster's directory. Required.
	Dir string `yaml:"dir" help:"directory of the development cluster in which the nodes run as processes"`
	// BinDir is the directory of kvnode. Default: that of this executable.
	BinDir string `yaml:"bin_dir" help:"directory of kvnode (default: the directory of this executable)"`
}

// ExecConfig is for a hook, an executable of the operator's.
type ExecConfig struct {
	// Command is the hook's absolute path and arguments. The action is added as the
	// last one. Required.
	Command []string `yaml:"command" help:"absolute path and arguments of the hook; launch, end or list is added"`
}

// DockerConfig is for containers.
type DockerConfig struct {
	// Socket is the engine's. Default unix:///var/run/docker.sock.
	Socket string `yaml:"socket" help:"socket of the Docker engine, unix://PATH"`
	// Image has kvnode. Required; it must be on the engine, since it is not pulled.
	Image string `yaml:"image" help:"image with kvnode; it is not pulled"`
	// Network is one in which the engine resolves names, and through which nodes reach the
	// orchestrators. Required.
	Network string `yaml:"network" help:"network that containers join; not the default bridge, which does not resolve names"`
	// NamePrefix and the node's name are the container's name, under which others reach
	// it. Default: the cluster and a dash.
	NamePrefix string `yaml:"name_prefix" help:"prefix of container names (default: the cluster's name and a dash)"`
	// DataDir is where the volume is mounted. Default /data.
	DataDir string `yaml:"data_dir" help:"where the node's volume is mounted in the container"`
	// Command replaces the image's own. Env, as NAME=VALUE, takes precedence over the
	// settings that are derived. In both, {name}, {zone} and {container} stand for the node's
	// name and zone and the container's name.
	Command []string `yaml:"command" help:"command and arguments (default: the image's); {name}, {zone} and {container} are replaced"`
	Env     []string `yaml:"env" help:"NAME=VALUE for the container, for example KVNODE_GOSSIP_KEY=...; {name}, {zone} and {container} are replaced"`
	// Binds are further mounts, such as certificates, in Docker's notation.
	Binds []string `yaml:"binds" help:"further mounts, such as certificates: HOST_PATH:CONTAINER_PATH:ro"`
	// MemoryBytes and CPUs limit a container; 0 is no limit.
	MemoryBytes int64   `yaml:"memory_bytes" help:"memory of a container, in bytes; 0: no limit"`
	CPUs        float64 `yaml:"cpus" help:"cores of a container; 0: no limit"`
}

// Defaults returns a configuration with every default filled in.
func Defaults() Config {
	return Config{
		Kind: KindRecommend, Timeout: time.Minute, LaunchTimeout: 5 * time.Minute,
		Docker: DockerConfig{Socket: "unix:///var/run/docker.sock", DataDir: "/data"},
	}
}

// Validate returns an error that names every key with an invalid value, as keys
// below "provisioner". Settings of other kinds than the chosen one are ignored.
func (c *Config) Validate() error {
	var errs []error
	bad := func(key string, err error) {
		if err != nil {
			errs = append(errs, fmt.Errorf("provisioner.%s: %w", key, err))
		}
	}
	switch c.Kind {
	case KindRecommend:
	case KindProcess:
		if c.Process.Dir == "" {
			bad("process.dir", errors.New("is required"))
		}
	case KindDocker:
		bad("cluster", topology.CheckName("cluster", c.Cluster))
		c.Docker.validate(bad)
	case KindKubernetes:
		bad("cluster", topology.CheckName("cluster", c.Cluster))
	case KindExec:
		bad("cluster", topology.CheckName("cluster", c.Cluster))
		if len(c.Exec.Command) == 0 {
			bad("exec.command", errors.New("is required"))
		} else if !filepath.IsAbs(c.Exec.Command[0]) {
			bad("exec.command", fmt.Errorf("%q: want an absolute path", c.Exec.Command[0]))
		}
	default:
		bad("kind", fmt.Errorf("%q: want recommend, process, docker, kubernetes or exec", c.Kind))
	}
	if c.Timeout < time.Second || c.Timeout > time.Hour {
		bad("timeout", fmt.Errorf("%s: want 1s to 1h", c.Timeout))
	}
	if c.LaunchTimeout < time.Second || c.LaunchTimeout > 24*time.Hour {
		bad("launch_timeout", fmt.Errorf("%s: want 1s to 24h", c.LaunchTimeout))
	}
	return errors.Join(errs...)
}

func (c *DockerConfig) validate(bad func(key string, err error)) {
	if path, ok := strings.CutPrefix(c.Socket, "unix://"); !ok || !filepath.IsAbs(path) {
		bad("docker.socket", fmt.Errorf("%q: want unix:// and an absolute path", c.Socket))
	}
	if c.Image == "" {
		bad("docker.image", errors.New("is required"))
	}
	switch c.Network {
	case "":
		bad("docker.network", errors.New("is required"))
	case "default", "bridge", "host", "none":
		bad("docker.network", fmt.Errorf("%s does not resolve the names of containers: make one with docker network create", c.Network))
	}
	if c.NamePrefix != "" {
		bad("docker.name_prefix", topology.CheckName("container", c.NamePrefix))
	}
	if !filepath.IsAbs(c.DataDir) {
		bad("docker.data_dir", fmt.Errorf("%q: want an absolute path", c.DataDir))
	}
	for i, v := range c.Env {
		if name, _, ok := strings.Cut(v, "="); !ok || name == "" {
			bad("docker.env", fmt.Errorf("item %d: want NAME=VALUE", i+1)) // it may be a secret
		}
	}
	if c.MemoryBytes != 0 && c.MemoryBytes < 64<<20 {
		bad("docker.memory_bytes", fmt.Errorf("%d: want 0 (no limit) or at least 67108864", c.MemoryBytes))
	}
	if !(c.CPUs >= 0) || math.IsInf(c.CPUs, 1) { // NaN is not at least 0
		bad("docker.cpus", fmt.Errorf("%v: want 0 (no limit) or more", c.CPUs))
	}
}

// Files returns an error if a file that the settings name cannot be used.
func (c *Config) Files() error {
	if c.Kind != KindExec {
		return nil
	}
	if _, err := exec.LookPath(c.Exec.Command[0]); err != nil {
		return fmt.Errorf("provisioner.exec.command: %w", err)
	}
	return nil
}
