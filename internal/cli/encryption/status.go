package encryption

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kvasirdb/kvasir/internal/cli/connect"
	"github.com/kvasirdb/kvasir/internal/cli/terminal"
	"github.com/kvasirdb/kvasir/internal/present/display"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

func Status(term *terminal.Terminal, cluster *connect.Connection) *cobra.Command {
	return &cobra.Command{
		Use:   "status [NAME]...",
		Short: "Show the key of each process, and what is not encrypted with it yet",
		Long: `Shows for all processes, or the named ones, which key the data directory needs. Each process also
reads its key file or runs its key command, and reports a failure.

PLAIN is the size of the files that are not encrypted. OLD files were written before the last
rotation, and CURRENT files after it. The lines below the table say what is left to do. The command
fails if a process does not answer, because that one may need another key.`,
		Example: "  kvctl encryption status\n  kvctl encryption status node2 -o json",
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, names []string) error {
			all, err := survey(cmd.Context(), cluster, names, &adminv1.GetEncryptionRequest{})
			if err != nil {
				return err
			}
			return errors.Join(printStatus(term, all), failures(all, "some processes are missing"))
		},
	}
}

// process is a node or an orchestrator, and the state of its files.
type process = connect.Answered[*adminv1.GetEncryptionResponse]

func survey(ctx context.Context, cluster *connect.Connection, names []string, r *adminv1.GetEncryptionRequest) ([]process, error) {
	return askProcesses(ctx, cluster, names, func(ctx context.Context, c adminv1.EncryptionServiceClient) (*adminv1.GetEncryptionResponse, error) {
		return c.GetEncryption(ctx, r)
	})
}

// processDoc is a process that has answered.
type processDoc struct {
	Process string `json:"process"`
	// Key is the ID of the key that the data directory needs, or "".
	Key          string `json:"key"`
	PlainBytes   uint64 `json:"plain_bytes"`
	OldBytes     uint64 `json:"old_bytes"`
	CurrentBytes uint64 `json:"current_bytes"`
	Rewriting    bool   `json:"rewriting"`
	// Left says what is left to do.
	Left []string `json:"left"`
}

func printStatus(term *terminal.Terminal, all []process) error {
	docs := []processDoc{}
	table := display.NewTable("PROCESS", "KEY", ">PLAIN", ">OLD", ">CURRENT")
	var steps []string
	processesOf := map[string][]string{}
	for _, p := range all {
		if p.Err != nil {
			continue
		}
		a := p.Answer
		doc := processDoc{p.Name, a.GetStatus().GetKey(), a.GetPlainBytes(), a.GetOldBytes(), a.GetCurrentBytes(), a.GetRewriting(), stepsLeft(a)}
		docs = append(docs, doc)
		table.Add(p.Name, cmp.Or(doc.Key, "-"), display.SizeText(doc.PlainBytes), display.SizeText(doc.OldBytes), display.SizeText(doc.CurrentBytes))
		for _, step := range doc.Left {
			if processesOf[step] == nil {
				steps = append(steps, step)
			}
			processesOf[step] = append(processesOf[step], p.Name)
		}
	}
	for i, step := range steps {
		steps[i] = strings.Join(processesOf[step], ", ") + ": " + step
	}
	return term.Print(docs, func(w io.Writer) {
		table.Write(w)
		display.Paragraph(w, steps)
	})
}

// tableBytes returns the size of the plain and old files that a rewrite replaces.
func tableBytes(a *adminv1.GetEncryptionResponse) uint64 {
	return a.GetPlainBytes() + a.GetOldBytes() - a.GetRestartBytes() - a.GetAsideBytes()
}

// stepsLeft says what keeps a process from having all its files encrypted with the first key of its source.
func stepsLeft(a *adminv1.GetEncryptionResponse) []string {
	s := a.GetStatus()
	if s == nil {
		return []string{"no key: set encryption.key_file or encryption.key_command, and run kvctl cluster roll"}
	}
	steps := []string{}
	if s.GetProblem() != "" {
		steps = append(steps, "might not start again: "+s.GetProblem())
	} else if s.GetFirstKey() != s.GetKey() {
		steps = append(steps, fmt.Sprintf("the first key of the source is %s: kvctl encryption rotate changes to it", s.GetFirstKey()))
	}
	if a.GetRestartBytes() > 0 {
		steps = append(steps, "some old files are replaced only by a restart: run kvctl cluster roll")
	}
	switch {
	case a.GetRewriting():
		steps = append(steps, "a rewrite is in progress")
	case a.GetRewriteFailure() != "":
		steps = append(steps, "the last rewrite has failed: "+a.GetRewriteFailure())
	case tableBytes(a) > 0:
		steps = append(steps, "kvctl encryption rewrite replaces the plain and old tables")
	}
	if a.GetAsideBytes() > 0 {
		steps = append(steps, "the data directory has a damaged store in lost-*: a node deletes it once it has its records again; on an orchestrator, delete it")
	}
	return steps
}
