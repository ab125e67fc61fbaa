package secure

import (
	"context"
	"encoding/base64"
	"strings"

	"google.golang.org/grpc/metadata"
)

// MDAuthorization is the key of a call's metadata that has the client's token, or user and password.
const MDAuthorization = "authorization"

// Login lets a client in that has no certificate: a token, or a user with a password. The zero value is none.
type Login struct{ Token, User, Password string }

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (l Login) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	if l.Token != "" {
		return map[string]string{MDAuthorization: "Bearer " + l.Token}, nil
	}
	return map[string]string{MDAuthorization: "Basic " + base64.StdEncoding.EncodeToString([]byte(l.User+":"+l.Password))}, nil
}

// RequireTransportSecurity implements credentials.PerRPCCredentials.
func (l Login) RequireTransportSecurity() bool { return true }

// LoginOf returns what a client has shown with a call, or the zero value.
func LoginOf(ctx context.Context) Login {
	if shown := metadata.ValueFromIncomingContext(ctx, MDAuthorization); len(shown) > 0 {
		return ParseLogin(shown[0])
	}
	return Login{}
}

// ParseLogin reads an Authorization header, which may be empty. The result for text that is not one is a token that nobody has.
func ParseLogin(header string) (l Login) {
	kind, secret, _ := strings.Cut(header, " ")
	secret = strings.TrimSpace(secret)
	switch strings.ToLower(kind) {
	case "bearer":
		l.Token = secret
	case "basic":
		if b, err := base64.StdEncoding.DecodeString(secret); err == nil {
			l.User, l.Password, _ = strings.Cut(string(b), ":")
		}
	}
	if l == (Login{}) {
		l.Token = header
	}
	return l
}
