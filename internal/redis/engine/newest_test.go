package engine_test

import (
	"strings"
	"testing"
)

// These commands and options are newer than the servers that the tests can run. The replies follow the manual of Redis 8.10.

// plays sends commands, each of which is followed by " = " and its reply.
func (r *timedRows) plays(lines ...string) {
	r.t.Helper()
	for _, line := range lines {
		command, reply, _ := strings.Cut(line, " = ")
		r.want(reply, "%s", command)
	}
}

func TestBoundedIncrements(t *testing.T) {
	newTimedRows(t).plays(
		"increx n byint 5 ubound 3 = [0 0]", "exists n = 0", "increx n = [1 1]", "increx n byint -11 = [-10 -11]",
		"increx n byint 200 ubound 100 = [-10 0]", "increx n byint 200 ubound 100 saturate = [100 110]", "increx n byint -200 lbound 0 saturate = [0 -100]",
		"increx n byint 9223372036854775807 = [9223372036854775807 9223372036854775807]", "increx n = [9223372036854775807 0]",
		"increx n saturate = [9223372036854775807 0]", "increx n ubound -5 saturate = ERR applied increment would overflow", "get n = 9223372036854775807",
		"set f 1.5 = OK", "increx f byfloat 0.25 = [1.75 0.25]", "increx f byfloat 1 ubound 2 saturate = [2 0.25]", "increx f byfloat 0.1 = [2.1 0.1]",
		"increx f = ERR value is not an integer or out of range", "increx f byfloat inf = ERR BYFLOAT increment cannot be Infinity",
		"increx f byfloat 1 pxat 1 = [3.1 1]", "exists f = 0",
		"increx n lbound 2 ubound 1 = ERR LBOUND can't be greater than UBOUND", "increx n ubound 1.5 = ERR UBOUND is not an integer or out of range",
		"increx n enx = ERR ENX flag requires an expiration", "increx n persist enx = ERR syntax error", "increx n byint 1 byfloat 1 = ERR syntax error",
		"increx n byint = ERR syntax error", "increx n ex 0 = ERR invalid expire time in 'increx' command",
		"rpush l a = 1", "increx l = WRONGTYPE Operation against a key holding the wrong kind of value",
	)
}

func TestMovingSeveralElements(t *testing.T) {
	for how, moved := range map[string]string{
		"left left count 2 obo": "2 1", "left left count 2 bulk": "1 2", "left right count 2 obo": "1 2", "left right count 2 bulk": "1 2",
		"right left count 2 obo": "2 3", "right left count 2 bulk": "2 3", "right right count 2 obo": "3 2", "right right exactly 2 bulk": "2 3",
		"left right count 9 obo": "1 2 3", "right left": "3",
	} {
		after := "x " + moved
		if strings.Fields(how)[1] == "left" {
			after = moved + " x"
		}
		newTimedRows(t).plays("rpush a 1 2 3 = 3", "rpush b x = 1", "lmovem a b "+how+" = ["+moved+"]", "lrange b 0 -1 = ["+after+"]")
	}
	newTimedRows(t).plays(
		"lmovem a b left left = <nil>", "rpush a 1 2 3 = 3", "lmovem a b left left exactly 4 obo = <nil>", "blmovem a b left left 0 exactly 4 obo = <nil>",
		"lmovem a a left left exactly 2 obo = [2 1]", "lrange a 0 -1 = [2 1 3]", "lmovem a a left right count 3 bulk = [2 1 3]",
		"set s v = OK", "lmovem a s left left = WRONGTYPE Operation against a key holding the wrong kind of value",
		"lmovem a b left left count 0 obo = ERR count should be greater than 0", "lmovem a b left left count 1 = ERR syntax error",
		"blmovem a b left left 0 count 3 bulk = [2 1 3]", "exists a = 0",
	)
}

func TestCountingCombinations(t *testing.T) {
	newTimedRows(t).plays(
		"sadd a 1 2 3 = 3", "sadd b 3 4 = 2",
		"sunioncard 3 a b absent = 4", "sunioncard 2 a b approx limit 3 = 3", "sunioncard 2 a b limit 0 = 4",
		"sdiffcard 2 a b = 2", "sdiffcard 2 a b limit 1 = 1", "sdiffcard 2 a a = 0", "sdiffcard 2 a b approx = ERR syntax error",
		"zadd z 10 3 inf 5 = 2", "zunion 3 a b z aggregate count withscores = [1 1 2 1 4 1 5 1 3 3]",
		"zinter 2 a z weights 2 0.5 aggregate count withscores = [3 2.5]",
	)
}

func TestTheLongestCommonSubsequenceHasALimit(t *testing.T) {
	r := newTimedRows(t)
	r.want("OK", "set a %s", strings.Repeat("a", 12_000))
	r.has("the product of the two lengths", "lcs a a")
}
