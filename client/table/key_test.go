package table

import (
	"bytes"
	"cmp"
	"errors"
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
)

type parts struct {
	text   string
	number int64
	at     time.Time
	flag   bool
}

func drawParts(rng *rand.Rand) (p parts) {
	const alphabet = "\x00 !#$%-02a\xff"
	for range rng.IntN(3) {
		p.text += string(alphabet[rng.IntN(len(alphabet)):][:1])
	}
	numbers := []int64{math.MinInt64, -10, -9, -1, 0, 9, 10, math.MaxInt64}
	p.number = numbers[rng.IntN(len(numbers))]
	zone := time.FixedZone("", 3600*rng.IntN(3))
	p.at = time.Unix(rng.Int64N(2)*1e10, rng.Int64N(3)*5e7).In(zone)
	p.flag = rng.IntN(2) == 0
	return p
}

func (p parts) compare(o parts) int {
	rank := map[bool]int{true: 1}
	return cmp.Or(cmp.Compare(p.text, o.text), cmp.Compare(p.number, o.number), p.at.Compare(o.at), cmp.Compare(rank[p.flag], rank[o.flag]))
}

func TestKeysSortLikeTheirParts(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	for range 50_000 {
		a, b := drawParts(rng), drawParts(rng)
		storedA, errA := Key{a.text, a.number, a.at, a.flag}.appendTo(nil)
		storedB, errB := Key{[]byte(b.text), b.number, b.at, b.flag}.appendTo(nil)
		if errA != nil || errB != nil || bytes.Compare(storedA, storedB) != a.compare(b) {
			t.Fatalf("%+v is %q, and %+v is %q: %v, %v", a, storedA, b, storedB, errA, errB)
		}
	}
}

// Tables that were written earlier must stay readable.
func TestStoredFormOfKeys(t *testing.T) {
	type status string
	stored, err := Key{status("on hold"), uint8(7), -1, true, time.Unix(0, 1)}.appendTo(nil)
	const want = "on$20hold#00000000000000000007#-18446744073709551615#true#1970-01-01T00:00:00.000000001Z#"
	if err != nil || string(stored) != want {
		t.Errorf("%q, %v", stored, err)
	}
	for _, part := range []any{nil, 1.5, Key{"a"}, new("a"), time.Date(10000, 1, 1, 0, 0, 0, 0, time.UTC)} {
		if _, err := (Key{part}).appendTo(nil); !errors.Is(err, client.ErrInvalidArgument) {
			t.Errorf("%v: %v", part, err)
		}
	}
}
