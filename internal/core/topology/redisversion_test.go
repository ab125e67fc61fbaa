package topology

import "testing"

func TestRedisVersion(t *testing.T) {
	for _, c := range []struct {
		cluster                Version
		setting, redis, valkey string
	}{
		{MinVersion, "", "7.0.15", ""}, {VersionRedis8, "", "7.4.0", "9.1.0"}, {VersionRedis8, "8.10.0", "8.10.0", "9.1.0"},
	} {
		top := &Topology{Version: c.cluster, Settings: Settings{RedisVersion: c.setting}}
		if top.RedisVersion() != c.redis || top.ValkeyVersion() != c.valkey {
			t.Errorf("%+v: Redis %q, Valkey %q", c, top.RedisVersion(), top.ValkeyVersion())
		}
	}
	for version, valid := range map[string]bool{"": true, "6.2.0": true, "8": false, "8.4": false, "8.4.0.1": false, "8.4.x": false, "8.256.0": false, "8.04.0": false} {
		s := DefaultSettings()
		s.RedisVersion = version
		if err := s.Validate(); (err == nil) != valid {
			t.Errorf("%q: %v", version, err)
		}
	}
}
