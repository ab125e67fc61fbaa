package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestAnotherGoGetsAnEmptyOverlay(t *testing.T) {
	dir := t.TempDir()
	if misfit, err := generate(t.TempDir(), dir); misfit == nil || err != nil {
		t.Fatalf("misfit is %v, and the error %v", misfit, err)
	}
	if index, err := os.ReadFile(filepath.Join(dir, "overlay.json")); string(index) != `{"Replace":{}}` {
		t.Errorf("the overlay is %s: %v", index, err)
	}
}
