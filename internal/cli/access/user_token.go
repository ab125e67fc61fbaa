package access

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// newTokenDoc is a token that was added, with its secret.
type newTokenDoc struct {
	User      string  `json:"user"`
	ID        string  `json:"id"`
	Token     string  `json:"token,omitempty"`
	File      string  `json:"file,omitempty"`
	ExpiresAt *string `json:"expires_at"`
}

func UserTokenAdd(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var id, out string
	var lifetime time.Duration
	cmd := &cobra.Command{
		Use: "add [USER]", Short: "Create an access token for a user or for yourself, and show it once",
		Long: `Creates a token with which a user can log in instead of with a certificate. The token is written to
stdout, or with --out to a file that only you can read. The cluster stores only the token's hash, so
the token can never be shown again.

To rotate a token, add a new one, give it to the application, and remove the old one.

Without USER, the command creates a token for yourself. That needs no permission.`,
		Example: `  kvctl user token add shop-backend
  kvctl user token add shop-backend --expires 90d --out token`,
		RunE: func(cmd *cobra.Command, args []string) error {
			user, err := userOrSelf(cmd.Context(), cluster, args)
			if err != nil {
				return err
			}
			secret := connect.TokenPrefix + rand.Text()
			hash := sha256.Sum256([]byte(secret))
			id = cmp.Or(id, strings.ToLower(rand.Text()[:8]))
			token := &topologyv1.Token{Id: id, Hash: hash[:]}
			if lifetime > 0 {
				token.ExpiresMs = uint64(time.Now().Add(lifetime).UnixMilli())
			}
			// Before the change, because the token could not be shown again.
			if out == "" {
				err = term.ProtectStdout()
			} else {
				err = storeToken(out, secret)
			}
			if err != nil {
				return err
			}
			edit := connect.OfUser(user)
			edit.Edit = &adminv1.AccessEdit_AddToken{AddToken: token}
			c := accessChange{term: term, cluster: cluster}
			if _, err := c.request(cmd.Context(), &adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{edit}}); err != nil {
				if out != "" {
					err = errors.Join(err, os.Remove(out))
				}
				return err
			}
			d := newTokenDoc{User: user, ID: id, File: out, ExpiresAt: display.OptionalTime(token.GetExpiresMs())}
			if out == "" {
				d.Token = secret
			}
			if term.Format == terminal.OutputTable {
				term.Sayf("token %s of %s, which cannot be shown again; remove it with: kvctl user token rm %s %s",
					id, user, parse.ShellWord(user), id)
			}
			return term.Print(d, func(w io.Writer) {
				if out == "" {
					fmt.Fprintln(w, secret)
				}
			})
		},
	}
	cmd.Flags().StringVar(&id, "id", "", "name of the token, to distinguish it from the user's other tokens (default: a random name)")
	cmd.Flags().Var(terminal.DurationFlag(&lifetime, 0, time.Second), "expires",
		"how long the token is valid, such as 90d (default: until it is removed)")
	cmd.Flags().StringVar(&out, "out", "", "write the token to this new file instead of stdout")
	return cmd
}

// storeToken writes a token to a new file that only its owner can read.
func storeToken(path, secret string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("cannot write the token: %w", err)
	}
	_, err = fmt.Fprintln(f, secret)
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(fmt.Errorf("cannot write the token: %w", err), os.Remove(path))
	}
	return nil
}

func UserTokenRm(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	c := accessChange{term: term, cluster: cluster}
	return c.addFlags(&cobra.Command{
		Use: "rm USER TOKEN", Short: "Remove a token; connections that use it end at once",
		Long:    "Removes a token. TOKEN is its name, which kvctl user show lists, not the secret.",
		Example: "  kvctl user token rm shop-backend k3f9qa7x",
		RunE: func(cmd *cobra.Command, args []string) error {
			if strings.HasPrefix(args[1], connect.TokenPrefix) {
				return terminal.Usagef("TOKEN is the name of the token, not the secret: list the names with kvctl user show %s",
					parse.ShellWord(args[0]))
			}
			edit := connect.OfUser(args[0])
			edit.Edit = &adminv1.AccessEdit_RemoveToken{RemoveToken: args[1]}
			return c.apply(cmd.Context(), edit)
		},
	})
}
