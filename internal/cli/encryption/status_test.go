package encryption

import (
	"strings"
	"testing"

	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func TestWhatIsLeft(t *testing.T) {
	current := &adminv1.EncryptionStatus{Key: "a", FirstKey: "a"}
	for _, c := range []struct {
		answer *adminv1.GetEncryptionResponse
		// step is part of the only step that is left, or "" if none is.
		step     string
		hasStale bool
	}{
		{&adminv1.GetEncryptionResponse{Status: current, CurrentBytes: 9}, "", false},
		{&adminv1.GetEncryptionResponse{PlainBytes: 9}, "no key", true},
		{&adminv1.GetEncryptionResponse{Status: &adminv1.EncryptionStatus{Key: "a", FirstKey: "b"}}, "encryption rotate", false},
		{&adminv1.GetEncryptionResponse{Status: &adminv1.EncryptionStatus{Key: "a", FirstKey: "b", Problem: "sealed"}}, "might not start again: sealed", false},
		{&adminv1.GetEncryptionResponse{Status: current, PlainBytes: 9}, "encryption rewrite", true},
		{&adminv1.GetEncryptionResponse{Status: current, OldBytes: 9, Rewriting: true}, "in progress", true},
		{&adminv1.GetEncryptionResponse{Status: current, OldBytes: 9, RewriteFailure: "disk is full"}, "failed: disk is full", true},
		{&adminv1.GetEncryptionResponse{Status: current, OldBytes: 9, RestartBytes: 9}, "cluster roll", true},
		{&adminv1.GetEncryptionResponse{Status: current, PlainBytes: 9, AsideBytes: 9}, "lost-*", true},
	} {
		steps := stepsLeft(c.answer)
		if len(steps) != min(len(c.step), 1) || !strings.Contains(strings.Join(steps, ""), c.step) {
			t.Errorf("%v: the steps are %q, want %q", c.answer, steps, c.step)
		}
		if err := checkNothingLeft([]process{{Answer: c.answer}}); (err != nil) != c.hasStale {
			t.Errorf("%v: a rewrite ends with %v", c.answer, err)
		}
	}
}
