package importexport

import (
	"fmt"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/database"
	"github.com/kvasirdb/kvasir/internal/tools/dump"
)

// redisKeyspace maps the keys of a Redis, or of its snapshot, to those of a namespace.
type redisKeyspace struct {
	namespace string
	// databases is set if the namespace has others than 0.
	databases bool
}

// stored returns the key of the namespace. The error is a dump.Refusal.
func (k *redisKeyspace) stored(number int, key string) ([]byte, error) {
	switch {
	case number >= database.Count:
		return nil, dump.Refusal(fmt.Sprintf("it is in database %d, and a namespace has 16", number))
	case number > 0 && !k.databases:
		return nil, dump.Refusal(fmt.Sprintf("it is in database %d, which only a namespace with --redis has: convert it with %s", number, topology.ConvertCommand(k.namespace)))
	case !k.databases:
		return database.Only.Stored([]byte(key)), nil
	}
	return database.Number(number).Stored([]byte(key)), nil
}
