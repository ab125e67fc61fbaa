package parse

import (
	"strings"
	"testing"
	"time"
)

func TestShare(t *testing.T) {
	for in, want := range map[string]float64{
		"40%": 0.4, "40 %": 0.4, " 40% ": 0.4, "0.4": 0.4, ".4": 0.4, "40": 0.4, "12.5%": 0.125, "12.5": 0.125, "7%": 0.07, "150%": 1.5,
		"0": 0, "0%": 0, "1e-1": 0.1, "1": 1, "1.0": 1, "1%": 0.01, "100": 1, "10": 0.1,
	} {
		if got, err := Share(in); err != nil || got != want {
			t.Errorf("%q: %v, %v, want %v", in, got, err, want)
		}
	}
	for in, want := range map[string]string{
		"": "write a percentage", "%": "write a percentage", "-5%": "write a percentage", "-0.5": "write a percentage", "1e1": "write a percentage", "NaN": "write a percentage",
		"0,4": "write a percentage", "40%%": "write a percentage", "40 percent": "write a percentage", "1.5": "write 1.5%, or a part of one", "2": "write 2%", "9.9": "write 9.9%", "150": "150% if you mean more",
	} {
		if got, err := Share(in); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, %v, want %q", in, got, err, want)
		}
	}
}

func TestSize(t *testing.T) {
	for in, want := range map[string]int64{
		"0": 0, "1048576": 1 << 20, "512 B": 512, "1GB": 1 << 30, "1g": 1 << 30, "1G": 1 << 30, "1 GiB": 1 << 30, "64MiB": 64 << 20, "64m": 64 << 20, "64mb": 64 << 20,
		"1.5g": 3 << 29, "1.0 KiB": 1024, "0.1k": 102, "2T": 2 << 40, "8191p": 8191 << 50, "1e3": 1000,
	} {
		if got, err := Size(in); err != nil || got != want {
			t.Errorf("%q: %d, %v, want %d", in, got, err, want)
		}
	}
	for _, in := range []string{"", "g", "1.5", "1.5B", "-1", "1x", "1 g b", "512Mi", "NaN ", "Inf b", "8192p", "9223372036854775808", "1/2g", "1%", "Infinity"} {
		if got, err := Size(in); err == nil {
			t.Errorf("%q was read as %d", in, got)
		}
	}
}

func TestDuration(t *testing.T) {
	const day = 24 * time.Hour
	for in, want := range map[string]time.Duration{
		"0": 0, "0s": 0, "0d": 0, "1h30m": 90 * time.Minute, "1 h": time.Hour, "90 s": 90 * time.Second, "7d": 7 * day, "2w": 14 * day, "1.5d": 36 * time.Hour,
		"1d12h": 36 * time.Hour, "3 m 5 s": 185 * time.Second, "1 d 6 h": 30 * time.Hour, "168h0m0s": 7 * day, "-1d": -day, "250 ms": 250 * time.Millisecond,
		"90 µs": 90 * time.Microsecond, "-1s": -time.Second, "36500d": 36500 * day,
	} {
		if got, err := Duration(in); err != nil || got != want {
			t.Errorf("%q: %s, %v, want %s", in, got, err, want)
		}
	}
	for _, in := range []string{"", " ", "d", "5", "5 ", "1.5", "2days", "1 5m", "soon", "1 month", "1M", "h1", "1h 5", "1,5h", "99999999999d", "1..5h", "1e3s"} {
		if got, err := Duration(in); err == nil {
			t.Errorf("%q was read as %s", in, got)
		}
	}
}

func FuzzUnits(f *testing.F) {
	for _, in := range []string{"40 %", "1.5g", "1 d 6 h", "9223372036854775807p", "0.00000001w"} {
		f.Add(in)
	}
	f.Fuzz(func(t *testing.T, in string) {
		if got, err := Share(in); err == nil && !(got >= 0) {
			t.Errorf("share %q: %v", in, got)
		}
		if got, err := Size(in); err == nil && got < 0 {
			t.Errorf("size %q: %d", in, got)
		}
		if got, err := Duration(in); err == nil && got < 0 && !strings.Contains(in, "-") {
			t.Errorf("duration %q: %s", in, got)
		}
	})
}
