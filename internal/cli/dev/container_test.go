package dev_test

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/cli/dev"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/tools/devcluster"
)

// container runs what a container does, until stop is called, which returns what it said and its error.
func (b *devBench) container(data string) (said *devTalk, stop func() error) {
	said = &devTalk{}
	d := &dev.Commands{Term: &terminal.Terminal{Stdout: said, Stderr: said}, BinDir: b.bin}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() {
		ended <- d.RunContainer(ctx, data, false, devcluster.Settings{Nodes: 1, Orchestrators: 1, Zones: 1, Port: b.base})
	}()
	b.t.Cleanup(cancel)
	return said, func() error {
		cancel()
		return <-ended
	}
}

func TestDevContainer(t *testing.T) {
	b := newDevBench(t)
	data := t.TempDir()
	b.extra = filepath.Join(data, "cluster")
	if err := os.Mkdir(filepath.Join(data, "lost+found"), 0o700); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second one goes on with the data of the first
		said, stop := b.container(data)
		devEventually(t, "it is ready", func() bool { return strings.Contains(said.String(), "Kvasir is ready") })
		if _, err := dev.LockVolume(data); err == nil || !strings.Contains(err.Error(), "another container uses the data") {
			t.Errorf("a second container at the same time: %v", err)
		}
		if err := stop(); err != nil || !strings.Contains(said.String(), "stopped; the data is in "+data) {
			t.Errorf("told to stop: %v\n%s", err, said)
		}
	}
	// When a process dies there is nothing to wait for, and the container ends.
	said, stop := b.container(data)
	devEventually(t, "it is ready", func() bool { return strings.Contains(said.String(), "Kvasir is ready") })
	b.want(0, "kill orch1 --data "+b.extra)
	devEventually(t, "it stops", func() bool { return strings.Contains(said.String(), "stopping") })
	if err := stop(); err == nil || !strings.Contains(err.Error(), "orch1 died") {
		t.Errorf("after the death of a process: %v", err)
	}
	for _, s := range b.status("--data", b.extra) {
		if s.State != devcluster.Stopped {
			t.Errorf("%s is left %s", s.Name, s.State)
		}
	}
}

// With settings of a node in its environment the image runs kvnode, as it always did.
func TestDevContainerIsKvnode(t *testing.T) {
	b := newDevBench(t)
	var said bytes.Buffer
	cmd := exec.Command(filepath.Join(b.bin, "kvctl"), "dev", "container")
	cmd.Env = append(programs.Environ(t), "KVNODE_DATA_DIR=/data", "KVNODE_NAME=node1")
	cmd.Stderr = &said
	if err := cmd.Run(); err == nil || !strings.Contains(said.String(), "arguments []: want --config FILE") {
		t.Errorf("%v, and no word of the pretended kvnode in %q", err, &said)
	}
	for environ, want := range map[string]bool{
		"KVNODE_DATA_DIR=/data PATH=/bin": false,
		"KVNODE_SERVICE_HOST=10.0.0.1 KVNODE_SERVICE_PORT=7400 KVNODE_PORT=tcp://x KVNODE_PORT_7400=": false,
		"KVNODE_DATA_DIR=/data KVNODE_ORCHESTRATORS=orch1:7390":                                       true,
		"KVNODE_LOG__LEVEL=debug": true,
		"KVNODE_INSECURE=on":      false,
	} {
		if got := dev.ConfiguresNode(strings.Fields(environ)); got != want {
			t.Errorf("%s configures a node: %t, want %t", environ, got, want)
		}
	}
}
