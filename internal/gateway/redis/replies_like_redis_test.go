package redis_test

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file says which replies count as the same.

// valkeyDifferences are the replies in which Valkey differs from Redis. Kvasir follows Redis there. In a comparison with Valkey, the
// pattern is replaced in the replies of both sides.
var valkeyDifferences = []struct {
	commands, pattern *regexp.Regexp
	replacement       string
}{
	// Only Redis has idempotent producers.
	{names("xinfo"), producerFields, ""},
	// Valkey accepts an ENTRIESREAD above the entries that were added, and estimates the lag after deletions in another way.
	{names("xinfo"), regexp.MustCompile(`(entries-read|lag)\r\n.*\n`), "$1"},
	// Valkey writes coordinates with 17 places, and Redis with the digits that identify them.
	{names("geo.*"), regexp.MustCompile(`(\$\d+\r\n|,)(-?\d+\.\d{10})\d*`), "$2"},
	// Valkey has taken the name Redis, some advice, and the hash of the script out of the errors of scripts.
	{names(".*"), regexp.MustCompile(`Redis |Valkey |redis lib | Please use EVAL\.|[0-9a-f]{40}, `), ""},
	// Valkey words these errors differently.
	{names("eval.*|exec"), regexp.MustCompile(`Lua command`), "Command"},
	{names("nosuch"), regexp.MustCompile(`, with args beginning with: \r`), "\r"},
	{names("hp?expire.*|hp?ttl|hpersist|hgetex|hsetex|hgetdel"), regexp.MustCompile(`-(ERR|WRONGTYPE) .*`), "an error"},
	{names("xread"), regexp.MustCompile(`, '\+',`), ""},
	{names("geo.*"), regexp.MustCompile(`could not decode requested zset member|member .* does not exist`), "no member"},
	{names("geo.*"), regexp.MustCompile(`BYRADIUS(,| and) BYBOX( and BYPOLYGON)?`), "shapes"},
	{names("msetex|exec"), regexp.MustCompile(`wrong number of key-value pairs`), "syntax error"},
	{names("msetex|exec"), regexp.MustCompile(`(numkeys value) or out of range`), "$1"},
}

// notSent are the commands that are left out in the comparison with one server. The patterns see the words with spaces between them.
var notSent = map[peer]*regexp.Regexp{
	redis8: regexp.MustCompile(strings.Join([]string{
		// Only Valkey has BITCOUNT without an end, so Kvasir follows Valkey there.
		`^bitcount \S+ \S+$`,
		// Kvasir's XIDMPRECORD has an option for imports, so it refuses a word too many only when it runs.
		`^xidmprecord .* oops$`,
	}, "|")),
	valkey9: regexp.MustCompile(strings.Join([]string{
		// Valkey's Lua has another hash function, so the fields of a map come in another order.
		`\{map = `, `^eval redis.setresp\(3\).* (xinfo|xread|xreadgroup|lcs|hgetall) `,
		// Valkey builds the tables for replies in another way, so one with a hole has another length.
		`#redis.call\('mget'`,
		// For +, Valkey returns nothing if the last entry of the stream was deleted. Redis returns the last one that is left.
		`^xread .* \+ `,
		// Redis returns nothing for a negative offset. What Valkey returns depends on the encoding of the set.
		`^z.* limit -`,
		// Valkey checks the time of GETEX even if there is no key.
		`(?i:^getex .*(ex|px) (0|-|abc|x|9223))`,
		// Valkey checks the time of HSETEX only if its condition NX or XX holds.
		`^hsetex \S+ (nx|xx) .*oops`,
		// Redis sorts an empty string as 0, and Valkey refuses it.
		`^sort \S+( by| desc| limit| store| oops|$)`,
		// In a script, Valkey has another error for an unknown subcommand.
		`^eval .* (xgroup|xinfo) oops`,
	}, "|")),
}

// gets reports whether a command is sent to the peer.
func (p peer) gets(args []string) bool { return !notSent[p].MatchString(strings.Join(args, " ")) }

func names(pattern string) *regexp.Regexp { return regexp.MustCompile("^(" + pattern + ")$") }

var (
	anyOrder   = names(".scan|.rand.*|spop|smembers|sinter|sunion|sdiff|keys")
	hasDoubles = names("z.*|bz.*|geo.*")

	// Of streams, these are the times, and the sizes of Redis' own tree.
	incidental = regexp.MustCompile(`(idle|inactive|radix-tree-\w+|ann|bob|oops)\r\n:\d+|:\d{13}\r`)
	timeToLive = regexp.MustCompile(`\d{8,}`)
	// XREADGROUP with CLAIM ends an entry with its idle time and its deliveries.
	idleAndDeliveries = regexp.MustCompile(`:\d+(\r\n:\d+\r\n)`)
	// producerFields also matches the header of the reply, because that counts the fields.
	producerFields = regexp.MustCompile(`^(\*1\r\n)?(\*2\r\n\$3\r\nmap\r\n)?[*%]\d+\r\n|\$\d+\r\n(idmp|pids|iids)-\w+\r\n:\d+\r\n`)
	longDouble     = regexp.MustCompile(`(\$\d+\r\n|,)-?[\d.]+(e[-+]\d+)?\r\n`)
)

// sameDoubles writes all numbers alike, so that only their values count.
func sameDoubles(reply string) string {
	return longDouble.ReplaceAllStringFunc(reply, func(number string) string {
		lines := strings.Fields(strings.TrimPrefix(number, ","))
		f, _ := strconv.ParseFloat(lines[len(lines)-1], 64)
		return number[:1] + strconv.FormatFloat(f, 'g', -1, 64) + "\r\n"
	})
}

// manyDigits finds a number for which Redis may have other digits than Kvasir: its Grisu2 does not always find the shortest or the nearest
// ones, and ZSCAN writes 17 digits in a large set.
var manyDigits = regexp.MustCompile(`[\d.]{17}`)

// withoutChance removes what the clock and the layout of the server's memory decide.
func withoutChance(command, reply string) string {
	switch {
	case command == "hello":
		return reply[:1]
	case command == "xreadgroup":
		return idleAndDeliveries.ReplaceAllString(reply, "$1")
	case command == "httl" || command == "hpttl":
		return timeToLive.ReplaceAllString(reply, "")
	case command[0] == 'x':
		return incidental.ReplaceAllString(reply, "$1")
	case anyOrder.MatchString(command):
		return strings.Join(slices.Sorted(strings.Lines(reply)), "")
	}
	return reply
}

// same compares a reply of Kvasir with that of the peer.
func (c *conversation) same(args []string, got, want string) bool {
	if got == want || strings.HasPrefix(got, "-ERR TTL of") { // a time to live has a limit, as docs/use/redis.md says
		return true
	}
	command := strings.ToLower(args[0])
	for _, d := range valkeyDifferences {
		if c.peer == valkey9 && d.commands.MatchString(command) {
			got, want = d.pattern.ReplaceAllString(got, d.replacement), d.pattern.ReplaceAllString(want, d.replacement)
		}
	}
	if hasDoubles.MatchString(command) && manyDigits.MatchString(want) {
		got, want = sameDoubles(got), sameDoubles(want)
	}
	if c.leavesASetUnsorted(args) {
		command = "smembers"
	}
	return withoutChance(command, got) == withoutChance(command, want) || c.sameTime(command, got, want)
}

// leavesASetUnsorted reports whether a command is SORT BY NONE on a key that SADD has written. The members of a set have no order.
func (c *conversation) leavesASetUnsorted(args []string) bool {
	if args[0] != "sort" || !slices.Contains(args, "none") {
		return false
	}
	return slices.ContainsFunc(slices.Concat(c.pipelines...), func(s step) bool {
		return len(s.subject) > 2 && s.subject[0] == "sadd" && s.subject[1] == args[1] && strings.HasPrefix(s.want, ":")
	})
}

// sameTime compares times to live and times of expiry. Time has passed since the peer has replied: a key that expires at a fixed time now
// has less to live, and a key with a time to live now expires later.
func (c *conversation) sameTime(command, got, want string) bool {
	unit := map[string]time.Duration{"ttl": time.Second, "expiretime": time.Second, "pttl": time.Millisecond, "pexpiretime": time.Millisecond}[command]
	ours, _ := strconv.ParseInt(strings.Trim(got, ":\r\n"), 10, 64)
	theirs, _ := strconv.ParseInt(strings.Trim(want, ":\r\n"), 10, 64)
	if unit == 0 || ours <= 0 || theirs <= 0 {
		return false
	}
	const tolerance = time.Minute // for the run of one conversation on a busy machine
	apart := (time.Duration(ours-theirs) * unit).Abs()
	return apart <= tolerance || (apart-c.age).Abs() <= tolerance
}

// notCopied has the fields of XINFO that Redis 7.0 lacks or computes in another way. A copy by DUMP need not have the same ones.
var notCopied = regexp.MustCompile(`%5\r\n|%4\r\n|\*10\r\n|\*8\r\n|\$\d+\r\n(active-time|lag)\r\n.*\n`)

// essence returns what is the same in a reply about a value and about its copy in a server of any version.
func essence(command, reply string) string {
	if command == "xinfo" {
		reply = notCopied.ReplaceAllString(producerFields.ReplaceAllString(reply, ""), "")
	} else if hasDoubles.MatchString(command) {
		reply = sameDoubles(reply)
	}
	return withoutChance(command, reply)
}
