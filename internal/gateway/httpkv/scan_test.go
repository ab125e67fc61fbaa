package httpkv_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// pages follows the tokens of scans with a limit. Their records are so large that nodes cut pages of their own, too.
func (c *cluster) pages(t *testing.T) {
	keys := []string{"page/0", "page/1", "page/2", "page/3", "page/4", "page/5"}
	for _, namespace := range []string{"default", "shop"} {
		for _, key := range keys {
			c.want(t, 200, "", "PUT /v1/kv/"+namespace+"/"+key, strings.Repeat("x", 600_000))
		}
		for limit := 1; limit <= len(keys)+1; limit++ {
			for _, options := range []string{"", "&keys_only", "&keys_only&reverse"} {
				request := fmt.Sprintf("GET /v1/scan/%s?prefix=page/&limit=%d%s", namespace, limit, options)
				got, resume := c.page(t, request, "end-line")
				if len(got) != min(limit, len(keys)) || (resume != "") != (limit < len(keys)) {
					t.Errorf("%s: the reply has %q and the token %q", request, got, resume)
				}
				for resume != "" {
					var next []string
					next, resume = c.page(t, request, "page="+resume)
					if len(next) > limit || (options != "" && len(next) == 0) {
						t.Fatalf("%s: after %q comes a page with %q", request, got, next)
					}
					got = append(got, next...)
				}
				if strings.Contains(options, "reverse") {
					slices.Reverse(got)
				}
				if !slices.Equal(got, keys) {
					t.Errorf("%s: the pages have %q", request, got)
				}
			}
		}
	}
}

// page returns the keys of a reply, and the token of its end line.
func (c *cluster) page(t *testing.T, request, prefer string) (keys []string, resume string) {
	t.Helper()
	for line := range strings.Lines(c.want(t, 200, `"end":true`, request, "", "Prefer", prefer).body) {
		var doc struct {
			Key, Resume string
			End, More   bool
		}
		must(t, json.Unmarshal([]byte(line), &doc))
		if doc.More != (doc.Resume != "") {
			t.Fatalf("%s: more and resume disagree: %s", request, line)
		}
		if !doc.End {
			keys = append(keys, doc.Key)
		}
		resume = doc.Resume
	}
	return keys, resume
}
