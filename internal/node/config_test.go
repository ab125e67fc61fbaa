package node

import (
	"math"
	"strings"
	"testing"
	"time"
)

func TestConfig(t *testing.T) {
	good := func() Config {
		c := Defaults()
		c.Name, c.DataDir, c.Orchestrators, c.Listen, c.AdminListen, c.GossipListen = "n1", "data", []string{"o:1"}, "h:1", "h:2", "h:3"
		c.Complete()
		return c
	}
	c := good()
	if err := c.Validate(); err != nil || c.Advertise != "h:1" || c.GossipAdvertise != "h:3" {
		t.Fatalf("%+v: %v", c, err)
	}
	for _, limit := range []float64{math.NaN(), math.Inf(1), math.Inf(-1), -0.5} {
		c := good()
		c.CPULimit = limit
		if err := c.Validate(); err == nil || !strings.Contains(err.Error(), "cpu_limit:") {
			t.Errorf("cpu_limit %v: %v", limit, err)
		}
	}
	for key, harm := range map[string]func(*Config){
		"name":                 func(c *Config) { c.Name = "a b" },
		"zone":                 func(c *Config) { c.Zone = "" },
		"data_dir":             func(c *Config) { c.DataDir = "" },
		"orchestrators":        func(c *Config) { c.Orchestrators = []string{"o"} },
		"listen":               func(c *Config) { c.Listen = "h:99999" },
		"admin_listen":         func(c *Config) { c.AdminListen = "" },
		"gossip_listen":        func(c *Config) { c.GossipListen = "x" },
		"advertise":            func(c *Config) { c.Advertise = "0.0.0.0:1" },
		"gossip_advertise":     func(c *Config) { c.GossipAdvertise = ":1" },
		"redis_cluster_listen": func(c *Config) { c.RedisListen, c.RedisClusterListen = "h:4", "other:4" },
		"cache_bytes":          func(c *Config) { c.CacheBytes = 1 },
		"record_cache_bytes":   func(c *Config) { c.RecordCacheBytes = -1 },
		"memtable_bytes":       func(c *Config) { c.MemTableBytes = 1 << 40 },
		"min_free_disk_bytes":  func(c *Config) { c.MinFreeDiskBytes = -1 },
		"disk_stall_after":     func(c *Config) { c.DiskStallAfter = time.Millisecond },
		"drain_timeout":        func(c *Config) { c.DrainTimeout = time.Hour },
		"tls":                  func(c *Config) { c.TLS.Key = "k" },
		"gossip_key":           func(c *Config) { c.GossipKey = "c2hvcnQ=" },
	} {
		c := good()
		harm(&c)
		if err := c.Validate(); err == nil || !strings.Contains(err.Error(), key+":") {
			t.Errorf("error = %v, want one that names %s", err, key)
		}
	}
}

// Caches follow the memory that there is, and have their full sizes where there is enough.
func TestCachesFollowMemory(t *testing.T) {
	const mib = 1 << 20
	for _, tc := range []struct {
		memory                    uint64
		cache, records, memtables int64
	}{
		{0, 128, 128, 32}, {64 << 30, 128, 128, 32}, {1 << 30, 128, 128, 32},
		{512 * mib, 32, 32, 16}, {256 * mib, 16, 16, 8}, {100 * mib, 6, 6, 3}, {mib, 1, 1, 1},
	} {
		c := DefaultsFor(tc.memory)
		c.Name, c.DataDir, c.Orchestrators, c.Advertise, c.AdminAdvertise, c.GossipAdvertise = "n1", "data", []string{"o:1"}, "h:1", "h:2", "h:3"
		if c.CacheBytes != tc.cache*mib || c.RecordCacheBytes != tc.records*mib || c.MemTableBytes != tc.memtables*mib {
			t.Errorf("%d bytes of memory: %s", tc.memory, c.Caches().Text)
		}
		if err := c.Validate(); err != nil {
			t.Errorf("%d bytes of memory: %v", tc.memory, err)
		}
	}
}

// The cache of records grows into memory that is available, unless somebody has chosen the size of a cache.
func TestCacheExtension(t *testing.T) {
	const mib, gib = 1 << 20, 1 << 30
	chosen := DefaultsFor(24 * gib)
	chosen.CacheBytes = 20 * gib
	for _, tc := range []struct {
		name             string
		config           Config
		used             int64
		total, available uint64
		want             int64
	}{
		{"an empty machine", DefaultsFor(24 * gib), 0, 24 * gib, 23 * gib, 3*gib - 128*mib},
		{"a limit of 2 GiB", DefaultsFor(2 * gib), 0, 24 * gib, 23 * gib, 128 * mib},
		{"a limit of 1 GiB", DefaultsFor(gib), 0, 24 * gib, 23 * gib, 128 * mib},
		{"a limit of 512 MiB", DefaultsFor(512 * mib), 0, 24 * gib, 23 * gib, 0},
		{"less than a node needs", DefaultsFor(256 * mib), 0, 24 * gib, 23 * gib, 0},
		{"little to spare", DefaultsFor(24 * gib), gib, 24 * gib, 9 * gib, gib + 256*mib},
		{"others need it", DefaultsFor(24 * gib), gib, 24 * gib, 6 * gib, 512 * mib},
		{"none is left", DefaultsFor(24 * gib), gib, 24 * gib, gib, 0},
		{"nothing is known", DefaultsFor(0), 0, 0, 0, 0},
		{"a chosen size", chosen, 0, 24 * gib, 23 * gib, 0},
	} {
		if got := extension(tc.used, tc.config.maxExtension(), tc.total, tc.available); got != tc.want {
			t.Errorf("%s: %d MiB, want %d", tc.name, got>>20, tc.want>>20)
		}
	}
}

// The machine has memory to spare, but the process does not.
func TestCacheExtensionLeavesRoomForGarbage(t *testing.T) {
	const mib = 1 << 20
	for limit, want := range map[uint64]int64{100 * mib: 0, 250 * mib: 30 * mib, 1000 * mib: 64 * mib, math.MaxInt64: 64 * mib} {
		used := int64(64 * mib)
		for range 100 {
			used = min(heapExtension(used, 120*mib+uint64(used), limit), 64*mib)
		}
		if used>>20 != want>>20 {
			t.Errorf("with a limit of %d MiB: %d MiB, want %d", limit>>20, used>>20, want>>20)
		}
	}
	if _, limit := heapUse(); limit == 0 {
		t.Error("the limit is not read")
	}
}

func TestBlockCacheOfALargeMachine(t *testing.T) {
	c := DefaultsFor(24 << 30)
	if got := c.blockCacheBytes(); got != 1536<<20 {
		t.Errorf("by default: %d MiB", got>>20)
	}
	if c.CacheBytes = 200 << 20; c.blockCacheBytes() != c.CacheBytes {
		t.Errorf("with a chosen size: %d MiB", c.blockCacheBytes()>>20)
	}
}

// Only caches that cannot fit into memory are refused.
func TestCachesThatDoNotFit(t *testing.T) {
	const mib = 1 << 20
	for _, tc := range []struct {
		memory                   uint64
		cache, records, memtable int64
		fits                     bool
	}{
		{512 * mib, 128, 128, 32, true},
		{512 * mib, 400, 112, 32, true},
		{512 * mib, 400, 113, 32, false},
		{512 * mib, 1, 1, 512, false},
		{512 * mib, 1 << 30, 1 << 40, 1, false},
		{0, 1 << 30, 1 << 30, 1024, true},   // unknown
		{128 * mib, 128, 128, 32, true},     // the released defaults, which files have
		{24 << 30, 20 << 10, 128, 32, true}, // most of a machine
	} {
		c := Defaults()
		c.MemoryBytes, c.CacheBytes, c.RecordCacheBytes, c.MemTableBytes = tc.memory, tc.cache*mib, tc.records*mib, tc.memtable*mib
		err := c.checkCaches()
		if fits := err == nil; fits != tc.fits {
			t.Errorf("%+v: %v", tc, err)
		}
		if err != nil && !strings.Contains(err.Error(), "512 MiB") {
			t.Errorf("%+v: no memory in %q", tc, err)
		}
	}
}

// Nodes that are configured alike have equal hashes, whatever tells them apart.
func TestConfigHash(t *testing.T) {
	base := func() Config {
		c := Defaults()
		c.Name, c.Zone, c.DataDir, c.Orchestrators = "n1", "z1", "/data/n1", []string{"o1:1", "o2:1"}
		c.Complete()
		return c
	}
	want := base().hash()
	for name, change := range map[string]func(*Config){
		"name": func(c *Config) { c.Name = "n2" }, "zone": func(c *Config) { c.Zone = "z2" }, "data_dir": func(c *Config) { c.DataDir = "/x" },
		"listen": func(c *Config) { c.Listen = "h:1" }, "advertise": func(c *Config) { c.Advertise = "h:1" },
		"gossip_listen": func(c *Config) { c.GossipListen = "h:1" }, "order": func(c *Config) { c.Orchestrators = []string{"o2:1", "o1:1"} },
	} {
		c := base()
		if change(&c); c.hash() != want {
			t.Errorf("%s is part of the hash", name)
		}
	}
	for name, change := range map[string]func(*Config){
		"cache_bytes": func(c *Config) { c.CacheBytes++ }, "record_cache_bytes": func(c *Config) { c.RecordCacheBytes++ }, "cpu_limit": func(c *Config) { c.CPULimit = 2 },
		"scrub_cycle": func(c *Config) { c.ScrubCycle *= 2 }, "orchestrators": func(c *Config) { c.Orchestrators = c.Orchestrators[:1] },
		"gossip_key": func(c *Config) { c.GossipKey = "MDEyMzQ1Njc4OWFiY2RlZg==" }, "tls": func(c *Config) { c.TLS.CA = "ca.pem" },
	} {
		c := base()
		if change(&c); c.hash() == want {
			t.Errorf("%s is no part of the hash", name)
		}
	}
	a, b := base(), base()
	a.GossipKey, b.GossipKey = "MDEyMzQ1Njc4OWFiY2RlZg==", "MDEyMzQ1Njc4OWFiY2RlZh=="
	if a.hash() != b.hash() {
		t.Error("a secret is part of the hash")
	}
}
