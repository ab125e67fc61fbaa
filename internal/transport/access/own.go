package access

import (
	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// changesOwnLogin reports whether a request changes nothing but the password and the tokens of the caller, for which a user needs no
// right. The error says why the caller may not do that: a token that expires must not lead to anything that lasts longer.
func (c *Caller) changesOwnLogin(t *topology.Topology, request any) (bool, error) {
	r, ok := request.(*adminv1.ChangeAccessRequest)
	user := c.Who().User
	if !ok || user == "" || len(r.GetEdits()) == 0 || r.GetRollbackTo() != 0 {
		return false, nil
	}
	for _, e := range r.GetEdits() {
		if e.GetUser() != user {
			return false, nil
		}
		switch e.GetEdit().(type) {
		case *adminv1.AccessEdit_AddToken, *adminv1.AccessEdit_RemoveToken, *adminv1.AccessEdit_PasswordHash:
		default:
			return false, nil
		}
	}
	if c.forwarded || c.Who().By != ByToken { // the process that forwarded it has checked it
		return true, nil
	}
	own := c.tokenValidity(t)
	if own.Expires.IsZero() {
		return true, nil
	}
	for _, e := range r.GetEdits() {
		token := e.GetAddToken()
		if e.GetPasswordHash() != "" || token != nil && (token.GetExpiresMs() == 0 || token.GetExpiresMs() > uint64(own.Expires.UnixMilli())) {
			return false, kverror.Errorf(codes.PermissionDenied, kverror.ReasonNotAllowed,
				"your token expires at %s, so you can only add tokens that expire before: use another token, a certificate or a password, or ask an operator", own.Expires.UTC().Format("2006-01-02 15:04 MST"))
		}
	}
	return true, nil
}
