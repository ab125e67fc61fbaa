package provision

import (
	"slices"
	"testing"
)

// The nodes of an insecure cluster would not start without the setting, and those of any other cluster must not get it.
func TestLaunchedNodesTakeOverInsecure(t *testing.T) {
	t.Setenv("KVNODE_INSECURE", "")
	for _, insecure := range []bool{false, true} {
		engine, cfg := newEngine(t), dockerConfig()
		cfg.Insecure = insecure
		if err := engine.provisioner(t, cfg).Launch(t.Context(), node6); err != nil {
			t.Fatal(err)
		}
		if env := engine.mu.requests["shop-node6"].Env; slices.Contains(env, "KVNODE_INSECURE=on") != insecure {
			t.Errorf("insecure is %t, and the container has %v", insecure, env)
		}

		cfg = execConfig("/bin/sh", "-c", `test "$KVNODE_INSECURE" = on`)
		cfg.Insecure = insecure
		if err := NewExec(cfg, nil).Launch(t.Context(), node6); (err == nil) != insecure {
			t.Errorf("insecure is %t, and a hook that needs the variable gives %v", insecure, err)
		}
	}
}
