package deploy_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
)

// The unit lets a node write to the directory that docs/operate/backup.md proposes for regular backups.
func TestBackupDirectory(t *testing.T) {
	page, err := os.ReadFile("../docs/operate/backup.md")
	if err != nil {
		t.Fatal(err)
	}
	unit, err := os.ReadFile("systemd/kvnode.service")
	if err != nil {
		t.Fatal(err)
	}
	proposed := regexp.MustCompile(`kvctl backup schedule (/\S+)`).FindAllSubmatch(page, -1)
	if len(proposed) == 0 {
		t.Fatal("docs/operate/backup.md proposes no directory")
	}
	for _, p := range proposed {
		if !strings.Contains(string(unit), "\nReadWritePaths=-"+string(p[1])+"\n") {
			t.Errorf("kvnode.service forbids %s", p[1])
		}
	}
}

// The units start today's programs, with the examples and with what kvctl cluster prepare writes.
func TestProduction(t *testing.T) {
	bin, err := programs.Today()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	run := func(program string, args ...string) {
		t.Helper()
		cmd := exec.Command(program, args...)
		cmd.Dir, cmd.Env = dir, programs.Environ(t)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", cmd, err, out)
		}
	}
	read := func(name string) string {
		t.Helper()
		b, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		return string(b)
	}
	run(filepath.Join(bin, "kvctl"), "cluster", "prepare", "kv1", "kv2", "kv3")
	kv1 := filepath.Join(dir, "cluster", "hosts", "kv1")
	onThisMachine := strings.NewReplacer("/etc/kvasir", kv1, "/usr/local/bin", bin, "GOSSIP_KEY", "MDEyMzQ1Njc4OWFiY2RlZg==")
	for _, file := range []string{kv1 + "/kvnode.yaml", kv1 + "/kvorch.yaml", "systemd/kvnode.yaml", "systemd/kvorch.yaml"} {
		program := strings.TrimSuffix(filepath.Base(file), ".yaml")
		settings, unit := read(file), read("systemd/"+program+".service")
		if err := os.WriteFile(filepath.Join(kv1, program+".yaml"), []byte(onThisMachine.Replace(settings)), 0o600); err != nil {
			t.Fatal(err)
		}
		of := func(key string) string {
			_, rest, _ := strings.Cut(unit, "\n"+key+"=")
			value, _, _ := strings.Cut(rest, "\n")
			return value
		}
		command := strings.Fields(onThisMachine.Replace(of("ExecStart")))
		run(command[0], append([]string{"config", "validate"}, command[1:]...)...)
		if dir := "data_dir: /var/lib/" + of("StateDirectory"); !strings.Contains(settings, dir+"\n") {
			t.Errorf("%s.yaml does not have the directory that its unit makes: %s", program, dir)
		}
	}
}

// A stop waits for drain_timeout twice, and may take another minute. The unit allows that for every drain_timeout that a node accepts.
func TestStopIsNotCutShort(t *testing.T) {
	bin, err := programs.Today()
	if err != nil {
		t.Fatal(err)
	}
	unit, err := os.ReadFile("systemd/kvnode.service")
	if err != nil {
		t.Fatal(err)
	}
	kill := 90 * time.Second // systemd's default
	if m := regexp.MustCompile(`\nTimeoutStopSec=(\d+m)in\n`).FindSubmatch(unit); m != nil {
		kill, _ = time.ParseDuration(string(m[1]))
	}
	tooLong := (kill - time.Minute) / 2
	out, _ := exec.Command(filepath.Join(bin, "kvnode"), "config", "print", "--config", "systemd/kvnode.yaml", "--drain_timeout", tooLong.String()).CombinedOutput()
	if !strings.Contains(string(out), "drain_timeout: "+tooLong.String()+": want") {
		t.Errorf("systemd kills after %s, and the node accepts a drain_timeout of %s", kill, tooLong)
	}
}

// After=time-sync.target waits for nothing by itself, so the manual names the units that make it wait.
func TestWaitingForTheClock(t *testing.T) {
	page, err := os.ReadFile("../docs/operate/production.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, unit := range []string{"chrony-wait", "systemd-time-wait-sync"} {
		if !strings.Contains(string(page), "`"+unit+"`") {
			t.Errorf("docs/operate/production.md does not name %s", unit)
		}
		if text, err := os.ReadFile("/lib/systemd/system/" + unit + ".service"); err == nil && !regexp.MustCompile(`\nBefore=.*time-sync.target`).Match(text) {
			t.Errorf("%s does not delay time-sync.target", unit)
		}
	}
}
