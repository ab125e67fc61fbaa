package prepare

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/kvasirdb/kvasir/internal/sys/atomicfile"
)

// The files for Prometheus. They are meant to be copied into /etc/prometheus, so the token and the CA are named after Kvasir.
const (
	prometheusDir        = "prometheus"
	prometheusConfigFile = "prometheus.yml"
	prometheusTokenFile  = "kvasir.token"
	prometheusCAFile     = "kvasir-ca.pem"
)

// writePrometheus writes a directory with all that Prometheus needs to scrape the cluster. The configuration is replaced at every run,
// because it names the orchestrators. The token is generated only for a new cluster, since a cluster learns the token's hash when it
// is founded.
func (d *directory) writePrometheus() error {
	dir := filepath.Join(d.path, prometheusDir)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if d.isNew() {
		if err := writeNew(d.prometheusTokenPath(), []byte(newToken()+"\n")); err != nil {
			return err
		}
	}
	token, err := os.ReadFile(d.prometheusTokenPath())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	d.prometheusToken = strings.TrimSpace(string(token))

	ca, err := os.ReadFile(d.administrator.CA)
	if err != nil {
		return err
	}
	if err := atomicfile.Write(filepath.Join(dir, prometheusCAFile), ca, 0o600); err != nil {
		return err
	}
	var config bytes.Buffer
	values := map[string]any{"Name": d.Name, "Orchestrators": d.orchestrators(), "CAFile": prometheusCAFile, "TokenFile": prometheusTokenFile}
	if err := templates.ExecuteTemplate(&config, prometheusConfigFile+".tmpl", values); err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(dir, prometheusConfigFile), config.Bytes(), 0o600)
}

func (d *directory) prometheusTokenPath() string {
	return filepath.Join(d.path, prometheusDir, prometheusTokenFile)
}
