// Command overlay writes DIR/overlay.json, with which go test builds a runtime that schedules a synctest bubble by a seed. It reads the
// installed toolchain, and never changes it. If the edits do not fit, it says so and writes an empty overlay.
package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: overlay DIR")
	}
	root, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		log.Fatalf("go env: %v", err)
	}
	misfit, err := generate(filepath.Join(strings.TrimSpace(string(root)), "src"), os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	if misfit != nil {
		log.Printf("the simulation runs, but cannot replay with this Go: %v\nAdapt the edits in internal/test/sim/replay/overlay/edits.go, or install Go 1.26.8, for which they were written.", misfit)
	}
}

// generate writes the overlay for the sources of a toolchain. misfit is why it is empty, if it is.
func generate(src, dir string) (misfit, err error) {
	texts, misfit := edited(src)
	if err := write(dir, src, texts); err != nil || misfit != nil {
		return misfit, err
	}
	if out, err := exec.Command("go", "build", "-overlay", filepath.Join(dir, "overlay.json"), "os").CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out), write(dir, src, nil)
	}
	return nil, nil
}

// edited returns the new texts of files, by their paths.
func edited(src string) (map[string]string, error) {
	texts := map[string]string{filepath.Join(src, "runtime/replay.go"): runtimeHooks, filepath.Join(src, "internal/runtime/maps/replay.go"): mapHooks}
	for _, e := range edits {
		paths, err := filepath.Glob(filepath.Join(src, e.files))
		if err != nil {
			return nil, err
		}
		pattern, matches := regexp.MustCompile(e.pattern), 0
		for _, path := range paths {
			original, err := os.ReadFile(path)
			if err != nil {
				return nil, err
			}
			text := cmp.Or(texts[path], string(original))
			if n := len(pattern.FindAllString(text, -1)); n > 0 && !strings.HasSuffix(path, "_test.go") {
				texts[path], matches = pattern.ReplaceAllString(text, e.replacement), matches+n
			}
		}
		if matches != e.matches {
			return nil, fmt.Errorf("%s: %s matches %d times, want %d", e.files, e.pattern, matches, e.matches)
		}
	}
	return texts, nil
}

func write(dir, src string, texts map[string]string) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	replace := map[string]string{}
	for path, text := range texts {
		replace[path] = filepath.Join(dir, strings.TrimPrefix(path, src)+".txt") // or go would take it for a package
		if err := writeFile(replace[path], []byte(text)); err != nil {
			return err
		}
	}
	index, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return err
	}
	return writeFile(filepath.Join(dir, "overlay.json"), index)
}

func writeFile(path string, b []byte) error {
	return cmp.Or(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, b, 0o644))
}
