package connect

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"go.yaml.in/yaml/v3"

	"github.com/kvasirdb/kvasir/internal/core/yamlfile"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/sys/atomicfile"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// ConfigDir is the directory in which kvctl remembers the contexts and the last development cluster. It is ""
// if there is no home directory.
type ConfigDir string

// DefaultConfigDir returns the directory in which kvctl remembers the contexts.
func DefaultConfigDir() (string, error) {
	dir, err := os.UserConfigDir()
	if err != nil {
		return "", fmt.Errorf("cannot find the directory for kvctl's contexts: %w", err)
	}
	return filepath.Join(dir, "kvasir"), nil
}

// Context says how to reach one cluster.
type Context struct {
	// Endpoints are the host:port of nodes or orchestrators; one that answers is enough.
	Endpoints []string `yaml:"endpoints"`
	// TLS names the certificate files; the zero value is plain text.
	TLS secure.TLSFiles `yaml:"tls,omitempty"`
	// Token lets a user in who has no certificate: the token itself, or @ and the path of a file with it.
	Token string `yaml:"token,omitempty"`
}

// TokenPrefix begins every token, so that people and scanners for secrets recognize one.
const TokenPrefix = "kvasir_"

// Contexts is the content of the contexts file.
type Contexts struct {
	// Current names the context of commands that name none; it may be empty.
	Current string             `yaml:"current"`
	ByName  map[string]Context `yaml:"contexts"`
}

func (d ConfigDir) contextsFile() string { return filepath.Join(string(d), "contexts.yaml") }

// LoadContexts reads the contexts file. One that does not exist is empty.
func (d ConfigDir) LoadContexts() (*Contexts, error) {
	c := &Contexts{ByName: map[string]Context{}}
	if d == "" {
		return c, nil
	}
	b, err := os.ReadFile(d.contextsFile())
	if errors.Is(err, fs.ErrNotExist) {
		return c, nil
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the contexts: %w", err)
	}
	dec := yaml.NewDecoder(bytes.NewReader(b))
	dec.KnownFields(true)
	if err := dec.Decode(c); err != nil && !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("contexts file %s: %w", d.contextsFile(), yamlfile.Explain(b, err))
	}
	if c.ByName == nil {
		c.ByName = map[string]Context{}
	}
	for name, x := range c.ByName {
		if err := x.check(); err != nil {
			return nil, fmt.Errorf("contexts file %s: context %s: %w", d.contextsFile(), name, err)
		}
	}
	return c, nil
}

// check returns an error if a context cannot lead to a cluster.
func (c Context) check() error {
	if len(c.Endpoints) == 0 {
		return errors.New("no endpoints")
	}
	for _, e := range c.Endpoints {
		if err := rpc.CheckAddress(e, true); err != nil {
			return err
		}
	}
	if c.Token != "" && c.TLS.CA == "" {
		return errTokenNeedsTLS
	}
	return c.TLS.CheckClient()
}

var errTokenNeedsTLS = errors.New("a token needs TLS, so that nobody else can read it: name the cluster's certificate authority (CA) with --tls-ca")

// ChangeContexts applies f to the contexts and stores the result, unless f fails. Other processes that change
// the contexts wait meanwhile.
func (d ConfigDir) ChangeContexts(f func(*Contexts) error) error {
	if d == "" {
		return errors.New("cannot store contexts: neither $XDG_CONFIG_HOME nor $HOME is set")
	}
	unlock, err := d.lock()
	if err != nil {
		return fmt.Errorf("cannot store contexts: %w", err)
	}
	defer unlock()
	all, err := d.LoadContexts()
	if err != nil {
		return err
	}
	if err := f(all); err != nil {
		return err
	}
	b, err := yaml.Marshal(all)
	if err == nil {
		err = atomicfile.Write(d.contextsFile(), b, 0o600)
	}
	if err != nil {
		return fmt.Errorf("cannot store contexts: %w", err)
	}
	return nil
}

// lock creates the directory if necessary, and locks it.
func (d ConfigDir) lock() (unlock func(), _ error) {
	if err := os.MkdirAll(string(d), 0o755); err != nil {
		return nil, err
	}
	dir, err := os.Open(string(d))
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(dir.Fd()), syscall.LOCK_EX); err != nil {
		dir.Close()
		return nil, fmt.Errorf("lock %s: %w", d, err)
	}
	return func() { dir.Close() }, nil
}

// ChangeContext applies f to the contexts if one of them has a name.
func (d ConfigDir) ChangeContext(name string, f func(*Contexts)) error {
	missing := display.MissingError{What: "context", Name: name, Details: map[string]string{"file": d.contextsFile()}}
	if d == "" {
		return missing
	}
	return d.ChangeContexts(func(all *Contexts) error {
		if _, ok := all.ByName[name]; !ok {
			return missing
		}
		f(all)
		return nil
	})
}

// Remove deletes a context, if there is one of that name.
func (c *Contexts) Remove(name string) {
	delete(c.ByName, name)
	if c.Current == name {
		c.Current = ""
	}
}

// Names returns the names of the contexts in order.
func (c *Contexts) Names() []string { return slices.Sorted(maps.Keys(c.ByName)) }
