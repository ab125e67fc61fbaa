package parse

import "strings"

// OnOff returns on for true and off for false, in any case of letters, and any other text as it is. People write booleans for such
// settings, and so do tools that read YAML 1.1, such as Helm: to them, an unquoted off is false.
func OnOff(text string) string {
	switch strings.ToLower(text) {
	case "true":
		return "on"
	case "false":
		return "off"
	}
	return text
}
