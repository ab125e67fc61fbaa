package quorum

import "testing"

// Slots are a cover exactly if they are a majority, and share a slot with every set that acknowledges a write at some coordinator.
func TestCoversMeetEveryWrite(t *testing.T) {
	sizes := []Spec{One, Count(2), Count(3), {kind: percent, value: 40}, Majority, All}
	for _, text := range []string{"", "eu=1,us=1,ap=1", "eu=3,us=2", "eu=4,us=1,ap=1", "eu=2,us=2,ap=2,af=2,sa=1"} {
		l, _ := ParseLayout(text)
		for n := 1; n <= 9; n++ {
			for _, size := range sizes {
				for _, place := range []string{"", Local, Each, "eu", "us"} {
					if w := size.At(place); l.Check(w, n) == nil {
						checkCover(t, l, w, n)
					}
				}
			}
		}
	}
}

func checkCover(t *testing.T, l Layout, w Spec, n int) {
	acknowledges := make([]bool, 1<<n)
	for _, region := range []string{"", "eu", "us", "ap", "af", "sa"} {
		g := l.Goal(w, n, region)
		for written := range First(n) + 1 {
			acknowledges[written] = acknowledges[written] || g.MetBy(written)
		}
	}
	cover, largestMiss := l.Cover(w, n), 0
	for read := range First(n) + 1 {
		want, rest := 2*read.Len() > n, First(n)&^read
		for written := rest; written != 0; written = (written - 1) & rest {
			want = want && !acknowledges[written]
		}
		if cover.MetBy(read) != want || cover.Writable(read) != acknowledges[read] {
			t.Fatalf("%s, W=%s of %d: the slots %b are a cover: %t, and writable: %t", l, w, n, read, cover.MetBy(read), cover.Writable(read))
		}
		if want {
			continue
		}
		largestMiss = max(largestMiss, read.Len())
		if missed := cover.Missed(read); missed.MetBy(read) {
			t.Fatalf("%s, W=%s of %d: the slots %b meet the goal that they are said to miss", l, w, n, read)
		}
	}
	if cover.Any() != largestMiss+1 {
		t.Errorf("%s, W=%s of %d: any %d slots are said to be a cover, want %d", l, w, n, cover.Any(), largestMiss+1)
	}
}
