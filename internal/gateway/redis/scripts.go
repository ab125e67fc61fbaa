package redis

import (
	"strings"

	"github.com/kvasirdb/kvasir/internal/core/topology"
	"github.com/kvasirdb/kvasir/internal/redis/engine"
)

// scriptCommand serves SCRIPT, for all nodes.
func scriptCommand(c *call) any {
	switch strings.ToLower(string(c.args[1])) {
	case "load":
		s, err := c.cfg.Scripts.Load(c.ctx, c.args[2])
		if err != nil {
			return engine.Error(err.Error())
		}
		return s.Hash
	case "exists":
		return topology.Convert(c.cfg.Scripts.Exist(c.ctx, c.args[2:]), func(exists bool) any { return exists })
	case "show":
		return c.showScript()
	case "kill":
		return killScripts(c)
	}
	if len(c.args) > 3 || len(c.args) == 3 && !engine.IsFlushMode(c.args[2]) {
		return engine.Error("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
	}
	c.cfg.Scripts.Flush(c.ctx)
	return engine.OK
}

func (c *call) showScript() any {
	if err := c.caller.Use(c.cfg.Topology(), "ShowScript", c.namespace, nil, topology.Read); err != nil {
		return errorReply(err)
	}
	if s, _ := c.cfg.Scripts.Find(c.ctx, c.args[2]); s != nil {
		if text, _, kept := c.cfg.Scripts.Text(s.Hash); kept {
			return text
		}
	}
	return engine.Error("NOSCRIPT No matching script.")
}

// killScripts serves SCRIPT KILL and FUNCTION KILL. The request to the nodes is named after the command.
func killScripts(c *call) any {
	t := c.cfg.Topology()
	if err := t.NeedVersion(topology.VersionRedis8, strings.ToUpper(c.def.Name)+" KILL"); err != nil {
		return errorReply(err)
	}
	if err := c.caller.Use(t, "KillScript", c.namespace, nil, topology.Write); err != nil {
		return errorReply(err)
	}
	if c.cfg.Hub.Request(c.ctx, "kill "+c.def.Name, []byte(c.namespace)) == 0 {
		return engine.Error("NOTBUSY No scripts in execution right now.")
	}
	return engine.OK
}

// serveKills lets other nodes end the scripts of this one. Only slow ones are ended: Redis serves a KILL between two short scripts, and
// here it would hit whichever happens to run.
func serveKills(cfg *Config) {
	for _, name := range []string{"script", "function"} {
		cfg.Hub.OnRequest("kill "+name, func(namespace []byte) int {
			return cfg.Scripts.Kill(string(namespace), name == "function", cfg.Topology().Settings.SlowRequest)
		})
	}
}
