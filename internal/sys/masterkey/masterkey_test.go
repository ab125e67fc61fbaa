package masterkey

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func secretOf(k Key) string { return strings.Fields(k.Text())[5] }

func TestSources(t *testing.T) {
	first, second := New(), New()
	path := filepath.Join(t.TempDir(), "keys")
	saved := "\ufeff" + strings.ReplaceAll(first.Text(), "\n", "\r\n") + "\n  " + secretOf(second)
	if err := os.WriteFile(path, []byte(saved), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, source := range []Source{{KeyFile: path}, {KeyCommand: []string{"cat", path}}} {
		keys, err := source.Read(t.Context())
		if err != nil || !slices.Equal(keys.IDs(), []string{first.ID(), second.ID()}) {
			t.Errorf("%v gives %v: %v", source, keys.IDs(), err)
		}
	}
}

func TestErrorsSayWhatIsWrongAndShowNoKey(t *testing.T) {
	secret := secretOf(New())
	shell := func(script string) Source { return Source{KeyCommand: []string{"sh", "-c", script}} }
	for want, source := range map[string]Source{
		"no such file":       {KeyFile: filepath.Join(t.TempDir(), "missing")},
		"more than 64 KiB":   {KeyFile: "/dev/zero"},
		"there is no key":    shell("echo '# only a comment'"),
		"line 2 is not a ke": shell("echo " + secret + "; echo " + secret[:40]),
		"exit status 3":      shell("echo " + secret + "; echo " + secret + " >&2; exit 3"),
		"not found":          {KeyCommand: []string{"no-such-program"}},
	} {
		keys, err := source.Read(t.Context())
		if keys != nil || err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), secret[:20]) {
			t.Errorf("want %q, got %v", want, err)
		}
	}
}

func TestFormattingShowsNoKey(t *testing.T) {
	keys := Keys{New()}
	if text := fmt.Sprintf("%v %+v", keys, struct{ Keys Keys }{keys}); strings.Contains(text, strings.Trim(fmt.Sprint(*keys[0].secret), "[]")) {
		t.Error(text)
	}
}

func TestAKeyFileMustBeOutsideTheDataDirectory(t *testing.T) {
	root := t.TempDir()
	data, link := filepath.Join(root, "data"), filepath.Join(root, "link")
	if err := os.Mkdir(data, 0o700); err != nil {
		t.Fatal(err)
	}
	inside := filepath.Join(data, "key")
	if err := os.WriteFile(inside, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(inside, link); err != nil {
		t.Fatal(err)
	}
	for path, refused := range map[string]bool{inside: true, link: true, data + ".key": false} {
		if err := (Source{KeyFile: path}).Check(data); (err != nil) != refused {
			t.Errorf("%s: %v", path, err)
		}
	}
}
