package connect

import (
	"cmp"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	"github.com/kvasirdb/kvasir/internal/transport/secure"
)

// DefaultEndpoint is where kvctl looks for a cluster if nothing else names one.
const DefaultEndpoint = "127.0.0.1:7400"

// Resolve returns how to reach the cluster, and who to be there. $KVASIR_TOKEN is used where nothing else says who the user
// is, and only with TLS.
func (c *Connection) Resolve() (Context, error) {
	at, err := c.Given()
	if err != nil || at.TLS == (secure.TLSFiles{}) || at.TLS.Cert != "" || at.Token != "" {
		return at, err
	}
	if at.Token = c.Getenv("KVASIR_TOKEN"); at.Token == "" {
		return at, terminal.Usagef("the cluster would not know who you are: name a certificate with --tls-cert and --tls-key, or a token with --token")
	}
	return at, nil
}

// Given returns what the command line, the environment and the contexts say about the cluster: --endpoints, then
// $KVCTL_ENDPOINTS, then the context that --context names or the current one, then DefaultEndpoint. Given endpoints are used
// with the TLS files and the token of --context.
func (c *Connection) Given() (Context, error) {
	at, err := c.namedContext()
	if err != nil {
		return Context{}, err
	}
	if at.TLS, err = c.tlsFiles(at); err != nil {
		return Context{}, err
	}
	if at, err = c.withToken(at); err != nil {
		return Context{}, err
	}
	given := ""
	switch env := terminal.SplitEndpoints(c.Getenv("KVCTL_ENDPOINTS")); {
	case len(c.Endpoints) > 0:
		at.Endpoints, given = c.Endpoints, "--endpoints"
	case len(env) > 0:
		at.Endpoints, given = env, "$KVCTL_ENDPOINTS"
	case len(at.Endpoints) == 0:
		at.Endpoints = []string{DefaultEndpoint}
	}
	if given != "" {
		if err := at.check(); err != nil {
			return Context{}, terminal.Usagef("%s: %w", given, err)
		}
	}
	return at, nil
}

// tlsFiles returns the TLS files to use. Each one is named by its flag, else by the context, else, if there is no
// context, by its environment variable. Files that are named here are read, so that an error in one of them is
// reported before the cluster is asked.
func (c *Connection) tlsFiles(context Context) (secure.TLSFiles, error) {
	files, names := context.TLS, ""
	if len(context.Endpoints) == 0 {
		files = secure.TLSFiles{Cert: c.Getenv("KVCTL_TLS_CERT"), Key: c.Getenv("KVCTL_TLS_KEY"), CA: c.Getenv("KVCTL_TLS_CA")}
		if files != (secure.TLSFiles{}) {
			names = "$KVCTL_TLS_CERT, $KVCTL_TLS_KEY and $KVCTL_TLS_CA"
		}
	}
	if c.TLS != (secure.TLSFiles{}) {
		files = secure.TLSFiles{Cert: cmp.Or(c.TLS.Cert, files.Cert), Key: cmp.Or(c.TLS.Key, files.Key), CA: cmp.Or(c.TLS.CA, files.CA)}
		names = "--tls-cert, --tls-key and --tls-ca"
	}
	if names == "" {
		return files, nil
	}
	err := files.Verify()
	if files == (secure.TLSFiles{CA: files.CA}) { // enough with a token
		_, err = files.Open(slog.New(slog.DiscardHandler))
	}
	if err != nil {
		return files, terminal.Usagef("%s: %w", names, err)
	}
	return files, nil
}

// withToken returns a context with the token of --token, if there is one. A client shows either a token or a certificate.
func (c *Connection) withToken(at Context) (Context, error) {
	switch {
	case c.Token != "" && c.TLS.Cert != "":
		return at, terminal.Usagef("--token cannot be combined with --tls-cert: choose one of the two users")
	case c.Token != "":
		if at.Token, at.TLS.Cert, at.TLS.Key = c.Token, "", ""; at.TLS.CA == "" {
			return at, terminal.Usagef("--token: %w", errTokenNeedsTLS)
		}
	case c.TLS.Cert != "":
		at.Token = ""
	}
	return at, nil
}

// login returns the token of a context, which may be in a file.
func (c Context) login() (secure.Login, error) {
	path, isFile := strings.CutPrefix(c.Token, "@")
	if !isFile {
		return secure.Login{Token: c.Token}, nil
	}
	content, err := os.ReadFile(path)
	if err != nil {
		return secure.Login{}, fmt.Errorf("cannot read the token: %w", err)
	}
	token := strings.TrimSpace(string(content))
	if token == "" {
		return secure.Login{}, fmt.Errorf("cannot read the token: %s is empty", path)
	}
	return secure.Login{Token: token}, nil
}

// namedContext returns the context that --context names, else the current one, else an empty one.
func (c *Connection) namedContext() (Context, error) {
	if c.Context == "" && (len(c.Endpoints) > 0 || c.Getenv("KVCTL_ENDPOINTS") != "") {
		return Context{}, nil // a broken contexts file does not matter then
	}
	all, err := c.Config.LoadContexts()
	if err != nil {
		return Context{}, err
	}
	name := cmp.Or(c.Context, c.Current, all.Current)
	at, ok := all.ByName[name]
	switch {
	case ok || name == "":
		return at, nil
	case c.Context != "":
		return Context{}, terminal.Usagef("--context: there is no context %q in %s: list them with kvctl context ls", name, c.Config.contextsFile())
	}
	return Context{}, fmt.Errorf("the current context %q is not in %s: choose another one with kvctl context use",
		name, c.Config.contextsFile())
}

// EndpointAdvice says where the endpoints of resolve come from, and how to choose others. Those of --endpoints
// need no explanation.
func (c *Connection) EndpointAdvice() string {
	all, err := c.Config.LoadContexts()
	if err != nil {
		all = &Contexts{}
	}
	name := cmp.Or(c.Context, all.Current)
	switch {
	case len(c.Endpoints) > 0:
		return ""
	case c.Getenv("KVCTL_ENDPOINTS") != "":
		return "The endpoints come from $KVCTL_ENDPOINTS; --endpoints takes precedence over it."
	case name != "" && all.DevName(all.ByName[name]) == name:
		return fmt.Sprintf("The endpoints come from context %s, a cluster of `kvctl dev`: %s, "+
			"or reach another cluster with --endpoints or `kvctl context use`.", name, devStartAdvice(c.Config, c.Getenv, all.ByName[name]))
	case name != "":
		return fmt.Sprintf("The endpoints come from context %s: reach another cluster with --endpoints or `kvctl context use`.", name)
	case len(all.ByName) > 0:
		return fmt.Sprintf("There is no current context: choose one with `kvctl context use` (%s), or name endpoints with --endpoints.",
			strings.Join(all.Names(), ", "))
	}
	return "Start a cluster with `kvctl dev`, or name the endpoints of one with --endpoints."
}

// noCluster returns the error if none of the endpoints answers.
func (c *Connection) noCluster(at Context, causes []error) error {
	advice := c.EndpointAdvice()
	if slices.ContainsFunc(causes, func(err error) bool { return kverror.AsError(err).Handshake }) {
		switch {
		case at.Token != "":
			advice = terminal.TokenAdvice
		case at.TLS == (secure.TLSFiles{}):
			advice = terminal.CertificateAdvice
		}
	}
	return terminal.NoClusterError{Endpoints: at.Endpoints, Causes: causes, Advice: advice}
}
