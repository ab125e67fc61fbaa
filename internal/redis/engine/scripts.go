package engine

import (
	"bytes"
	"context"
	"slices"
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/parse"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/script"
	"github.com/kvasirdb/kvasir/internal/redis/script/lua"
)

// ErrWriteFlag is the reply of EVAL_RO or FCALL_RO for code that has not declared no-writes.
const ErrWriteFlag = "ERR Can not execute a script with write flag using *_ro command."

// FindScript returns the script of an EVAL, EVALSHA, EVAL_RO or EVALSHA_RO, or else the reply.
func FindScript(ctx context.Context, scripts Scripts, cmd *Command, args [][]byte) (s *script.Script, _ Error) {
	var err error
	byHash := strings.HasPrefix(cmd.Name, "evalsha")
	switch n, ok := Integer(args[2]); {
	case byHash && len(args[1]) != script.HashLen:
	case !ok:
		return nil, ErrNotAnInteger
	case checkKeyCount(n, args) != "":
		return nil, checkKeyCount(n, args)
	case byHash:
		s, err = scripts.Find(ctx, args[1])
	default:
		s, err = scripts.Compile(args[1])
	}
	switch {
	case err != nil:
		return nil, Error(err.Error())
	case s == nil:
		return nil, ErrNoScript
	case s.HasFlags && !s.NoWrites && !cmd.Has(Writes):
		return nil, ErrWriteFlag
	}
	return s, ""
}

// ErrNoScript is the reply for an unknown hash.
const ErrNoScript = "NOSCRIPT No matching script. Please use EVAL."

// checkKeyCount returns why EVAL or FCALL cannot have so many keys, or "".
func checkKeyCount(n int64, args [][]byte) Error {
	switch {
	case n > int64(len(args)-3):
		return "ERR Number of keys can't be greater than number of args"
	case n < 0:
		return "ERR Number of keys can't be negative"
	}
	return ""
}

func eval(c *call) any {
	s, refused := FindScript(c.ctx, c.Scripts, c.Command, c.args)
	require(s != nil, string(refused))
	return c.runScript(s)
}

// scriptCall returns what all Lua code of the program runs with.
func (c *call) scriptCall() script.Call {
	return script.Call{Namespace: c.Namespace, Versions: c.Versions, MaxBytes: c.Limits.Bytes, MaxTime: c.Limits.ScriptTime}
}

// runScript runs the script of EVAL, or the function of FCALL.
func (c *call) runScript(s *script.Script) any {
	keys, writes := c.Keys(c.args), c.Has(Writes) && !s.NoWrites
	with := c.scriptCall()
	with.Command, with.Keys, with.Args = c.args, keys, c.args[3+len(keys):]
	with.Three, with.Allocated = c.resp3, &c.scriptBytes
	with.Do = func(args [][]byte, resp3 bool) ([]byte, error) {
		if err := c.checkWork(); err != nil {
			return nil, commandFailure{err}
		}
		cmd := Find(args)
		if refused := c.notFromScript(cmd, args, writes); refused != "" {
			return AppendReply(nil, refused, resp3), nil
		}
		for _, key := range cmd.Keys(args) {
			mayBeUndeclared := c.rows.Holds(c.stored(key)) || c.Rule.Shards() > 0
			if !mayBeUndeclared && !slices.ContainsFunc(keys, func(k []byte) bool { return bytes.Equal(k, key) }) {
				return nil, refusal("the script uses the key %s, which is not among its KEYS: name it there; nothing was written", parse.Quote(string(key[:min(len(key), 128)])))
			}
		}
		reply, err := c.do(&call{Command: cmd, args: args, resp3: resp3, scripted: true}, nil)
		if err != nil {
			err = commandFailure{err}
		}
		return reply, err
	}
	reply, err := c.Scripts.Run(c.ctx, s, with)
	c.scriptBytes = 0
	switch failure, ofCommand := err.(commandFailure); {
	case ofCommand:
		err = failure.error
	case err == lua.ErrMemory:
		err = c.tooManyBytes()
	case err == context.DeadlineExceeded:
		err = c.tooLong()
	case err == script.ErrTime:
		err = refusal("the script has computed for %s without calling a command: nothing was written; raise the limit with kvctl config set %s", c.Limits.ScriptTime, topology.KeyMaxScriptTime)
	case err != nil:
		err = Refusal(err.Error())
	}
	check(err)
	return Encoded(reply)
}

// commandFailure is the error of a command in a script, as opposed to one of the script itself.
type commandFailure struct{ error }

// notFromScript returns why a script cannot call a command, or "".
func (c *call) notFromScript(cmd *Command, args [][]byte, writes bool) Error {
	switch {
	case cmd == nil && Missing(args[0]) != "":
		return Errorf("ERR Unknown Redis command called from script: Kvasir has no %s", Missing(args[0]))
	case cmd == nil || cmd.LacksSubcommand(args):
		return "ERR Unknown Redis command called from script"
	case !cmd.Fits(args):
		return "ERR Wrong number of args calling Redis command from script"
	case cmd.Has(NoScript) || cmd.Has(AllKeys) && !c.Rule.IsKeyspace():
		return "ERR This Redis command is not allowed from script"
	case cmd.Has(Writes|Publishes) && !writes:
		return "ERR Write commands are not allowed from read-only scripts."
	}
	return ""
}
