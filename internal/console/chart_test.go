package console_test

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// heightsOf returns how far each point of the curves in some HTML is from the top, 0 to 100.
func heightsOf(html string) (curves [][]string) {
	for _, path := range regexp.MustCompile(`class="curve" d="([^"]*)"`).FindAllStringSubmatch(html, -1) {
		var heights []string
		for _, point := range regexp.MustCompile(`[ML]-?\d+ ([\d.]+)`).FindAllStringSubmatch(path[1], -1) {
			heights = append(heights, point[1])
		}
		curves = append(curves, heights)
	}
	return curves
}

func TestChartsHaveTheTimeBeforeAnybodyLooked(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		s.PutAll("a", "b", "c", "d", "e", "f")
		time.Sleep(2 * time.Minute)
		s.Crash("node3", sim.Kill)
		time.Sleep(time.Minute)
		s.Start("node3")
		time.Sleep(3 * time.Minute)
		page := s.get("capacity")
		shows(t, page, "10 min ago")
		curves := heightsOf(sectionOf(page, "capacity-curves"))
		load, nodes := strings.Join(curves[0], " "), strings.Join(curves[1], " ")
		if !regexp.MustCompile(`\b\d\d\.\d( 100\.0){30,}$`).MatchString(load) || !regexp.MustCompile(`(25\.0 ){11,}(50\.0 ){5,}(25\.0 ){15,}`).MatchString(nodes) {
			t.Errorf("want requests at the start, and 2 of 3 nodes for a minute:\n%s\n%s", load, nodes)
		}
		curves = heightsOf(sectionOf(s.get(""), "now-nodes"))
		if len(curves) != 3 || len(curves[0]) < 20 || len(curves[2]) >= len(curves[0]) {
			t.Errorf("want a curve for each node, with a gap in that of node3: %v", curves)
		}
	})
}
