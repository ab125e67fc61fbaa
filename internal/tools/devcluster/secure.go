package devcluster

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kvasirdb/kvasir/internal/sys/atomicfile"
	"github.com/kvasirdb/kvasir/internal/sys/masterkey"
	"github.com/kvasirdb/kvasir/internal/transport/authority"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// Administrator is the first user of a secure cluster, who may do everything.
const Administrator = "admin"

// A secure cluster has an authority of its own in this directory, and the key for gossip.
const (
	tlsDir        = "tls"
	gossipKeyFile = "gossip.key"
)

// Certificates are valid for a year, and renewed when a process starts with one that expires soon.
const (
	certificateLife = 365 * 24 * time.Hour
	renewBefore     = 30 * 24 * time.Hour
)

// security says who may connect to a process. It is zero for one that has no TLS, and listens on loopback.
type security struct {
	tls       secure.TLSFiles
	adminTLS  string
	gossipKey string
	// insecure is Options.Insecure.
	insecure bool
	// encryption is for the data directory, and does not depend on TLS.
	encryption masterkey.Source
}

// securityOf returns the files of a process. It creates what is missing, so that nodes can be added at any time, also by
// the orchestrators.
// REQUIRES: the caller has the lock.
func (st *state) securityOf(dir, name string) (s security, err error) {
	if !st.Settings.Secure {
		return s, nil
	}
	if s.tls, err = certificate(dir, authority.Node, name); err != nil {
		return s, err
	}
	path := filepath.Join(dir, tlsDir, gossipKeyFile)
	key, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		random := make([]byte, 32)
		_, _ = rand.Read(random) // it never fails
		key = []byte(base64.StdEncoding.EncodeToString(random))
		err = atomicfile.Write(path, key, 0o600)
	}
	if err != nil {
		return s, fmt.Errorf("cannot create the key for gossip: %w", err)
	}
	s.adminTLS, s.gossipKey = "on", string(key)
	return s, nil
}

// encryptionKeyFile has the keys of all processes of an encrypted cluster.
const encryptionKeyFile = "encryption.key"

// encryptionOf returns where the processes get their keys. It creates the first key while no process has a data directory.
// REQUIRES: the caller has the lock.
func (st *state) encryptionOf(dir string) (masterkey.Source, error) {
	if !st.Settings.Encrypt {
		return masterkey.Source{}, nil
	}
	source := masterkey.Source{KeyFile: filepath.Join(dir, encryptionKeyFile)}
	hasData := slices.ContainsFunc(st.Processes, func(p process) bool { return exists(dataDir(dir, p.Name)) })
	if hasData || exists(source.KeyFile) {
		return source, nil
	}
	if err := atomicfile.Write(source.KeyFile, []byte(masterkey.New().Text()), 0o600); err != nil {
		return source, fmt.Errorf("cannot create the key for the data directories: %w", err)
	}
	return source, nil
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

// certificate returns the files of a process or a user, with a new certificate if there is none or if it expires soon.
func certificate(dir string, kind authority.Kind, name string) (secure.TLSFiles, error) {
	dir = filepath.Join(dir, tlsDir)
	a, err := authority.Open(dir)
	if errors.Is(err, authority.ErrNone) {
		a, err = authority.Create(dir, "dev")
	}
	if err != nil {
		return secure.TLSFiles{}, err
	}
	c, err := a.Find(kind, name)
	if err != nil || time.Until(c.Expires) < renewBefore {
		var hosts []string
		if kind == authority.Node {
			hosts = []string{Host}
		}
		c, err = a.Issue(kind, name, hosts, certificateLife)
	}
	if err != nil {
		return secure.TLSFiles{}, err
	}
	return c.Files, nil
}

// Credentials returns the files of the administrator of a secure cluster, and those of an orchestrator, which may do
// everything as well. Both are zero for other clusters.
func (c *Cluster) Credentials() (administrator, orchestrator secure.TLSFiles, err error) {
	if !c.settings.Secure {
		return administrator, orchestrator, nil
	}
	if administrator, err = certificate(c.dir, authority.Client, Administrator); err == nil {
		orchestrator, err = c.orchestratorFiles()
	}
	return administrator, orchestrator, err
}

// orchestratorFiles returns the files of an orchestrator, or zero unless the cluster is secure.
func (c *Cluster) orchestratorFiles() (secure.TLSFiles, error) {
	if !c.settings.Secure {
		return secure.TLSFiles{}, nil
	}
	return certificate(c.dir, authority.Node, "orch1")
}

// OwnsCertificate reports whether a certificate is that of the administrator of a development cluster, maybe of one that was
// deleted.
func OwnsCertificate(path string) bool {
	dir, ours := strings.CutSuffix(path, string(filepath.Separator)+filepath.Join(tlsDir, string(authority.Client), Administrator, filepath.Base(path)))
	if !ours {
		return false
	}
	_, noDir := os.Stat(dir)
	_, noState := os.Stat(filepath.Join(dir, stateFile))
	return noState == nil || errors.Is(noDir, fs.ErrNotExist)
}
