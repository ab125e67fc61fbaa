package httpkv_test

import (
	"cmp"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// block is a block of a page. A comment before it may name the file in which a reader saves it.
var block = regexp.MustCompile("(?s)(?:<!-- (not tested|save as [^ ]+)[^\n]*-->\n)?```(\\w+)\n(.*?)```")

// The first ten minutes in each language run as they stand there, and print what the page says. That is the same on all pages.
func TestFirstTenMinutes(t *testing.T) {
	t.Parallel()
	c := start(t, 1, false)
	root, err := filepath.Abs("../..")
	must(t, err)
	var common string
	for page, program := range map[string]string{"go": "go", "python": "python3", "javascript": "node", "java": "javac", "curl": "jq"} {
		t.Run(page, func(t *testing.T) {
			needs(t, program)
			text, err := os.ReadFile(filepath.Join(root, "docs/start", page+".md"))
			must(t, err)
			dir, script, want := t.TempDir(), "set -e\n", ""
			here := strings.NewReplacer("127.0.0.1:7400", c.nodes[0].ClientAddr, "127.0.0.1:7405", c.nodes[0].HTTPAddr,
				"127.0.0.1:7410", c.nodes[0].ClientAddr, "127.0.0.1:7415", c.nodes[0].HTTPAddr, "shop", "shop-"+page,
				"bin/kvctl", "env "+strings.Join(c.environment(t), " ")+" "+c.bin+"/kvctl", " client/", " "+root+"/client/", "go run ", "go -C "+root+" run "+dir+"/")
			for _, m := range block.FindAllStringSubmatch(string(text), -1) {
				switch file, saved := strings.CutPrefix(m[1], "save as "); {
				case saved:
					must(t, os.WriteFile(filepath.Join(dir, file), []byte(here.Replace(m[3])), 0o600))
				case m[1] == "" && m[2] == "sh":
					script += here.Replace(m[3])
				case m[2] == "text":
					want = m[3]
				}
			}
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			cmd := exec.CommandContext(ctx, "bash", "-c", script)
			cmd.Dir, cmd.WaitDelay = dir, time.Second
			out, err := cmd.CombinedOutput()
			if common = cmp.Or(common, want); err != nil || want == "" || want != common || !strings.HasSuffix(string(out), "\n"+want) {
				t.Errorf("%v: it prints\n%s\nThe page says\n%s\nOther pages say\n%s", err, out, want, common)
			}
		})
	}
}
