package quorum

import (
	"strings"
	"testing"
)

func TestLayouts(t *testing.T) {
	l, err := ParseLayout("eu=3, us=2")
	var got []string
	for slot := range 7 {
		got = append(got, l.RegionOf(slot))
	}
	if err != nil || l.String() != "eu=3,us=2" || strings.Join(got, " ") != "eu us eu us eu eu us" {
		t.Errorf("%s has the slots %v: %v", l, got, err)
	}
	for _, bad := range []string{"eu", "eu=0", "eu=3,eu=3", "eu=8,us=8", "local=3", "EU=3", "e u=1", "=3", "eu=3,", "a=1,b=1,c=1,d=1,e=1,f=1"} {
		if _, err := ParseLayout(bad); err == nil {
			t.Errorf("the layout %q is accepted", bad)
		}
	}
	for _, bad := range []string{"@eu", "2@", "2@eu@us", "many@eu"} {
		if _, err := Parse(bad); err == nil {
			t.Errorf("the quorum %q is accepted", bad)
		}
	}
}

// Rate calls two goals eventual exactly if some slots that meet one leave enough for the other.
func TestPlacedQuorumsIntersect(t *testing.T) {
	for _, text := range []string{"eu=2,us=2", "eu=3,us=2", "eu=3,us=3,ap=1", "eu=3,us=3,ap=3"} {
		l, _ := ParseLayout(text)
		goals := map[Goal]Spec{}
		for _, size := range []Spec{One, Majority, All} {
			for _, place := range []string{"", Local, Each, "us"} {
				goals[l.Goal(size.At(place), l.Width(), "eu")] = size.At(place)
			}
		}
		for w := range goals {
			for r := range goals {
				misses := false
				for written := range First(l.Width()) + 1 {
					misses = misses || w.MetBy(written) && r.MetBy(^written)
				}
				if misses != (Rate(w, r) == Eventual) {
					t.Errorf("%s: W=%s and R=%s are %s, and can miss each other: %t", l, goals[w], goals[r], Rate(w, r), misses)
				}
			}
		}
	}
}
