// Command manual writes the manual pages of the programs into a directory. Its arguments are that directory, and the servers.
package main

import (
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"

	"github.com/kvasirdb/kvasir/internal/cli"
)

func main() {
	roots := []*cobra.Command{cli.Commands()}
	for _, server := range os.Args[2:] { // only the programs themselves have their commands
		help, err := exec.Command(server, "--help").Output()
		if err != nil {
			log.Fatal(err)
		}
		short, long, _ := strings.Cut(string(help), ".\n\n")
		roots = append(roots, &cobra.Command{Use: filepath.Base(server), Short: short, Long: long})
	}
	for _, root := range roots {
		keepLayout(root)
		if err := doc.GenManTree(root, &doc.GenManHeader{Section: "1", Source: "Kvasir", Manual: "Kvasir"}, os.Args[1]); err != nil {
			log.Fatal(err)
		}
	}
}

// keepLayout keeps help texts from being read as Markdown, which would join the lines of their tables and drop their asterisks.
func keepLayout(cmd *cobra.Command) {
	if cmd.DisableAutoGenTag = true; cmd.Long != "" {
		cmd.Long = "```\n" + strings.TrimSpace(cmd.Long) + "\n```"
	}
	for _, sub := range cmd.Commands() {
		keepLayout(sub)
	}
}
