package applications

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
)

// objects stands in for the object mapper Ohm, which Debian does not have. It is not Ohm's code, but uses Redis in the same way: a script
// that declares no key takes an ID from a counter, and writes the object and its indexes under keys that it computes.
type objects struct {
	conns []*resp.Conn
}

const saveObject = `
local name, team = ARGV[1], ARGV[2]
if redis.call('HEXISTS', 'User:names', name) == 1 then
	return redis.error_reply('DUPLICATE name')
end
local id = redis.call('INCR', 'User:id')
redis.call('SADD', 'User:all', id)
redis.call('HSET', 'User:' .. id, 'name', name, 'team', team)
redis.call('SADD', 'User:team:' .. team, id)
redis.call('SADD', 'User:' .. id .. ':indexes', 'User:team:' .. team)
redis.call('HSET', 'User:names', name, id)
return id`

func startObjects(t *testing.T, redisPort string) driver {
	var o objects
	for range clients {
		o.conns = append(o.conns, dialRedis(t, redisPort))
	}
	return o
}

func attributes(unit int) (name, team string) {
	return "user" + strconv.Itoa(unit), strconv.Itoa(unit % 20)
}

// submit saves an object. A second one with the same name must be refused.
func (o objects) submit(client, unit int) error {
	name, team := attributes(unit)
	if _, err := expect(o.conns[client], ":", "eval", saveObject, "0", name, team); err != nil {
		return err
	}
	_, err := expect(o.conns[client], "-DUPLICATE", "eval", saveObject, "0", name, team)
	return err
}

func (o objects) check(client, unit int) error {
	conn := o.conns[client]
	name, team := attributes(unit)
	lengthAndID, err := expect(conn, "$", "hget", "User:names", name)
	if err != nil {
		return err
	}
	_, id, _ := strings.Cut(strings.TrimSpace(lengthAndID), "\r\n")
	if _, err := expect(conn, string(resp.Encode(name, team)), "hmget", "User:"+id, "name", "team"); err != nil {
		return err
	}
	_, err = expect(conn, ":1\r\n", "sismember", "User:team:"+team, id)
	return err
}

func (o objects) checkTotal(units int) error {
	_, err := expect(o.conns[0], fmt.Sprintf(":%d\r\n", units), "scard", "User:all")
	return err
}
