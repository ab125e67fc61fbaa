package redis

import (
	"cmp"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/kvasirdb/kvasir/internal/gateway/redis/roster"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// clientFilter is the options of CLIENT LIST or CLIENT KILL. A client has to pass all tests.
type clientFilter struct {
	// tests has one for each option. As in Valkey, an option that is repeated replaces its earlier value, except for ID and NOT-ID.
	tests   map[string]clientTest
	skipsMe bool
}

type clientTest func(*roster.Client) bool

// clientFields has the options that compare a field with their value.
var clientFields = map[string]func(*roster.Client) string{
	"addr":     (*roster.Client).GetAddress,
	"laddr":    (*roster.Client).GetLocalAddress,
	"name":     (*roster.Client).GetName,
	"lib-name": (*roster.Client).GetLibrary,
	"lib-ver":  (*roster.Client).GetLibraryVersion,
	"user":     func(c *roster.Client) string { return cmp.Or(c.GetUser(), defaultUser) },
	"ip": func(c *roster.Client) string {
		host, _, _ := net.SplitHostPort(c.GetAddress())
		return host
	},
}

// parseClientFilter reads options. skipsMe is the default of SKIPME.
func parseClientFilter(words [][]byte, skipsMe bool) (clientFilter, engine.Error) {
	f := clientFilter{tests: map[string]clientTest{}, skipsMe: skipsMe}
	ids := map[string]map[int64]bool{"id": {}, "not-id": {}}
	for len(words) > 0 {
		if len(words) == 1 {
			return f, errSyntax
		}
		option, value := strings.ToLower(string(words[0])), string(words[1])
		name, negated := strings.CutPrefix(option, "not-")
		var test clientTest
		var refused engine.Error
		used := 2
		switch {
		case option == "skipme" && (strings.EqualFold(value, "yes") || strings.EqualFold(value, "no")):
			f.skipsMe, words = strings.EqualFold(value, "yes"), words[used:]
			continue
		case name == "id":
			set := ids[option]
			used, refused = readClientIDs(words, set)
			test = func(c *roster.Client) bool { return set[c.GetId()] }
		case option == "maxage":
			test, refused = secondsTest(option, value, (*roster.Client).GetAgeSeconds)
		case option == "idle":
			test, refused = secondsTest(option, value, (*roster.Client).GetIdleSeconds)
		default:
			test, refused = fieldTest(name, value)
		}
		if refused != "" {
			return f, refused
		}
		f.tests[option] = func(c *roster.Client) bool { return test(c) != negated }
		words = words[used:]
	}
	return f, ""
}

// readClientIDs adds the numbers that follow an option to a set, and returns how many words it has used.
func readClientIDs(words [][]byte, set map[int64]bool) (used int, _ engine.Error) {
	for used = 1; used < len(words); used++ {
		id, isNumber := engine.Integer(words[used])
		if !isNumber && used > 1 { // the next option
			break
		}
		if id < 1 {
			return 0, "ERR client-id should be greater than 0"
		}
		set[id] = true
	}
	return used, ""
}

func secondsTest(option, value string, seconds func(*roster.Client) int64) (clientTest, engine.Error) {
	least, ok := engine.Integer([]byte(value))
	switch {
	case !ok:
		return nil, engine.Errorf("ERR %s is not an integer or out of range", option)
	case least < 1:
		return nil, engine.Errorf("ERR %s should be greater than 0", option)
	}
	return func(c *roster.Client) bool { return seconds(c) >= least }, ""
}

// knownClientFlags are those of Valkey. No client has most of them here.
const knownClientFlags = "OSMPxbtRBdcuAUreTIiEN"

// fieldTest returns the test for an option that can also be negated.
func fieldTest(option, value string) (clientTest, engine.Error) {
	switch option {
	case "type":
		value = strings.ToLower(value)
		if !slices.Contains([]string{"normal", "pubsub", "master", "primary", "replica", "slave"}, value) {
			return nil, engine.Errorf("ERR Unknown client type '%.128s'", value)
		}
		return func(c *roster.Client) bool { return typeOfClient(c) == value }, ""
	case "db":
		n, err := strconv.ParseInt(value, 10, 32)
		if err != nil {
			return nil, "ERR DB is not an integer or out of range"
		}
		return func(c *roster.Client) bool { return int64(c.GetDatabase()) == n }, ""
	case "flags":
		if strings.Trim(value, knownClientFlags) != "" {
			return nil, engine.Errorf("ERR Unknown flags found in the provided filter: %.128s", value)
		}
		return func(c *roster.Client) bool { return strings.Trim(value, flagsOfClient(c)) == "" }, ""
	case "capa":
		if strings.Trim(value, "r") != "" {
			return nil, engine.Errorf("ERR Unknown capa found in the provided filter: %.128s", value)
		}
		return func(c *roster.Client) bool { return strings.Trim(value, c.GetCapabilities()) == "" }, ""
	}
	field := clientFields[option]
	if field == nil {
		return nil, errSyntax
	}
	return func(c *roster.Client) bool { return field(c) == value }, ""
}

// apply removes the clients that do not pass. me is the identifier of the caller.
func (f clientFilter) apply(all []*roster.Client, me int64) []*roster.Client {
	return slices.DeleteFunc(all, func(c *roster.Client) bool {
		for _, test := range f.tests {
			if !test(c) {
				return true
			}
		}
		return f.skipsMe && c.GetId() == me
	})
}
