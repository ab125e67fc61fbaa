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
