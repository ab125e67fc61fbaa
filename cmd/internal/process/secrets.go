package process

import (
	"errors"
	"regexp"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/core/parse"
)

// secretName matches the names of settings, variables and flags whose values are secret.
var secretName = regexp.MustCompile(`(?i)([a-z0-9][_-]key|secret|password|token|credentials)$`)

// shown returns the value of a setting without secrets.
func (f field) shown() any {
	switch value := f.value.Interface().(type) {
	case string:
		return hide(f.key, value)
	case []string:
		return hideInList(value)
	default:
		return value
	}
}

// hide returns what may be shown of a value with a name.
func hide(name, value string) string {
	if value != "" && secretName.MatchString(name) {
		return parse.Hidden
	}
	return parse.HidePasswords(value)
}

// hideInList hides the secrets in the environment or the arguments of a program: NAME=VALUE, --flag=VALUE and --flag VALUE.
func hideInList(list []string) []string {
	out := make([]string, len(list))
	flag := "" // whose value may follow
	for i, item := range list {
		name, value, assigns := strings.Cut(item, "=")
		if out[i] = hide(flag, item); assigns && out[i] == item {
			out[i] = name + "=" + hide(name, value)
		}
		flag = ""
		if strings.HasPrefix(item, "-") && !assigns {
			flag = item
		}
	}
	return out
}

// withoutValue cuts the value from an error about a flag, as in "unknown shorthand flag: 'g' in -gossip_key=VALUE".
func withoutValue(err error) error {
	if before, _, found := strings.Cut(err.Error(), "="); found && secretName.MatchString(before) {
		return errors.New(before)
	}
	return err
}

// noArgs is cobra.NoArgs for a program whose flags may have secrets: after "--gossip_key= KEY", the key is an argument.
func noArgs(cmd *cobra.Command, args []string) error {
	if len(args) > 0 && cmd.Flags().Changed("gossip_key") {
		return errors.New("unknown command: check that no space follows --gossip_key=")
	}
	return cobra.NoArgs(cmd, args)
}
