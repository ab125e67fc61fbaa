package cgroup

import (
	"os"
	"testing"
	"testing/fstest"

	"github.com/google/go-cmp/cmp"
)

// Mounts as systems have them.
const (
	mountedV2 = "25 30 0:23 / /sys/fs/cgroup rw,nosuid,nodev shared:4 - cgroup2 cgroup2 rw,nsdelegate,memory_recursiveprot\n"
	mountedV1 = `22 27 0:21 / /sys rw,relatime shared:7 - sysfs sysfs rw
31 22 0:28 / /sys/fs/cgroup ro,nosuid - tmpfs tmpfs ro,mode=755
32 31 0:29 / /sys/fs/cgroup/cpu,cpuacct rw shared:9 - cgroup cgroup rw,cpu,cpuacct
33 31 0:30 / /sys/fs/cgroup/cpuset rw shared:10 - cgroup cgroup rw,cpuset
34 31 0:32 / /sys/fs/cgroup/memory rw shared:11 - cgroup cgroup rw,memory
`
	hybrid  = mountedV1 + "41 31 0:38 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n"
	machine = "MemTotal:        8388608 kB\nMemFree:         1038476 kB\n"
	gib     = 1 << 30
	mib     = 1 << 20
)

func TestRead(t *testing.T) {
	for _, tc := range []struct {
		name           string
		groups, mounts string
		files          map[string]string
		want           Limits
	}{
		{"no groups", "", "", nil, Limits{8, 8 * gib}},
		{"version 2, limits of its own", "0::/app\n", mountedV2, map[string]string{
			"sys/fs/cgroup/app/cpu.max": "150000 100000\n", "sys/fs/cgroup/app/memory.max": "536870912\n", "sys/fs/cgroup/app/memory.high": "max\n",
		}, Limits{1.5, 512 * mib}},
		{"version 2, none", "0::/app\n", mountedV2, map[string]string{
			"sys/fs/cgroup/app/cpu.max": "max 100000\n", "sys/fs/cgroup/app/memory.max": "max\n", "sys/fs/cgroup/app/memory.high": "max\n",
		}, Limits{8, 8 * gib}},
		{"version 2, more than the machine has", "0::/app\n", mountedV2, map[string]string{
			"sys/fs/cgroup/app/cpu.max": "1600000 100000\n", "sys/fs/cgroup/app/memory.max": "17179869184\n",
		}, Limits{8, 8 * gib}},
		{"the kernel slows it down from memory.high on", "0::/app\n", mountedV2, map[string]string{
			"sys/fs/cgroup/app/memory.max": "1073741824\n", "sys/fs/cgroup/app/memory.high": "805306368\n",
		}, Limits{8, 768 * mib}},
		{"a service of systemd, limited by its slice", "0::/kvasir.slice/kvnode.service\n", mountedV2, map[string]string{
			"sys/fs/cgroup/kvasir.slice/cpu.max": "200000 100000\n", "sys/fs/cgroup/kvasir.slice/memory.max": "1073741824\n",
			"sys/fs/cgroup/kvasir.slice/kvnode.service/cpu.max": "300000 100000\n", "sys/fs/cgroup/kvasir.slice/kvnode.service/memory.max": "2147483648\n",
		}, Limits{2, gib}},
		{"a group without the controllers, below one that has them", "0::/a/b/c\n", mountedV2, map[string]string{
			"sys/fs/cgroup/a/cpu.max": "50000 100000\n", "sys/fs/cgroup/a/b/memory.max": "268435456\n", "sys/fs/cgroup/a/b/c/cgroup.procs": "1\n",
		}, Limits{0.5, 256 * mib}},
		{"a container that sees its own group only", "0::/\n", mountedV2, map[string]string{
			"sys/fs/cgroup/cpu.max": "100000 100000\n", "sys/fs/cgroup/memory.max": "536870912\n",
		}, Limits{1, 512 * mib}},
		{"a container that sees the paths of the machine",
			"0::/system.slice/docker-1f.scope\n", "1 2 0:26 /system.slice/docker-1f.scope /sys/fs/cgroup ro - cgroup2 cgroup rw\n", map[string]string{
				"sys/fs/cgroup/cpu.max": "100000 100000\n", "sys/fs/cgroup/memory.max": "536870912\n",
			}, Limits{1, 512 * mib}},
		{"a group beside that of the container is out of sight", "0::/../other\n", mountedV2, map[string]string{
			"sys/fs/cgroup/cpu.max": "100000 100000\n", "sys/fs/other/cpu.max": "100000 100000\n",
		}, Limits{8, 8 * gib}},
		{"a mount that begins further out leads there", "0::/../other/x\n", "1 2 0:26 /../other /cg rw - cgroup2 cgroup rw\n", map[string]string{
			"cg/x/cpu.max": "100000 100000\n",
		}, Limits{1, 8 * gib}},
		{"a name that begins alike is another group", "0::/application\n", "1 2 0:26 /app /cg rw - cgroup2 cgroup rw\n" + mountedV2, map[string]string{
			"cg/lication/cpu.max": "100000 100000\n", "sys/fs/cgroup/application/cpu.max": "300000 100000\n",
		}, Limits{3, 8 * gib}},
		{"version 1", "11:memory:/app\n4:cpu,cpuacct:/app\n3:cpuset:/\n1:name=systemd:/app\n", mountedV1, map[string]string{
			"sys/fs/cgroup/cpu,cpuacct/app/cpu.cfs_quota_us": "250000\n", "sys/fs/cgroup/cpu,cpuacct/app/cpu.cfs_period_us": "100000\n",
			"sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us": "-1\n", "sys/fs/cgroup/cpu,cpuacct/cpu.cfs_period_us": "100000\n",
			"sys/fs/cgroup/memory/app/memory.limit_in_bytes": "1073741824\n", "sys/fs/cgroup/memory/memory.limit_in_bytes": "9223372036854771712\n",
		}, Limits{2.5, gib}},
		{"version 1, an ancestor has less", "11:memory:/a/b\n4:cpu,cpuacct:/a/b\n", mountedV1, map[string]string{
			"sys/fs/cgroup/cpu,cpuacct/a/cpu.cfs_quota_us": "50000\n", "sys/fs/cgroup/cpu,cpuacct/a/cpu.cfs_period_us": "100000\n",
			"sys/fs/cgroup/cpu,cpuacct/a/b/cpu.cfs_quota_us": "-1\n", "sys/fs/cgroup/cpu,cpuacct/a/b/cpu.cfs_period_us": "100000\n",
			"sys/fs/cgroup/memory/a/memory.limit_in_bytes": "268435456\n", "sys/fs/cgroup/memory/a/b/memory.limit_in_bytes": "1073741824\n",
		}, Limits{0.5, 256 * mib}},
		{"version 1, an ancestor out of a container's sight has less", "11:memory:/docker/1f\n4:cpu,cpuacct:/docker/1f\n",
			"32 31 0:29 /docker/1f /sys/fs/cgroup/cpu,cpuacct ro - cgroup cgroup rw,cpu,cpuacct\n34 31 0:32 /docker/1f /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n",
			map[string]string{
				"sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us": "100000\n", "sys/fs/cgroup/cpu,cpuacct/cpu.cfs_period_us": "100000\n",
				"sys/fs/cgroup/memory/memory.limit_in_bytes": "1073741824\n", "sys/fs/cgroup/memory/memory.stat": "cache 0\nhierarchical_memory_limit 536870912\ntotal_cache 0\n",
			}, Limits{1, 512 * mib}},
		{"both versions, the controllers in version 1", "11:memory:/app\n4:cpu,cpuacct:/app\n0::/init.scope\n", hybrid, map[string]string{
			"sys/fs/cgroup/cpu,cpuacct/app/cpu.cfs_quota_us": "100000\n", "sys/fs/cgroup/cpu,cpuacct/app/cpu.cfs_period_us": "100000\n",
			"sys/fs/cgroup/memory/app/memory.limit_in_bytes":    "1073741824\n",
			"sys/fs/cgroup/unified/init.scope/cpu.max":          "300000 100000\n",
			"sys/fs/cgroup/unified/init.scope/memory.max":       "268435456\n",
			"sys/fs/cgroup/cpuset/init.scope/cpu.cfs_quota_us":  "200000\n",
			"sys/fs/cgroup/cpuset/init.scope/cpu.cfs_period_us": "100000\n",
		}, Limits{1, gib}},
		{"both versions, memory in version 2", "0::/app\n4:cpu,cpuacct:/app\n", hybrid, map[string]string{
			"sys/fs/cgroup/cpu,cpuacct/app/cpu.cfs_quota_us": "100000\n", "sys/fs/cgroup/cpu,cpuacct/app/cpu.cfs_period_us": "100000\n",
			"sys/fs/cgroup/unified/app/memory.max": "268435456\n",
		}, Limits{1, 256 * mib}},
		{"characters that are written otherwise in mountinfo, and colons",
			"0::/my app\\x2d1/a:b\n", `1 2 0:26 /my\040app\134x2d1 /c\040g\011\134 rw - cgroup2 cgroup rw` + "\n", map[string]string{
				"c g\t\\/cpu.max": "200000 100000\n", "c g\t\\/a:b/memory.max": "536870912\n",
			}, Limits{2, 512 * mib}},
		{"a group that is gone", "0::/a/b (deleted)\n", mountedV2, map[string]string{"sys/fs/cgroup/a/cpu.max": "200000 100000\n"}, Limits{2, 8 * gib}},
		{"files that say something else", "0::/app\nx\n1:\n", "no mount\n - \n1 2 3 4 5 - a b c\n" + mountedV2, map[string]string{
			"sys/fs/cgroup/app/cpu.max": "x y\n", "sys/fs/cgroup/app/memory.max": "-1\n", "sys/fs/cgroup/cpu.max": "1 0\n", "sys/fs/cgroup/memory.max": "",
		}, Limits{8, 8 * gib}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			tree := fstest.MapFS{}
			for path, text := range tc.files {
				tree[path] = &fstest.MapFile{Data: []byte(text)}
			}
			for path, text := range map[string]string{"cgroup": tc.groups, "mountinfo": tc.mounts} {
				tree["proc/self/"+path] = &fstest.MapFile{Data: []byte(text)}
			}
			tree["proc/meminfo"] = &fstest.MapFile{Data: []byte(machine)}
			root := t.TempDir()
			if err := os.CopyFS(root, tree); err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(tc.want, read(root, 8)); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
		})
	}
}

func TestMachineMemory(t *testing.T) {
	for text, want := range map[string]uint64{machine: 8 * gib, "MemTotal: ? kB\n": 0, "MemTotal: 1\n": 0, "": 0} {
		root := t.TempDir()
		if err := os.CopyFS(root, fstest.MapFS{"proc/meminfo": &fstest.MapFile{Data: []byte(text)}}); err != nil {
			t.Fatal(err)
		}
		if got := machineMemory(root, "MemTotal:"); got != want {
			t.Errorf("%q: %d, want %d", text, got, want)
		}
	}
}

// The machine that the test runs on has limits of some kind.
func TestReadHere(t *testing.T) {
	l := Read()
	t.Logf("%+v", l)
	if l.Cores <= 0 || l.Cores > float64(cores()) {
		t.Errorf("%+v", l)
	}
}
