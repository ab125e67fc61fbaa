package dump

import (
	"context"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/kvasirdb/kvasir/client"
)

// Addition is members that a key of a cluster gets.
type Addition struct {
	Key     []byte
	Type    string
	Members []Member
	// Replace deletes the key first.
	Replace bool
	// Without ExpiresAt and Never, the key has the time to live of its namespace.
	ExpiresAt time.Time
	Never     bool
	// MaxWordBytes is the setting max_value_bytes.
	MaxWordBytes int
}

// Write stores the members, piece by piece. The error is a Refusal if they do not fit the type.
func (a Addition) Write(ctx context.Context, c *client.Client, namespace string) error {
	key := string(a.Key)
	if _, err := a.commands(a.Members); err != nil { // before anything is deleted
		return err
	}
	for piece := range pieces(a.Members) {
		commands, _ := a.commands(piece)
		for i, command := range commands {
			commands[i] = ForKvasir(command)
		}
		if a.Replace {
			commands, a.Replace = slices.Insert(commands, 0, []string{"del", key}), false
		}
		if a.Never {
			commands = append(commands, []string{"persist", key})
		} else if !a.ExpiresAt.IsZero() {
			commands = append(commands, []string{"pexpireat", key, fmt.Sprint(a.ExpiresAt.UnixMilli())})
		}
		if _, err := run(ctx, c, namespace, client.RedisCall{Key: a.Key, Commands: commands, Writes: true}); err != nil {
			return err
		}
	}
	return nil
}

// Commands returns those that add members to a key of any server. The error is a Refusal.
func Commands(key, kind string, members []Member) ([][]string, error) {
	return Addition{Key: []byte(key), Type: kind, MaxWordBytes: math.MaxInt}.commands(members)
}

// ForKvasir returns one of Commands with the option by which Kvasir also accepts an entry that the stream no longer has.
func ForKvasir(command []string) []string {
	if command[0] == "xclaim" || command[0] == "xidmprecord" {
		return append(command, "trimmed")
	}
	return command
}

var adds = map[string]string{"list": "rpush", "set": "sadd", "hash": "hset", "zset": "zadd"}

func (a Addition) commands(members []Member) (commands [][]string, _ error) {
	add := []string{adds[a.Type], string(a.Key)}
	if len(members) == 0 || add[0] == "" && a.Type != "stream" {
		return nil, Refusal(fmt.Sprintf("type %q with %d members: want list, set, hash, zset or stream, with at least one", a.Type, len(members)))
	}
	for _, m := range members {
		switch {
		case slices.ContainsFunc(m, func(word string) bool { return len(word) > a.MaxWordBytes }):
			return nil, Refusal(fmt.Sprintf("a member is longer than the limit of %d bytes", a.MaxWordBytes))
		case a.Type == "stream" && streamCommands(add[1], m) != nil:
			commands = append(commands, streamCommands(add[1], m)...)
		case a.Type == "hash" && m.FieldExpiry() != 0:
			add = append(add, m[:2]...)
		case len(m) == 0 || len(m) != widths[a.Type] || a.Type == "zset" && !isScore(m[1]):
			return nil, Refusal(fmt.Sprintf("%.40q is not a member of a %s", m[:min(len(m), 6)], a.Type))
		case a.Type == "zset":
			add = append(add, m[1], m[0])
		default:
			add = append(add, m...)
		}
	}
	if a.Type == "stream" {
		return commands, nil
	}
	return append([][]string{add}, expiryCommands(add[1], members)...), nil
}

func isScore(word string) bool {
	f, err := strconv.ParseFloat(word, 64)
	return err == nil && !math.IsNaN(f)
}

var entryID = regexp.MustCompile(`^\d+-\d+$`)

func streamCommands(key string, m Member) [][]string {
	switch {
	case len(m) == 4 && m[0] == "history": // only a group can create a stream without entries
		return [][]string{{"xgroup", "create", key, "", "0", "mkstream"}, {"xgroup", "destroy", key, ""}, {"xsetid", key, m[1], "entriesadded", m[2], "maxdeletedid", m[3]}}
	case len(m) == 4 && m[0] == "group":
		return [][]string{{"xgroup", "create", key, m[1], m[2], "entriesread", m[3]}}
	case len(m) == 3 && m[0] == "consumer":
		return [][]string{{"xgroup", "createconsumer", key, m[1], m[2]}}
	case len(m) == 6 && m[0] == "pending":
		return [][]string{{"xclaim", key, m[1], m[2], "0", m[3], "time", m[4], "retrycount", m[5], "force", "justid"}}
	case len(m) == 4 && m[0] == "released":
		return [][]string{{"xnack", key, m[1], "fail", "ids", "1", m[2], "retrycount", m[3], "force"}}
	case len(m) == 3 && m[0] == "idmp":
		return [][]string{{"xcfgset", key, "idmp-duration", m[1], "idmp-maxsize", m[2]}}
	case len(m) == 4 && m[0] == "message":
		return [][]string{{"xidmprecord", key, m[1], m[2], m[3]}}
	case len(m) >= 3 && len(m)%2 == 1 && entryID.MatchString(m[0]):
		return [][]string{append([]string{"xadd", key}, m...)}
	}
	return nil
}
