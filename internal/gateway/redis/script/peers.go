package script

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvasirdb/kvasir/internal/transport/rpc"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// peerTimeout is how long a client waits for another node.
const peerTimeout = time.Second

// askPeers calls all other nodes at once, and yields their answers. A node that fails, is slow or has an older release counts as one
// without scripts.
func askPeers[R any](ctx context.Context, e *Engine, ask func(context.Context, adminv1.ScriptServiceClient) (*R, error)) func(func(*R) bool) {
	return func(yield func(*R) bool) {
		ctx, cancel := context.WithTimeout(rpc.MeantFor(ctx, e.cfg.Cluster), peerTimeout)
		defer cancel()
		conns := maps.Collect(e.cfg.Peers)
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
func (e *Engine) Load(ctx context.Context, text []byte) (*Script, error) {
	s, err := e.Compile(text)
	if err != nil {
		return nil, err
	}
	e.keep(s.Hash, string(text), true)
	for range askPeers(ctx, e, func(ctx context.Context, c adminv1.ScriptServiceClient) (*adminv1.KeepScriptResponse, error) {
		return c.KeepScript(ctx, &adminv1.KeepScriptRequest{Text: text})
	}) {
	}
	return s, nil
}

// Flush drops the scripts of all nodes.
func (e *Engine) Flush(ctx context.Context) {
	for range askPeers(ctx, e, func(ctx context.Context, c adminv1.ScriptServiceClient) (*adminv1.FlushScriptsResponse, error) {
		return c.FlushScripts(ctx, &adminv1.FlushScriptsRequest{})
	}) {
	}
	e.flush()
}

func (e *Engine) flush() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.mu.loaded, e.mu.evaluated, e.mu.compiled = cache[string]{}, cache[string]{}, cache[*Script]{}
}

// Find returns the script with a hash from this node or another one, or nil. The error is that of Compile.
func (e *Engine) Find(ctx context.Context, hash []byte) (*Script, error) {
	name := canonical(hash)
	text, _, ok := e.text(name)
	if !ok && name != "" {
		for found := range e.findAtPeers(ctx, &adminv1.FindScriptsRequest{Hashes: []string{name}}) {
			e.keepAll(found)
			if text, _, ok = e.text(name); ok {
				break
			}
		}
	}
	if !ok {
		return nil, nil
	}
	return e.compiled(name, text)
}

// Exist reports for each hash whether Find would find a script.
func (e *Engine) Exist(ctx context.Context, hashes [][]byte) []bool {
	exist, lacking := make([]bool, len(hashes)), map[string]bool{}
	for i, hash := range hashes {
		name := canonical(hash)
		if _, _, exist[i] = e.text(name); !exist[i] && name != "" {
			lacking[name] = true
		}
	}
	if len(lacking) == 0 {
		return exist
	}
	for found := range e.findAtPeers(ctx, &adminv1.FindScriptsRequest{Hashes: slices.Collect(maps.Keys(lacking)), WithoutText: true}) {
		for _, s := range found.GetScripts() {
			delete(lacking, s.GetHash())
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
	if len(hash) != HashLen || strings.Trim(string(hash), "0123456789abcdefABCDEF") != "" {
		return ""
	}
	return strings.ToLower(string(hash))
}

func (e *Engine) findAtPeers(ctx context.Context, r *adminv1.FindScriptsRequest) func(func(*adminv1.FindScriptsResponse) bool) {
	return askPeers(ctx, e, func(ctx context.Context, c adminv1.ScriptServiceClient) (*adminv1.FindScriptsResponse, error) {
		return c.FindScripts(ctx, r)
	})
}

func (e *Engine) keepAll(found *adminv1.FindScriptsResponse) {
	for _, s := range found.GetScripts() {
		text := string(s.GetText())
		e.keep(hashOf(text), text, s.GetLoaded())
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
func (e *Engine) CopyFromPeers(ctx context.Context) {
	copied := map[uint64]bool{}
	for pause := minBackoff; pause < maxBackoff; pause *= 2 {
		for node, conn := range e.cfg.Peers {
			if copied[node] {
				continue
			}
			call, cancel := context.WithTimeout(rpc.MeantFor(ctx, e.cfg.Cluster), peerTimeout+rpc.TransferTime(keptBytes))
			found, err := adminv1.NewScriptServiceClient(conn).FindScripts(call, &adminv1.FindScriptsRequest{})
			cancel()
			if e.keepAll(found); err == nil {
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
func (e *Engine) KeepScript(_ context.Context, r *adminv1.KeepScriptRequest) (*adminv1.KeepScriptResponse, error) {
	if len(r.GetText()) > MaxBytes {
		return nil, status.Errorf(codes.InvalidArgument, "a script can have at most %d KiB", MaxBytes>>10)
	}
	text := string(r.GetText())
	e.keep(hashOf(text), text, true)
	return &adminv1.KeepScriptResponse{}, nil
}

// FindScripts implements adminv1.ScriptServiceServer.
func (e *Engine) FindScripts(_ context.Context, r *adminv1.FindScriptsRequest) (*adminv1.FindScriptsResponse, error) {
	hashes := slices.Compact(slices.Sorted(slices.Values(r.GetHashes())))
	if len(hashes) == 0 {
		e.mu.Lock()
		hashes = slices.Collect(maps.Keys(e.mu.loaded.entries))
		e.mu.Unlock()
	}
	found := &adminv1.FindScriptsResponse{}
	for _, hash := range hashes {
		if text, loaded, ok := e.text(hash); ok {
			if r.GetWithoutText() {
				text = ""
			}
			found.Scripts = append(found.Scripts, &adminv1.FindScriptsResponse_Script{Hash: hash, Text: []byte(text), Loaded: loaded})
		}
	}
	return found, nil
}

// FlushScripts implements adminv1.ScriptServiceServer.
func (e *Engine) FlushScripts(context.Context, *adminv1.FlushScriptsRequest) (*adminv1.FlushScriptsResponse, error) {
	e.flush()
	return &adminv1.FlushScriptsResponse{}, nil
}
