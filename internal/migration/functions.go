package migration

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/gomodule/redigo/redis"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/redis/function"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// This file moves the libraries of functions. They belong to a whole Redis, whichever database is moved. Each primary of a Redis Cluster has
// its own copy, so the same change may come from each.

// libraries has the code of each library, by its name.
type libraries map[string]string

// libraries returns those of all primaries. The error is a dump.Refusal if INFO counts some, and Redis does not show them.
func (s *redisStore) libraries(ctx context.Context) (libraries, error) {
	if err := s.open(ctx); err != nil {
		return nil, err
	}
	all := libraries{}
	for _, conn := range s.conns {
		list, err := redis.Values(conn.Do("function", "list", "withcode"))
		if isRefusal(err) { // the server is too old, or the user lacks the permission
			return nil, s.checkNoLibraries(ctx, err)
		} else if err != nil {
			return nil, s.closeAfter(err)
		}
		for _, library := range list {
			all[dump.Field(library, "library_name")] = dump.Field(library, "library_code")
		}
	}
	return all, nil
}

func (s *redisStore) checkNoLibraries(ctx context.Context, refusal error) error {
	states, err := s.states(ctx)
	if slices.ContainsFunc(states, func(state serverState) bool { return state.libraries > 0 }) {
		return dump.Refusal(fmt.Sprintf("Redis has functions, and does not show them (%s): give the user +function|list", refusal))
	}
	if isRefusal(err) {
		return nil
	}
	return err
}

// Libraries returns the code of the libraries of functions. The error is a dump.Refusal if Redis has some, and does not show them.
func (r *Redis) Libraries(ctx context.Context) ([]string, error) {
	s := &redisStore{Redis: r}
	defer s.close()
	all, err := s.libraries(ctx)
	return slices.Sorted(maps.Values(all)), err
}

// function runs a subcommand of FUNCTION at each primary.
func (s *redisStore) function(ctx context.Context, words ...string) error {
	if err := s.open(ctx); err != nil {
		return err
	}
	for _, conn := range s.conns {
		_, err := conn.Do("function", redis.Args{}.AddFlat(words)...)
		switch refusal, refused := err.(redis.Error); {
		case refused && refusal == "ERR Library not found": // only other primaries had it
		case refused && !isElsewhere(refusal):
			return dump.Refusal(refusal)
		case err != nil:
			return s.closeAfter(err)
		}
	}
	return nil
}

// storedLibraries returns the record of the libraries, which is zero if there are none.
func (n Namespace) storedLibraries(ctx context.Context) (client.Value, error) {
	v, err := n.Client.Get(ctx, []byte(database.Functions), client.Namespace(n.Name))
	if errors.Is(err, client.ErrNotFound) {
		return client.Value{}, nil
	}
	return v, err
}

func (n Namespace) libraries(ctx context.Context) (libraries, error) {
	v, err := n.storedLibraries(ctx)
	if err != nil {
		return nil, err
	}
	set, err := function.Decode(v.Value)
	if err != nil {
		return nil, dump.Refusal(err.Error())
	}
	all := libraries{}
	for name, library := range set {
		all[name] = library.Code
	}
	return all, nil
}

func (n Namespace) function(ctx context.Context, words ...string) error {
	replies, err := n.run(ctx, []command{{database.Functions, append([]string{"function"}, words...)}})
	if refusal, refused := replies[0].(dump.Refusal); refused {
		return refusal
	}
	return err
}

// LoadLibrary adds or replaces a library of functions. The error is a dump.Refusal if the namespace does not accept it.
func (n Namespace) LoadLibrary(ctx context.Context, code string) error {
	if !n.HasHeads() {
		return dump.Refusal("functions are imported only into a namespace with --redis")
	}
	return n.function(ctx, "load", "replace", code)
}

// librariesOf returns those of two stores.
func librariesOf(ctx context.Context, a, b store) (ofA, ofB libraries, err error) {
	if ofA, err = a.libraries(ctx); err == nil {
		ofB, err = b.libraries(ctx)
	}
	return ofA, ofB, err
}

// copyLibraries gives the target those of the source. It first deletes those that change, because a function may have moved to another.
func (m *mirror) copyLibraries(ctx context.Context) error {
	delete(m.refusals, database.Functions)
	want, have, err := librariesOf(ctx, m.from, m.to)
	if err != nil {
		return m.leaveOutLibrary(err)
	}
	for name, code := range have {
		if wanted, found := want[name]; wanted != code && (found || m.removes) {
			if err := m.leaveOutLibrary(m.to.function(ctx, "delete", name)); err != nil {
				return err
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(want)) {
		if have[name] != want[name] {
			if err := m.leaveOutLibrary(m.to.function(ctx, "load", "replace", want[name])); err != nil {
				return err
			}
		}
	}
	return nil
}

// leaveOutLibrary handles the error of a step of copyLibraries, which may be nil. An export continues after a refusal, as it does for a key.
func (m *mirror) leaveOutLibrary(err error) error {
	refusal, refused := err.(dump.Refusal)
	if !refused {
		return err
	}
	if _, imports := m.to.(Namespace); imports {
		return m.omit(libraryOmission(string(refusal)))
	}
	m.refuse(database.Functions, "the functions of the namespace were not copied: "+refusal)
	return nil
}

// compareLibraries yields how those of a Redis and a namespace differ.
func compareLibraries(ctx context.Context, r *redisStore, n Namespace, yield func(name, how string)) error {
	ofRedis, ofKvasir, err := librariesOf(ctx, r, n)
	if refusal, refused := err.(dump.Refusal); refused {
		yield("", "cannot be compared: "+string(refusal))
		return nil
	} else if err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(ofRedis)) {
		if code, found := ofKvasir[name]; !found {
			yield(name, "a library of functions only in Redis")
		} else if code != ofRedis[name] {
			yield(name, "the code of the library of functions differs")
		}
	}
	for _, name := range slices.Sorted(maps.Keys(ofKvasir)) {
		if _, found := ofRedis[name]; !found {
			yield(name, "a library of functions only in Kvasir")
		}
	}
	return nil
}

// translateFunction returns the commands for a FUNCTION of a primary. They do no harm if another primary has sent the same before.
func (f *follower) translateFunction(ctx context.Context, words []string) ([][]string, error) {
	if len(words) < 2 {
		return nil, errProtocol
	}
	switch subcommand := strings.ToLower(words[1]); {
	case subcommand == "load" && len(words) > 2:
		return [][]string{{"function", "load", "replace", words[len(words)-1]}}, nil
	case subcommand == "restore" && len(words) == 4 && strings.EqualFold(words[3], "flush"):
		return [][]string{words}, nil
	case subcommand == "restore" && len(words) > 2:
		return [][]string{{"function", "restore", words[2], "replace"}}, nil
	case subcommand == "delete" && len(words) == 3:
		if have, err := f.libraries(ctx); err != nil || have[words[2]] == "" {
			return nil, err
		}
	}
	return [][]string{words}, nil
}

// libraries returns those of the namespace after the commands so far, which it applies for that.
func (f *follower) libraries(ctx context.Context) (have libraries, _ error) {
	if err := f.apply(ctx); err != nil {
		return nil, err
	}
	err := f.insist(ctx, func() (err error) {
		have, err = f.to.libraries(ctx)
		if _, damaged := err.(dump.Refusal); damaged {
			return permanent{err}
		}
		return err
	})
	return have, err
}

// loadLibraries replaces those of the namespace by those of the snapshots.
func (f *follower) loadLibraries(ctx context.Context, codes []string) error {
	have, err := f.libraries(ctx)
	if err != nil {
		return err
	}
	if len(have) > 0 { // a cluster that has no functions yet does not know the command
		f.batch.add([]string{"function", "flush"})
	}
	slices.Sort(codes)
	for _, code := range slices.Compact(codes) {
		f.batch.add([]string{"function", "load", "replace", code})
		if err := f.apply(ctx); err != nil {
			return err
		}
	}
	return nil
}
