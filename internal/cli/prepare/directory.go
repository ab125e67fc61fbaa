package prepare

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"text/template"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/sys/atomicfile"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/transport/authority"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// The files of a directory.
const (
	planFile, tokenFile, gossipFile = "cluster.yaml", "app.token", "gossip.key"
	encryptionFile                  = "encryption.key"
	authorityDir, hostsDir          = "tls", "hosts"
)

const (
	orchestratorPort              = "7390"
	nodePort, redisPort, httpPort = "7400", "7404", "7405"
	defaultName                   = "kvasir"
	administrator                 = "admin"
	validFor                      = 365 * 24 * time.Hour
)

// plan is what later runs need to know of the first one.
type plan struct {
	// Name is in all certificates. Hosts are in the order of their nodes, and Founders counts those of the first run.
	Name     string   `yaml:"name"`
	Hosts    []string `yaml:"hosts"`
	Founders int      `yaml:"founders"`
	// Encrypt is set if the hosts that are prepared from now on encrypt their data directories.
	Encrypt bool `yaml:"encrypt,omitempty"`
	// Replacements are in the order in which they were prepared. A replaced host stays in Hosts, so that no name is used twice.
	Replacements []replacement `yaml:"replacements,omitempty"`
}

// directory has the files of a cluster.
type directory struct {
	plan
	path  string
	renew bool
	// beginsToEncrypt is set in the run that sets plan.Encrypt.
	beginsToEncrypt bool
	// These are set by write.
	authority        *authority.Authority
	administrator    secure.TLSFiles
	token, gossipKey string
	// encryptionKeys is the content of the hosts' key file, or nil.
	encryptionKeys []byte
	// prometheusToken is "" if its file is missing.
	prometheusToken string
	// expires is when the administrator's certificate does. After a renewal, all certificates expire then.
	expires time.Time
}

func (d *directory) load() error {
	b, err := os.ReadFile(filepath.Join(d.path, planFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err == nil {
		err = yaml.Unmarshal(b, &d.plan)
	}
	if err == nil && (d.Founders < 1 || d.Founders > len(d.Hosts)) {
		err = errors.New("founders: want 1 to the number of hosts")
	}
	if err != nil {
		return fmt.Errorf("cannot read %s: %w", filepath.Join(d.path, planFile), err)
	}
	return nil
}

func (d *directory) nodeOf(host string) string {
	return fmt.Sprint("node", slices.Index(d.Hosts, host)+1)
}

func addresses(hosts []string, port string) []string {
	return topology.Convert(hosts, func(host string) string { return net.JoinHostPort(host, port) })
}

// write writes the files that are missing. The plan is the last one, so a run that has failed can be repeated.
func (d *directory) write() error {
	if err := d.secrets(); err != nil {
		return err
	}
	if err := d.readEncryptionKeys(); err != nil {
		return err
	}
	admin, err := d.certificate(authority.Client, administrator)
	if err != nil {
		return err
	}
	d.administrator, d.expires = admin.Files, admin.Expires
	if err := d.writePrometheus(); err != nil {
		return err
	}
	for _, host := range d.active() {
		if err := d.writeHost(host); err != nil {
			return err
		}
	}
	b, err := yaml.Marshal(d.plan)
	if err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(d.path, planFile), b, 0o600)
}

// isNew reports whether no earlier run has completed.
func (d *directory) isNew() bool {
	_, err := os.Stat(filepath.Join(d.path, planFile))
	return errors.Is(err, fs.ErrNotExist)
}

// secrets reads the secrets of the cluster. They are generated only for a new cluster: with other keys, a new host could not join.
func (d *directory) secrets() (err error) {
	isNew := d.isNew()
	if err := os.MkdirAll(d.path, 0o700); err != nil {
		return err
	}
	if d.authority, err = authority.Open(filepath.Join(d.path, authorityDir)); errors.Is(err, authority.ErrNone) && isNew {
		d.authority, err = authority.Create(filepath.Join(d.path, authorityDir), authority.DefaultCluster)
	}
	secret := func(name, fresh string) string {
		var b []byte
		if path := filepath.Join(d.path, name); err == nil && isNew {
			err = writeNew(path, []byte(fresh+"\n"))
		}
		if err == nil {
			b, err = os.ReadFile(filepath.Join(d.path, name))
		}
		return strings.TrimSpace(string(b))
	}
	key := make([]byte, 32)
	rand.Read(key)
	d.token, d.gossipKey = secret(tokenFile, newToken()), secret(gossipFile, base64.StdEncoding.EncodeToString(key))
	if err != nil && !isNew {
		return fmt.Errorf("%w: restore it from your copy of %s", err, d.path)
	}
	return err
}

// readEncryptionKeys generates a key only once: hosts with different keys would need different copies to be kept safe.
func (d *directory) readEncryptionKeys() (err error) {
	if !d.Encrypt {
		return nil
	}
	path := filepath.Join(d.path, encryptionFile)
	if d.beginsToEncrypt {
		if err := writeNew(path, []byte(masterkey.New().Text())); err != nil {
			return err
		}
	}
	if d.encryptionKeys, err = os.ReadFile(path); err != nil {
		return fmt.Errorf("%w: restore it from your copy of %s", err, d.path)
	}
	if _, err := masterkey.Parse(string(d.encryptionKeys)); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

func newToken() string { return connect.TokenPrefix + rand.Text() }

// hashOf returns a token's hash as the bootstrap settings take it, or "" if there is no token.
func hashOf(token string) string {
	if token == "" {
		return ""
	}
	return fmt.Sprintf("%x", sha256.Sum256([]byte(token)))
}

// writeNew writes a file unless it exists.
func writeNew(path string, content []byte) error {
	if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return atomicfile.Write(path, content, 0o600)
}

func (d *directory) certificate(kind authority.Kind, name string, hosts ...string) (*authority.Certificate, error) {
	if c, err := d.authority.Find(kind, name); !d.renew && !errors.Is(err, fs.ErrNotExist) && (err != nil || len(hosts) == 0 || slices.Contains(c.Hosts, hosts[0])) {
		return c, err
	}
	return d.authority.Issue(kind, name, hosts, validFor)
}

//go:embed templates
var templateFiles embed.FS

var templates = template.Must(template.New("").Funcs(template.FuncMap{"at": net.JoinHostPort}).ParseFS(templateFiles, "templates/*"))

func (d *directory) writeHost(host string) error {
	dir, orchestrator := filepath.Join(d.path, hostsDir, host), d.orchestratorOf(host)
	c, err := d.certificate(authority.Node, d.nodeOf(host), host, d.Name)
	if err == nil {
		err = os.MkdirAll(filepath.Join(dir, "tls"), 0o700)
	}
	if err != nil {
		return err
	}
	for _, path := range []string{c.Files.CA, c.Files.Key, c.Files.Cert} {
		b, err := os.ReadFile(path)
		if err == nil {
			err = atomicfile.Write(filepath.Join(dir, "tls", filepath.Base(path)), b, 0o600)
		}
		if err != nil {
			return err
		}
	}
	if d.Encrypt {
		if err := atomicfile.Write(filepath.Join(dir, encryptionFile), d.encryptionKeys, 0o600); err != nil {
			return err
		}
	}
	values, names := map[string]any{
		"Encrypt": d.Encrypt,
		"Host":    host, "Node": d.nodeOf(host), "Orchestrator": orchestrator, "Orchestrators": d.orchestrators(), "Founders": d.Founders,
		"Joins":     slices.Index(d.Hosts, host) >= d.Founders,
		"GossipKey": d.gossipKey, "Administrator": administrator, "TokenHash": hashOf(d.token), "PrometheusTokenHash": hashOf(d.prometheusToken),
	}, []string{"install.sh", "kvnode.yaml"}
	if orchestrator != "" {
		names = append(names, "kvorch.yaml")
	}
	for _, name := range names {
		var b bytes.Buffer
		if err := errors.Join(templates.ExecuteTemplate(&b, name+".tmpl", values), writeNew(filepath.Join(dir, name), b.Bytes())); err != nil {
			return err
		}
	}
	return nil
}
