// Package scriptshare lets every node find the Lua scripts that any node has. A hash always identifies the same text, so copies need neither
// ordering nor consensus. It stores nothing on disk.
package scriptshare

import (
	"context"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvasirdb/kvasir/internal/redis/script"
	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// Config is the configuration of a service. All fields are required.
type Config struct {
	// Cluster is the ID of the cluster.
	Cluster string
	// Peers yields the other nodes that answer at the moment, by their incarnations.
	Peers iter.Seq2[uint64, grpc.ClientConnInterface]
}

// Service is the cache of a node, with access to those of the others. It is safe for concurrent use.
type Service struct {
	adminv1.UnimplementedScriptServiceServer
	*script.Cache
	cfg Config
}

// New returns a service without scripts.
func New(cfg Config) *Service { return &Service{Cache: script.NewCache(), cfg: cfg} }

// peerTimeout is how long a client waits for another node.
const peerTimeout = time.Second

// askPeers calls all other nodes at once, and yields their answers. A node that fails or is slow counts as one
// without scripts.
func askPeers[R any](ctx context.Context, s *Service, ask func(context.Context, adminv1.ScriptServiceClient) (*R, error)) func(func(*R) bool) {
	return func(yield func(*R) bool) {
		ctx, cancel := context.WithTimeout(rpc.MeantFor(ctx, s.cfg.Cluster), peerTimeout)
		defer cancel()
		conns := maps.Collect(s.cfg.Peers)
		answers := make(chan *R, len(conns))
		for _, conn := range conns {
			go func() {
				answer, _ := ask(ctx, adminv1.NewScriptServiceClient(conn))
				answers <- answer
			}()
		}
		for range len(conns) {
			if !yield(<-answers) {
				return
			}
		}
	}
}

// Load is Compile for all nodes, as SCRIPT LOAD is. A node that misses the script finds it when it needs it.
func (s *Service) Load(ctx context.Context, text []byte) (*script.Script, error) {
	compiled, err := s.Compile(text)
	if err != nil {
		return nil, err
	}
	s.Keep(string(text), true)
	for range askPeers(ctx, s, func(ctx context.Context, c adminv1.ScriptServiceClient) (*adminv1.KeepScriptResponse, error) {
		return c.KeepScript(ctx, &adminv1.KeepScriptRequest{Text: text})
	}) {
	}
	return compiled, nil
}

// Flush drops the scripts of all nodes.
func (s *Service) Flush(ctx context.Context) {
	for range askPeers(ctx, s, func(ctx context.Context, c adminv1.ScriptServiceClient) (*adminv1.FlushScriptsResponse, error) {
		return c.FlushScripts(ctx, &adminv1.FlushScriptsRequest{})
	}) {
	}
	s.Clear()
}

// Find returns the script with a hash from this node or another one, or nil. The error is that of Compile.
func (s *Service) Find(ctx context.Context, hash []byte) (*script.Script, error) {
	name := canonical(hash)
	if found, err := s.Lookup(name); found != nil || err != nil || name == "" {
		return found, err
	}
	for answer := range s.findAtPeers(ctx, &adminv1.FindScriptsRequest{Hashes: []string{name}}) {
		s.keepAll(answer)
		if found, err := s.Lookup(name); found != nil || err != nil {
			return found, err
		}
	}
	return nil, nil
}

// Exist reports for each hash whether Find would find a script.
func (s *Service) Exist(ctx context.Context, hashes [][]byte) []bool {
	exist, lacking := make([]bool, len(hashes)), map[string]bool{}
	for i, hash := range hashes {
		name := canonical(hash)
		if _, _, exist[i] = s.Text(name); !exist[i] && name != "" {
			lacking[name] = true
		}
	}
	if len(lacking) == 0 {
		return exist
	}
	for found := range s.findAtPeers(ctx, &adminv1.FindScriptsRequest{Hashes: slices.Collect(maps.Keys(lacking)), WithoutText: true}) {
		for _, one := range found.GetScripts() {
			delete(lacking, one.GetHash())
		}
		if len(lacking) == 0 {
			break
		}
	}
	for i, hash := range hashes {
		name := canonical(hash)
		exist[i] = name != "" && !lacking[name]
	}
	return exist
}

// canonical returns a hash in lower case, or "" if it is none.
func canonical(hash []byte) string {
	if len(hash) != script.HashLen || strings.Trim(string(hash), "0123456789abcdefABCDEF") != "" {
		return ""
	}
	return strings.ToLower(string(hash))
}

func (s *Service) findAtPeers(ctx context.Context, r *adminv1.FindScriptsRequest) func(func(*adminv1.FindScriptsResponse) bool) {
	return askPeers(ctx, s, func(ctx context.Context, c adminv1.ScriptServiceClient) (*adminv1.FindScriptsResponse, error) {
		return c.FindScripts(ctx, r)
	})
}

func (s *Service) keepAll(found *adminv1.FindScriptsResponse) {
	for _, one := range found.GetScripts() {
		s.Keep(string(one.GetText()), one.GetLoaded())
	}
}

const (
	// copiedPeers is how many nodes a node that starts copies from. Some of them may just have started, too.
	copiedPeers = 3
	// It tries again with a backoff that doubles from minBackoff to maxBackoff, while its links come up.
	minBackoff = 100 * time.Millisecond
	maxBackoff = time.Minute
)

// CopyFromPeers copies the scripts from SCRIPT LOAD to a node that has started. Without it, a script that is seldom used would be lost
// when all nodes restart one after the other.
func (s *Service) CopyFromPeers(ctx context.Context) {
	copied := map[uint64]bool{}
	for pause := minBackoff; pause < maxBackoff; pause *= 2 {
		for node, conn := range s.cfg.Peers {
			if copied[node] {
				continue
			}
			call, cancel := context.WithTimeout(rpc.MeantFor(ctx, s.cfg.Cluster), peerTimeout+rpc.TransferTime(script.KeptBytes))
			found, err := adminv1.NewScriptServiceClient(conn).FindScripts(call, &adminv1.FindScriptsRequest{})
			cancel()
			if s.keepAll(found); err == nil {
				copied[node] = true
			}
			if len(copied) == copiedPeers {
				return
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

// KeepScript implements adminv1.ScriptServiceServer. The script is compiled when it is first used.
func (s *Service) KeepScript(_ context.Context, r *adminv1.KeepScriptRequest) (*adminv1.KeepScriptResponse, error) {
	if len(r.GetText()) > script.MaxBytes {
		return nil, status.Errorf(codes.InvalidArgument, "a script can have at most %d KiB", script.MaxBytes>>10)
	}
	s.Keep(string(r.GetText()), true)
	return &adminv1.KeepScriptResponse{}, nil
}

// FindScripts implements adminv1.ScriptServiceServer.
func (s *Service) FindScripts(_ context.Context, r *adminv1.FindScriptsRequest) (*adminv1.FindScriptsResponse, error) {
	hashes := slices.Compact(slices.Sorted(slices.Values(r.GetHashes())))
	if len(hashes) == 0 {
		hashes = s.Loaded()
	}
	found := &adminv1.FindScriptsResponse{}
	for _, hash := range hashes {
		if text, loaded, ok := s.Text(hash); ok {
			if r.GetWithoutText() {
				text = ""
			}
			found.Scripts = append(found.Scripts, &adminv1.FindScriptsResponse_Script{Hash: hash, Text: []byte(text), Loaded: loaded})
		}
	}
	return found, nil
}

// FlushScripts implements adminv1.ScriptServiceServer.
func (s *Service) FlushScripts(context.Context, *adminv1.FlushScriptsRequest) (*adminv1.FlushScriptsResponse, error) {
	s.Clear()
	return &adminv1.FlushScriptsResponse{}, nil
}
