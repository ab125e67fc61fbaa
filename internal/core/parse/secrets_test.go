package parse_test

import (
	"testing"

	"github.com/kvasirdb/kvasir/internal/core/parse"
)

func TestHidePasswords(t *testing.T) {
	for text, want := range map[string]string{
		"s3://KEY:se/cr+et@bucket/prefix":     "s3://KEY:(hidden)@bucket/prefix",
		"cannot reach redis://:p@ss@host now": "cannot reach redis://:(hidden)@host now",
		"https://host:9000/path":              "https://host:9000/path",
		"s3://bucket/team@site":               "s3://bucket/team@site",
	} {
		if got := parse.HidePasswords(text); got != want {
			t.Errorf("%s: %s, want %s", text, got, want)
		}
	}
}
