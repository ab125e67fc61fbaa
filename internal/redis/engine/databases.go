package engine

import (
	"bytes"
	"math"

	"github.com/kvasirdb/kvasir/internal/redis/collection"
	"github.com/kvasirdb/kvasir/internal/redis/database"
)

// This file has the commands that use two databases of a namespace.

// in returns the call for the keys of a database.
func (c *call) in(db database.Number) *call {
	if db == c.space.Database {
		return c
	}
	other := &call{execution: c.execution, Command: c.Command, args: c.args, resp3: c.resp3, scripted: c.scripted, nowMillis: c.nowMillis, space: c.space}
	other.space.Store, other.space.Database = other, db
	return other
}

const errNoDatabase = "ERR DB index is out of range"

// databaseIn returns the database that a word names. For the number of the program's own database, that is the same value.
func (c *call) databaseIn(word []byte) database.Number {
	n, ok := Integer(word)
	require(ok, ErrNotAnInteger)
	require(0 <= n && n < database.Count, errNoDatabase)
	own := c.program.Database
	require(own != database.Verbatim, "ERR this client names keys as they are stored: use RENAME or COPY with the prefix of the database")
	if int(n) == own.Index() && !c.program.IsAway {
		return own
	}
	c.requireUpgrade("a command that uses two databases")
	if c.program.IsAway || !c.HasDatabase(c.Namespace, database.Number(n)) {
		refuse("ERR database %d is not in namespace %s, and keys cannot move between namespaces: use DUMP and RESTORE", n, c.Namespace)
	}
	return database.Number(n)
}

// otherKeys returns the stored key that MOVE or COPY writes in another database, if there is one.
func otherKeys(cmd *Command, args [][]byte) [][]byte {
	var key, number []byte
	switch cmd.Name {
	case "move":
		key, number = args[1], args[2]
	case "copy":
		for i := 3; i+1 < len(args); i++ {
			if is(args[i], "db") {
				key, number = args[2], args[i+1]
			}
		}
	}
	db, ok := database.Parse(string(number))
	if !ok {
		return nil
	}
	return [][]byte{db.Stored(key)}
}

const errSameKey = "ERR source and destination objects are the same"

func move(c *call) any {
	key, target := c.args[1], c.in(c.databaseIn(c.args[2]))
	require(target != c, errSameKey)
	row := c.get(key)
	if row.Value == nil || target.exists(key) {
		return false
	}
	c.transfer(key, row, target, key, (*collection.Collection).Move, "move_to")
	c.put(key, nil, Never)
	return true
}

func copyKey(c *call) any {
	from, to, target, replaces := c.args[1], c.args[2], c, false
	for w := words(c.args[3:]); len(w) > 0; {
		if w.has("db", 1) {
			target = c.in(c.databaseIn(w.next()))
		} else {
			require(w.flag("replace", &replaces), ErrSyntax)
		}
	}
	require(target != c || !bytes.Equal(from, to), errSameKey)
	row := c.get(from)
	if row.Value == nil || (!replaces && target.exists(to)) {
		return false
	}
	c.transfer(from, row, target, to, (*collection.Collection).Copy, "copy_to")
	return true
}

// swapdb moves each key of both databases. Their names are in the stored keys, which all other clients see, so there is no quicker way.
func swapdb(c *call) any {
	for i, which := range []string{"first", "second"} { // Redis reads both numbers before it checks their range
		integerIn(c.args[1+i], math.MinInt32, math.MaxInt32, "ERR invalid "+which+" DB index")
	}
	first, second := c.in(c.databaseIn(c.args[1])), c.in(c.databaseIn(c.args[2]))
	require(c.Rule.IsKeyspace(), "ERR SWAPDB needs a namespace that is one partition, or has shards")
	if first.space.Database == second.space.Database {
		return OK
	}
	for _, key := range Distinct(append(c.keysOf(first.space.Database), c.keysOf(second.space.Database)...)) {
		ofFirst, ofSecond := first.get(key), second.get(key)
		first.transfer(key, ofFirst, second, key, (*collection.Collection).Move, "")
		second.transfer(key, ofSecond, first, key, (*collection.Collection).Move, "")
	}
	return OK
}
