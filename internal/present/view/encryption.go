package view

import (
	"fmt"
	"strings"

	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// encryptionWarnings says which processes might not start again for lack of their key, and what an encrypted cluster writes in clear.
func (v *Cluster) encryptionWarnings() (out []string) {
	var plain []string
	encrypted, plainBackups := false, false
	add := func(name string, s *adminv1.EncryptionStatus) {
		if s == nil {
			plain = append(plain, name)
			return
		}
		encrypted = true
		plainBackups = plainBackups || s.GetPlainBackups()
		if s.GetProblem() != "" {
			out = append(out, fmt.Sprintf("%s might not start again: %s", name, s.GetProblem()))
		}
	}
	for _, n := range v.All() {
		if n.Status != nil {
			add(n.Name, n.Status.GetEncryption())
		}
	}
	for _, o := range v.Orchestrators {
		if o.GetStatus() != nil {
			add(o.GetName(), o.GetStatus().GetEncryption())
		}
	}
	if encrypted && len(plain) > 0 {
		out = append(out, fmt.Sprintf("some processes encrypt their data directories, but not %s: set encryption.key_file there", strings.Join(plain, ", ")))
	}
	if plainBackups && v.Topology.Settings.Backup.Target != "" {
		out = append(out, "the data directories are encrypted, but the scheduled backups are not: set backup_key_file on each node")
	}
	return out
}
