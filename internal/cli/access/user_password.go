package access

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Limits of a password, in characters and in bytes. Nodes check no more than 1 KiB of name and password together.
const (
	leastPassword = 8
	mostPassword  = 1 << 9
)

func UserPassword(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	var remove bool
	cmd := &cobra.Command{
		Use: "password [USER]", Short: "Set the password of a user, or your own",
		Long: `Sets the password of a user, for applications that support neither certificates nor tokens. The
password is read from the terminal without being shown, or else from stdin. Only its hash leaves
this machine.

Without USER, the command sets your own password. That needs no permission.`,
		Example: `  kvctl user password
  kvctl user password alice
  kvctl user password alice < password.txt
  kvctl user password alice --rm`,
		RunE: func(cmd *cobra.Command, args []string) error {
			user, err := userOrSelf(cmd.Context(), cluster, args)
			if err != nil {
				return err
			}
			hash := ""
			if !remove {
				password, err := readPassword(term, user)
				if err != nil {
					return err
				}
				hash = secure.HashPassword(password)
			}
			edit := connect.OfUser(user)
			edit.Edit = &adminv1.AccessEdit_PasswordHash{PasswordHash: hash}
			return (&accessChange{term: term, cluster: cluster}).apply(cmd.Context(), edit)
		},
	}
	cmd.Flags().BoolVar(&remove, "rm", false, "remove the password: the user then needs a certificate or a token")
	return cmd
}

// userOrSelf returns the user that a command names, else the one who runs it.
func userOrSelf(ctx context.Context, cluster *connect.Connection, args []string) (string, error) {
	if len(args) > 0 {
		return args[0], nil
	}
	resp, err := adminv1.NewAccessServiceClient(cluster).WhoAmI(ctx, &adminv1.WhoAmIRequest{})
	switch {
	case err != nil:
		return "", err
	case resp.GetUser() == "" || resp.GetProcess():
		return "", terminal.Usagef("USER is missing: the cluster does not know who you are (see kvctl user whoami)")
	}
	return resp.GetUser(), nil
}

// readPassword reads a new password, from a terminal twice.
func readPassword(term *terminal.Terminal, user string) (string, error) {
	if !term.CanAsk() {
		b, err := io.ReadAll(io.LimitReader(term.Stdin, mostPassword+2))
		if err != nil {
			return "", fmt.Errorf("cannot read the password: %w", err)
		}
		password := strings.TrimSuffix(strings.TrimSuffix(string(b), "\n"), "\r")
		return password, checkPassword(password)
	}
	password, err := term.AskSecret(fmt.Sprintf("New password of %s: ", user))
	if err == nil {
		err = checkPassword(password)
	}
	if err != nil {
		return "", err
	}
	again, err := term.AskSecret("The same again: ")
	if err == nil && again != password {
		err = errors.New("the two passwords differ, and nothing was changed")
	}
	return password, err
}

func checkPassword(password string) error {
	switch n := utf8.RuneCountInString(password); {
	case !utf8.ValidString(password) || strings.ContainsFunc(password, func(r rune) bool { return r < ' ' }):
		return terminal.Usagef("the password contains characters that nobody can type: want one line of text")
	case n < leastPassword:
		return terminal.Usagef("the password has %d characters: want %d or more", n, leastPassword)
	case len(password) > mostPassword:
		return terminal.Usagef("the password is too long: want at most %d bytes", mostPassword)
	}
	return nil
}
