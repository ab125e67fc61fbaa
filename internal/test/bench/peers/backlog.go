package main

import (
	"bufio"
	"context"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"
	goredis "github.com/redis/go-redis/v9"

	"github.com/kvasirdb/kvasir/internal/redis/engine"
	"github.com/kvasirdb/kvasir/internal/test/harness/loopback"
	"github.com/kvasirdb/kvasir/internal/test/harness/resp"
)

//go:embed testdata/backlog.txt
var backlogCommands string

// backlogBench runs commands on large collections, in Kvasir and in Redis, and compares the replies.
type backlogBench struct {
	harness
	ours, theirs *bufio.ReadWriter
	nodes        []server
	// members and memberBytes are those of the present collections.
	members, memberBytes int
	results              table
	used                 map[string]bool
}

func measureBacklog(ctx context.Context, args []string) (err error) {
	b := &backlogBench{results: table{rows: [][]string{{"members", "command", "seconds", "in Redis", "reply"}}}, used: map[string]bool{}}
	f := b.flags("backlog")
	members, mib, only := f.Int("members", 1_000_000, "small members; there are a fifth as many of 1 KB"), f.Int("memory", 2048, "MiB for each node"), f.String("parts", "small,large", "the members")
	if f.Parse(args) != nil {
		return flag.ErrHelp // Parse has printed the error
	}
	if b.limit, err = newMemoryLimit(int64(*mib) << 20); err != nil {
		return err
	}
	err = b.on(ctx, kvasirKind, func(s system) (err error) {
		k, control, port := s.(*kvasir), &fleet{}, loopback.Base(nil, 1)
		defer func() { err = errors.Join(err, control.stop()) }()
		if err := errors.Join(k.prepare(ctx), control.launch(k.dir, "redis", redisServer, "--bind", "127.0.0.1", "--port", strconv.Itoa(port), "--save", ""), control.ready(ctx, pingAt(port))); err != nil {
			return err
		}
		if b.ours, err = dialRESP(ctx, k.redisPort(0)); err == nil {
			b.theirs, err = dialRESP(ctx, port)
		}
		for _, size := range split(*only) {
			if b.nodes, b.members, b.memberBytes = k.nodes(), *members, 8; size == "large" {
				b.members, b.memberBytes = *members/5, 1000
			}
			if err == nil {
				err = b.runAll(size)
			}
		}
		printTable(&b.results, "Commands that take a second or more, or that a limit refuses; %d commands have the same replies as in Redis", len(b.used))
		return errors.Join(err, b.printPeaks(*mib))
	})
	if left := b.unused(); err == nil && len(left) > 0 && len(split(*only)) > 1 {
		err = fmt.Errorf("testdata/backlog.txt lacks %s", left)
	}
	return errors.Join(err, b.leftover, b.limit.remove())
}

func pingAt(port int) func(context.Context) error {
	return func(ctx context.Context) error {
		c := goredis.NewClient(&goredis.Options{Addr: address(port)})
		defer c.Close()
		return c.Ping(ctx).Err()
	}
}

func dialRESP(ctx context.Context, port int) (*bufio.ReadWriter, error) {
	conn, err := net.Dial("tcp", address(port))
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { conn.Close() })
	return bufio.NewReadWriter(bufio.NewReaderSize(conn, 64<<10), bufio.NewWriter(conn)), nil
}

// unused returns the commands for collections that have not run.
func (b *backlogBench) unused() (names []string) {
	for _, cmd := range engine.Commands() {
		if cmd.Has(engine.Collections) && !b.used[cmd.Name] {
			names = append(names, cmd.Name)
		}
	}
	return names
}

func (b *backlogBench) printPeaks(mib int) error {
	peaks := table{rows: [][]string{{"node", "MiB"}}}
	for _, node := range b.nodes {
		peak, err := readProc(node, "status", func(text string) (int64, error) {
			return parseResident(strings.NewReplacer("VmRSS", "", "VmHWM", "VmRSS").Replace(text))
		})
		if err != nil {
			return err
		}
		peaks.add(node.name, mebibytes(float64(peak)))
	}
	printTable(&peaks, "Peak resident memory, with a limit of %d MiB that includes the page cache", mib)
	return nil
}

var (
	backlogWord = regexp.MustCompile("`[^`]*`|,|[^ ,]+")
	percentage  = regexp.MustCompile(`%\d+`)
	repetition  = regexp.MustCompile(`^(\d+)\.\.(\d+):(.*)$`)
)

func (b *backlogBench) runAll(size string) error {
	for line := range strings.Lines(backlogCommands) {
		words := backlogWord.FindAllString(strings.TrimSpace(line)+",", -1)
		for line[0] != '#' && len(words) > 1 {
			end := slices.Index(words, ",")
			if err := b.runMarked(size, words[:end]); err != nil {
				return err
			}
			words = words[end+1:]
		}
	}
	return nil
}

// runMarked runs a command of the file.
func (b *backlogBench) runMarked(size string, words []string) error {
	marks := map[string]bool{}
	for ; slices.Contains([]string{"fill", "~", "?", "!", "small", "large"}, words[0]); words = words[1:] {
		marks[words[0]] = true
	}
	if (marks["small"] || marks["large"]) && !marks[size] {
		return nil
	}
	name := fmt.Sprintf("%.60s", strings.ReplaceAll(strings.Join(words, " "), "`", ""))
	var ours, theirs digest
	for _, command := range b.expand(words, marks["fill"]) {
		if err := ours.ask(b.ours, command); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if marks["!"] && strings.Contains(ours.failure, "kvctl config set") {
			b.results.add(size, name, fmt.Sprintf("%.1f", ours.took.Seconds()), "", ours.failure[strings.LastIndex(ours.failure, " ")+1:])
			return nil
		}
		if ours.failure != "" {
			break
		} else if err := theirs.ask(b.theirs, command); err != nil {
			return err
		}
	}
	fmt.Fprintf(os.Stderr, "  %5.1f s  %s\n", ours.took.Seconds(), name)
	if b.used[words[0]] = true; ours.took > time.Second {
		b.results.add(size, name, fmt.Sprintf("%.1f", ours.took.Seconds()), fmt.Sprintf("%.1f", theirs.took.Seconds()), "the same")
	}
	if ours.failure != "" || ours.parts != theirs.parts || !marks["?"] && ours.unordered != theirs.unordered || !marks["?"] && !marks["~"] && ours.ordered != theirs.ordered {
		return fmt.Errorf("%s, with %s members, has the reply %+v, and in Redis %+v", name, size, ours, theirs)
	}
	return nil
}

// expand returns a command without placeholders, or its parts. The repetition of a command in parts is its last word.
func (b *backlogBench) expand(words []string, inParts bool) (commands [][]string) {
	word := func(text string) string {
		if index, is := strings.CutPrefix(text, "@"); is {
			return strings.Repeat("0", max(8-len(index), 0)) + index + strings.Repeat("x", b.memberBytes-8)
		}
		return strings.Trim(text, "`")
	}
	var command []string
	for _, text := range words {
		text = percentage.ReplaceAllStringFunc(text, func(p string) string {
			n, _ := strconv.Atoi(p[1:])
			return strconv.Itoa(n * b.members / 100)
		})
		found, fixed := repetition.FindStringSubmatch(text), len(command)
		if found == nil {
			command = append(command, word(text))
			continue
		}
		from, _ := strconv.Atoi(found[1])
		to, _ := strconv.Atoi(found[2])
		for i := from; i < to; i++ {
			for template := range strings.SplitSeq(found[3], "/") {
				command = append(command, word(strings.ReplaceAll(template, "#", strconv.Itoa(i))))
			}
			if inParts && (i+1)%(b.members/10) == 0 && i+1 < to {
				commands, command = append(commands, command), slices.Clone(command[:fixed])
			}
		}
	}
	return append(commands, command)
}

// digest stands for replies that are too large to keep.
type digest struct {
	parts              int
	ordered, unordered uint64
	failure            string
	took               time.Duration
}

func (d *digest) ask(conn *bufio.ReadWriter, command []string) error {
	request, began := resp.Encode(command...), time.Now()
	defer func() { d.took += time.Since(began) }()
	if _, err := conn.Write(request); errors.Join(err, conn.Flush()) != nil {
		return errors.Join(err, conn.Flush())
	}
	for left := 1; left > 0; left-- {
		part, err := conn.ReadBytes('\n')
		if err != nil {
			return err
		}
		switch n, _ := strconv.Atoi(string(part[1 : len(part)-2])); {
		case part[0] == '-':
			d.failure = string(part[1 : len(part)-2])
		case part[0] == '*':
			left += max(n, 0)
		case part[0] == '$' && n >= 0:
			part = make([]byte, n+2)
			if _, err := io.ReadFull(conn, part); err != nil {
				return err
			}
		}
		hash := xxhash.Sum64(part)
		d.parts, d.ordered, d.unordered = d.parts+1, 31*d.ordered+hash, d.unordered+hash
	}
	return nil
}
