package links

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/transport/kverror"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
	topologyv1 "github.com/kvasirdb/kvasir/proto/kvasir/topology/v1"
)

// userOf returns the user by which the peer of a link reads this cluster.
func userOf(l *topology.Link) string { return fmt.Sprintf("link-%016x", l.ID) }

// maxEndpoints is how many nodes a route names if the context has no usable endpoint.
const maxEndpoints = 5

// admit returns how the peer of a link reaches this cluster. With TLS, the peer gets a user who may read the namespace.
func (s *side) admit(ctx context.Context, l *topology.Link) (topology.Route, error) {
	at, err := s.Resolve()
	if err != nil {
		return topology.Route{}, err
	}
	endpoints := slices.DeleteFunc(slices.Clone(at.Endpoints), isLoopback) // such as a forwarded port
	if members := s.t.Members(); len(endpoints) == 0 {
		endpoints = topology.Convert(members[:min(len(members), maxEndpoints)], func(n *topology.Node) string { return n.Address })
	}
	route := topology.Route{Endpoints: strings.Join(endpoints, ",")}
	if at.TLS.CA == "" {
		return route, nil
	}
	if route.Authority, err = certificatesIn(at.TLS.CA); err != nil {
		return route, err
	}
	if err := s.dismiss(ctx, l); err != nil {
		return route, err
	}
	route.Token = connect.TokenPrefix + rand.Text()
	hash := sha256.Sum256([]byte(route.Token))
	add, grant, token := connect.OfUser(userOf(l)), connect.OfUser(userOf(l)), connect.OfUser(userOf(l))
	add.Edit = &adminv1.AccessEdit_Add{Add: &adminv1.AddEdit{}}
	grant.Edit = &adminv1.AccessEdit_Grant{Grant: &adminv1.NamedGrant{Namespace: l.Namespace, Rights: []topologyv1.Right{topologyv1.Right_RIGHT_READ}}}
	token.Edit = &adminv1.AccessEdit_AddToken{AddToken: &topologyv1.Token{Id: "link", Hash: hash[:]}}
	_, err = s.Leader().ChangeAccess(ctx, &adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{add, grant, token}})
	return route, s.named(err)
}

// dismiss removes the user of a link, if it has one.
func (s *side) dismiss(ctx context.Context, l *topology.Link) error {
	remove := connect.OfUser(userOf(l))
	remove.Edit = &adminv1.AccessEdit_Remove{Remove: &adminv1.RemoveEdit{}}
	_, err := s.Leader().ChangeAccess(ctx, &adminv1.ChangeAccessRequest{Edits: []*adminv1.AccessEdit{remove}})
	if err != nil && kverror.AsError(err).Code == codes.NotFound {
		return nil
	}
	return s.named(err)
}

// certificatesIn returns the certificates of a PEM file. A key that is kept beside them must not travel.
func certificatesIn(file string) (out string, _ error) {
	content, err := os.ReadFile(file)
	for block, rest := pem.Decode(content); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			out += string(pem.EncodeToMemory(block))
		}
	}
	return out, err
}

func isLoopback(endpoint string) bool {
	host, _, _ := net.SplitHostPort(endpoint)
	return host == "localhost" || net.ParseIP(host).IsLoopback()
}
