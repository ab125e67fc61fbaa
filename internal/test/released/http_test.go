package released

import (
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/programs"
)

// routes lists the routes of the HTTP port with their parameters. Package httpkv checks that its handler has those of the file.
func routes(t *testing.T) (out []string) {
	root, err := programs.Root()
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(filepath.Join(root, "docs/reference/openapi.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	type parameter struct {
		Ref      string `yaml:"$ref"`
		Name, In string
	}
	var api struct {
		Paths      map[string]map[string]struct{ Parameters []parameter }
		Components struct{ Parameters map[string]parameter }
	}
	if err := yaml.Unmarshal(text, &api); err != nil {
		t.Fatal(err)
	}
	for path, methods := range api.Paths {
		for method, operation := range methods {
			route := strings.ToUpper(method) + " " + path
			out = append(out, route)
			for _, p := range operation.Parameters {
				if p.Ref != "" {
					p = api.Components.Parameters[filepath.Base(p.Ref)]
				}
				out = append(out, route+" "+p.In+" "+p.Name)
			}
		}
	}
	slices.Sort(out)
	return out
}

var metricType = regexp.MustCompile(`(?m)^# TYPE (kvasir_.*)$`)

// metrics lists the names and types of the metrics that the processes of a new cluster serve.
func metrics(t *testing.T) []string {
	c := newCluster(t, buildToday(t), t.TempDir())
	c.start("--nodes", "2", "--reporting", "1", "--port", strconv.Itoa(loopback.Middle(t)))
	found := map[string]bool{}
	for _, p := range c.processes() {
		for _, m := range metricType.FindAllSubmatch(c.scrape(p.AdminAddr), -1) {
			found[string(m[1])] = true
		}
	}
	return slices.Sorted(maps.Keys(found))
}

type process struct {
	Name      string
	Role      string
	AdminAddr string `json:"admin_addr"`
}

func (c *cluster) processes() (all []process) {
	c.t.Helper()
	parse(c.t, c.kvctl("dev", "status", "--data", c.dir, "-o", "json"), &all)
	return all
}

// scrape returns the metrics of a process.
func (c *cluster) scrape(adminAddress string) []byte {
	c.t.Helper()
	resp, err := http.Get("http://" + adminAddress + "/metrics")
	if err != nil {
		c.t.Fatal(err)
	}
	defer resp.Body.Close()
	page, err := io.ReadAll(resp.Body)
	if err != nil {
		c.t.Fatal(err)
	}
	return page
}
