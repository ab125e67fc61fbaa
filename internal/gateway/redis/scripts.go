package redis

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/txn"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/redis/script"
)

// scriptKeys returns the keys that EVAL names, or why their number is wrong.
func scriptKeys(args [][]byte) (keys [][]byte, refusal string) {
	switch n, ok := engine.Integer(args[2]); {
	case !ok:
		return nil, errNotAnInteger
	case n > int64(len(args)-3):
		return nil, "ERR Number of keys can't be greater than number of args"
	case n < 0:
		return nil, "ERR Number of keys can't be negative"
	default:
		return args[3 : 3+n], ""
	}
}

// eval serves EVAL, EVALSHA, EVAL_RO and EVALSHA_RO.
func eval(c *call) {
	keys, wrong := scriptKeys(c.args)
	byHash := strings.HasPrefix(c.def.name, "evalsha")
	var s *script.Script
	var err error
	switch {
	case wrong != "" && (!byHash || len(c.args[1]) == script.HashLen):
		c.refuse(wrong)
		return
	case byHash:
		s, err = c.cfg.Scripts.Find(c.ctx, c.args[1])
	default:
		s, err = c.cfg.Scripts.Compile(c.args[1])
	}
	switch {
	case err != nil:
		c.refuse(err.Error())
	case s == nil:
		c.refuse("NOSCRIPT No matching script. Please use EVAL.")
	case s.HasFlags && !s.NoWrites && !c.def.writes:
		c.refuse("ERR Can not execute a script with write flag using *_ro command.")
	case len(distinct(keys)) > txn.MaxKeys && !c.withinPartition(keys):
		c.refuse(fmt.Sprintf("ERR a script can have at most %d keys", txn.MaxKeys))
	case c.step != nil:
		c.abort = c.runScript(c.step, s, keys, &c.reply)
	case len(keys) == 0 || c.transactional():
		c.atomically(needs{read: keys, writes: c.mayWrite(s)}, "", c.asProgram())
	}
}

func (c *call) mayWrite(s *script.Script) bool { return c.def.writes && !s.NoWrites }

// runScript appends the reply of a script. After an error, nothing of the step may be written.
func (c *call) runScript(st *step, s *script.Script, keys [][]byte, to *reply) error {
	st.inScript = true
	defer func() { st.inScript = false }()
	result, err := c.cfg.Scripts.Run(c.ctx, s, script.Call{Keys: keys, Args: c.args[3+len(keys):], Three: to.three, Do: func(args [][]byte, three bool) ([]byte, error) {
		r := reply{three: three}
		switch def := c.commands.find(args); {
		case def == nil && missing[strings.ToLower(string(args[0]))] != "":
			return nil, refusal("the script uses %s, and Kvasir has no %s: nothing was written", bytes.ToUpper(args[0]), missing[strings.ToLower(string(args[0]))])
		case def == nil || def.lacksSubcommand(args):
			r.refuse("ERR Unknown Redis command called from script")
		case !def.fits(args):
			r.refuse("ERR Wrong number of args calling Redis command from script")
		case !def.forScripts():
			r.refuse("ERR This Redis command is not allowed from script")
		case (def.writes || def.publishes()) && !c.mayWrite(s):
			r.refuse("ERR Write commands are not allowed from read-only scripts.")
		default:
			for _, key := range def.keys(args) {
				if (st.round == nil || !st.round.tx.InPartition(key)) && !slices.ContainsFunc(keys, func(k []byte) bool { return bytes.Equal(k, key) }) {
					return nil, refusal("the script uses the key %s, which is not among its KEYS: name it there; nothing was written", parse.Quote(string(key[:min(len(key), 128)])))
				}
			}
			err := st.do(def, args, &r)
			return r.b, err
		}
		return r.b, nil
	}})
	if err != nil {
		return refusal("%s", err)
	}
	to.b = append(to.b, result...)
	return nil
}

// scriptCommand serves SCRIPT, for all nodes.
func scriptCommand(c *call) {
	switch what, n := strings.ToLower(string(c.args[1])), len(c.args); {
	case what == "load" && n == 3:
		if s, err := c.cfg.Scripts.Load(c.ctx, c.args[2]); err != nil {
			c.refuse(err.Error())
		} else {
			c.text(s.Hash)
		}
	case what == "exists" && n > 2:
		c.array(n - 2)
		for _, exists := range c.cfg.Scripts.Exist(c.ctx, c.args[2:]) {
			c.yes(exists)
		}
	case what == "load", what == "exists":
		c.refuse(fmt.Sprintf("ERR wrong number of arguments for 'script|%s' command", what))
	case what == "flush" && (n == 2 || n == 3 && isFlushMode(c.args[2])):
		c.cfg.Scripts.Flush(c.ctx)
		c.ok()
	case what == "flush":
		c.refuse("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
	default:
		c.refuse(unknownSubcommand(c.args))
	}
}
