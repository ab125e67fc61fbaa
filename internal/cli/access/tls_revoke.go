package access

import (
	"cmp"
	"encoding/hex"
	"errors"
	"io/fs"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/display"
	"github.com/kvasirdb/kvasir/internal/transport/authority"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

func TLSRevoke(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	change := accessChange{term: term, cluster: cluster}
	var undo bool
	cmd := &cobra.Command{
		Use: "revoke FILE", Short: "Revoke a certificate before it expires",
		Long: `Makes the cluster refuse a certificate, for example because its key was stolen. Connections that use
the certificate are closed at once, regardless of the setting access.

If you no longer have the certificate's file, remove the user with kvctl user rm, or issue
certificates from a new certificate authority (CA).

--undo accepts a revoked certificate again. It takes FILE, or a fingerprint that kvctl tls revoked
lists.`,
		Example: `  kvctl tls revoke tls/client/alice/kvasir.pem
  kvctl tls revoke tls/client/alice/kvasir.pem --undo
  kvctl tls revoke 9f86d081 --undo`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if undo {
				fingerprint, err := revokedFingerprint(cmd, cluster, args[0])
				if err != nil {
					return err
				}
				return change.apply(cmd.Context(), &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_AcceptCertificate{AcceptCertificate: fingerprint}})
			}
			c, err := authority.Read(args[0])
			if err != nil {
				return err
			}
			fingerprint := authority.Fingerprint(c)
			at, err := cluster.Resolve()
			if err != nil {
				return err
			}
			if own, err := authority.Read(at.TLS.Cert); at.TLS.Cert != "" && err == nil && authority.Fingerprint(own) == fingerprint {
				return terminal.Usagef("%s is the certificate that kvctl uses here, so you would lock yourself out: use another one, or a token", args[0])
			}
			name := c.Subject.CommonName
			if len(c.URIs) > 0 {
				name = c.URIs[0].String()
			}
			return change.apply(cmd.Context(), &adminv1.AccessEdit{Edit: &adminv1.AccessEdit_RevokeCertificate{
				RevokeCertificate: &topologyv1.RevokedCertificate{Fingerprint: fingerprint[:], Name: name},
			}})
		},
	}
	change.addFlags(cmd)
	cmd.Flags().BoolVar(&undo, "undo", false, "accept the certificate again")
	return cmd
}

// revokedFingerprint returns the fingerprint of a revoked certificate, given its file or the first digits.
func revokedFingerprint(cmd *cobra.Command, cluster *connect.Connection, arg string) ([]byte, error) {
	c, err := authority.Read(arg)
	if err == nil {
		fingerprint := authority.Fingerprint(c)
		return fingerprint[:], nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	all, err := revokedCertificates(cmd, cluster)
	if err != nil {
		return nil, err
	}
	var found [][]byte
	for _, r := range all {
		if strings.HasPrefix(hex.EncodeToString(r.GetFingerprint()), strings.ToLower(arg)) {
			found = append(found, r.GetFingerprint())
		}
	}
	switch len(found) {
	case 0:
		return nil, display.MissingError{What: "file or revoked certificate", Name: arg}
	case 1:
		return found[0], nil
	}
	return nil, terminal.Usagef("%d revoked certificates begin with %s: write more digits", len(found), arg)
}

func revokedCertificates(cmd *cobra.Command, cluster *connect.Connection) ([]*topologyv1.RevokedCertificate, error) {
	resp, err := cluster.Leader().GetAccess(cmd.Context(), &adminv1.GetAccessRequest{})
	return resp.GetAccess().GetRevoked(), err
}

func TLSRevoked(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use: "revoked", Short: "List the revoked certificates", Example: "  kvctl tls revoked",
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, err := revokedCertificates(cmd, cluster)
			if err != nil {
				return err
			}
			docs, t := []display.Object{}, display.NewTable("FINGERPRINT", "NAME", "REVOKED")
			for _, r := range all {
				fingerprint, at := hex.EncodeToString(r.GetFingerprint()), display.TimeDoc(r.GetAtMs())
				docs = append(docs, display.Object{"fingerprint", fingerprint, "name", r.GetName(), "at", at})
				t.Add(fingerprint[:16], cmp.Or(r.GetName(), "-"), at)
			}
			return term.PrintList(docs, t, "no certificate was revoked")
		},
	}
}
