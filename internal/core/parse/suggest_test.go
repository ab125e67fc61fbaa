package parse

import "testing"

func TestNearest(t *testing.T) {
	names := []string{"name", "zone", "data_dir", "tls.cert", "tls.key"}
	for word, want := range map[string]string{
		"name": "name", "nmae": "name", "datadir": "data_dir", "data_dirs": "data_dir", "tls_cert": "tls.cert",
		"data_port": "", "service": "", "": "", "tls.k": "tls.key",
	} {
		if got := Nearest(word, names); got != want {
			t.Errorf("%q: %q, want %q", word, got, want)
		}
	}
}

func TestDistance(t *testing.T) {
	for _, tc := range []struct {
		a, b string
		want int
	}{{"", "", 0}, {"", "abc", 3}, {"abc", "", 3}, {"kitten", "sitting", 3}, {"abc", "abc", 0}, {"ab", "ba", 2}} {
		if got := Distance(tc.a, tc.b); got != tc.want {
			t.Errorf("%q, %q: %d, want %d", tc.a, tc.b, got, tc.want)
		}
	}
}
