package migration

import "testing"

func TestTheSurveyNamesOnlyCommandsThatApplicationsWouldMiss(t *testing.T) {
	for name, want := range map[string]bool{
		"get": false, "move": false, "client|unblock": false, "script|kill": false, "function|stats": false, "object|help": false,
		"bgsave": false, "acl|setuser": false, "command|docs": false,
		"client|pause": true, "script|debug": true, "vadd": true, "json.set": true,
	} {
		if got := lacks(name); got != want {
			t.Errorf("lacks(%q) = %t, want %t", name, got, want)
		}
	}
}
