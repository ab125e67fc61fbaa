// Package proxies runs nginx and HAProxy for tests, with the blocks of docs/operate/proxies.md or with other configurations. They listen
// on loopback, and reach only the servers that a test names.
package proxies

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// Program is the name of a proxy's command, and the language of its blocks in the manual.
type Program string

// The proxies.
const (
	Nginx   Program = "nginx"
	HAProxy Program = "haproxy"
)

// Blocks returns the blocks for a program below the heading "## section" of docs/operate/proxies.md. There is at least one.
func Blocks(t testing.TB, section string, program Program) (blocks []string) {
	t.Helper()
	root, err := programs.Root()
	must(t, err)
	page, err := os.ReadFile(filepath.Join(root, "docs", "operate", "proxies.md"))
	must(t, err)
	_, text, _ := strings.Cut(string(page), "\n## "+section+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	for _, m := range regexp.MustCompile("(?s)```"+string(program)+"\n(.*?)```").FindAllStringSubmatch(text, -1) {
		blocks = append(blocks, m[1])
	}
	if len(blocks) == 0 {
		t.Fatalf("docs/operate/proxies.md has no block for %s in the section %s", program, section)
	}
	return blocks
}

var (
	listenLine = regexp.MustCompile(`\b(listen |bind :)\d+\b`)
	serverLine = regexp.MustCompile(`\b10\.0\.0\.(\d+):(\d+)(.*)`)
	checkPort  = regexp.MustCompile(`\bport \d+`)
)

// Start runs a proxy until the test ends, and returns the address at which it listens. It skips the test if the proxy is not installed.
//
// config is written as in the manual. It has one "listen PORT" or "bind :PORT", which gets a free port. 10.0.0.1:PORT stands for
// servers[0], 10.0.0.2:PORT for servers[1], and so on. "port PORT" in the line of a server keeps its distance from the server's port.
// For nginx, config has a block http or stream. For HAProxy, it follows a section defaults with the mode and timeouts of Debian's.
func Start(t testing.TB, program Program, config string, servers ...string) (address string) {
	t.Helper()
	slow.Test(t)
	path, err := exec.LookPath(string(program))
	if err != nil {
		if path, err = exec.LookPath("/usr/sbin/" + string(program)); err != nil {
			t.Skipf("needs %s: apt-get install %[1]s", program)
		}
	}
	address, dir := loopback.Addresses(t, 1)[0], t.TempDir()
	if n := len(listenLine.FindAllString(config, -1)); n != 1 {
		t.Fatalf("the configuration listens at %d ports, want one:\n%s", n, config)
	}
	config = listenLine.ReplaceAllStringFunc(config, func(line string) string { return strings.Fields(line)[0] + " " + address })
	config = withServers(t, config, servers)
	file := filepath.Join(dir, "proxy.conf")
	cmd := exec.Command(path, "-db", "-f", file)
	if program == Nginx {
		cmd, config = exec.Command(path, "-p", dir, "-e", "stderr", "-c", file), wholeNginx(t, config)
	} else {
		config = "global\n maxconn 1000\ndefaults\n mode http\n timeout connect 5s\n timeout client 50s\n timeout server 50s\n" + config
	}
	must(t, os.WriteFile(file, []byte(config), 0o644))
	run(t, cmd, address, config)
	return address
}

func withServers(t testing.TB, config string, servers []string) string {
	t.Helper()
	number := func(digits string) int {
		n, err := strconv.Atoi(digits)
		must(t, err)
		return n
	}
	return serverLine.ReplaceAllStringFunc(config, func(line string) string {
		m := serverLine.FindStringSubmatch(line)
		i := number(m[1]) - 1
		if i < 0 || i >= len(servers) {
			t.Fatalf("the test has %d servers, and none for %s", len(servers), line)
		}
		_, port, err := net.SplitHostPort(servers[i])
		must(t, err)
		return servers[i] + withServers(t, checkPort.ReplaceAllStringFunc(m[3], func(check string) string {
			return fmt.Sprint("port ", number(strings.Fields(check)[1])-number(m[2])+number(port))
		}), servers)
	})
}

// wholeNginx completes a configuration, so that nginx is one process and writes only into its own directory.
func wholeNginx(t testing.TB, config string) string {
	t.Helper()
	head := "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}\n"
	if regexp.MustCompile(`\bstream \{`).MatchString(config) {
		const module = "/usr/lib/nginx/modules/ngx_stream_module.so"
		if _, err := os.Stat(module); err != nil {
			t.Skip("needs nginx's module stream: apt-get install libnginx-mod-stream")
		}
		head = "load_module " + module + ";\n" + head
	}
	files := "access_log off;"
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} {
		files += fmt.Sprintf(" %s_temp_path %[1]s;", kind)
	}
	return head + regexp.MustCompile(`(?m)^\s*http \{`).ReplaceAllString(config, "$0 "+files)
}

// run starts a proxy and waits until it accepts connections. A test that fails shows what the proxy has logged.
func run(t testing.TB, cmd *exec.Cmd, address, config string) {
	t.Helper()
	var log strings.Builder
	cmd.Stdout, cmd.Stderr = &log, &log
	must(t, cmd.Start())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = cmd.Wait() // it is killed, or its log says why it has ended
	}()
	t.Cleanup(func() {
		_ = cmd.Process.Kill() // it may have ended
		if <-ended; t.Failed() {
			t.Logf("%s with\n%s\nhas logged:\n%.4000s", cmd.Path, config, &log)
		}
	})
	for range 3000 {
		if conn, err := net.Dial("tcp", address); err == nil {
			conn.Close()
			return
		}
		select {
		case <-ended:
			t.Fatalf("%s has ended", cmd.Path)
		case <-time.After(10 * time.Millisecond):
		}
	}
	t.Fatalf("%s does not listen at %s", cmd.Path, address)
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
