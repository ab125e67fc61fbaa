package main

import (
	"bytes"
	"os"
	"testing"
)

func TestFileIsUpToDate(t *testing.T) {
	want, err := dashboard()
	if err != nil {
		t.Fatal(err)
	}
	if got, err := os.ReadFile("kvasir.json"); err != nil || !bytes.Equal(got, want) {
		t.Errorf("run go run ./deploy/grafana > deploy/grafana/kvasir.json (%v)", err)
	}
}
