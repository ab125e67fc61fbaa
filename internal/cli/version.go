package cli

import (
	"runtime"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/display"
)

func versionCommand(term *terminal.Terminal, software string) *cobra.Command {
	return &cobra.Command{
		Use:     "version",
		Short:   "Show the version of kvctl",
		Long:    "Shows the version of kvctl. kvctl cluster status shows the versions of the cluster's processes.",
		Example: "  kvctl version -o json",
		RunE:    func(*cobra.Command, []string) error { return printVersion(term, software) },
	}
}

func printVersion(term *terminal.Terminal, software string) error {
	system := runtime.GOOS + "/" + runtime.GOARCH
	return term.PrintLine(display.Object{"software", software, "go", runtime.Version(), "platform", system},
		"kvctl %s (%s, %s)", strings.TrimSuffix(software, " "+runtime.Version()), runtime.Version(), system)
}
