package httpkv_test

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// language has the shell commands, in a directory of client, that make the calls of cases, and that run the tests of its own.
type language struct{ name, dir, program, command, ownTests string }

var languages = []language{
	{"python", "python", "python3", "exec python3 -B cases.py", "exec python3 -B -W error -m unittest"},
	{"javascript", "javascript", "node", "exec node cases.mjs", "exec node kvasir.test.mjs"},
	{"java", "java", "javac", `javac -J-XX:TieredStopAtLevel=1 -d "$OUT" *.java && exec java -XX:TieredStopAtLevel=1 -cp "$OUT" Cases`, ""},
	{"asyncio", "python", "python3", "exec python3 -B cases.py asyncio", ""},
	{name: "go", program: "go"},
}

func needs(t *testing.T, program string) {
	slow.Test(t)
	if _, err := exec.LookPath(program); err != nil {
		t.Skipf("%v: .ci/run installs it", err)
	}
}

// testCase is a line of client/cases.jsonl. Its other fields are the call and its arguments. Keys and values are escaped as in a URL, and in an
// answer they stand between < and >. A condition on the value is an object with value, or with least and most. The bounds are strings, because
// JavaScript would round numbers.
type testCase struct {
	line []byte
	// Before and Meanwhile are what bench.disturb does.
	Before, Meanwhile string
	// Want is the answer, in which <…> is any value. Says is a part of the message of an error.
	Want, Says string
	// Except has another answer for a language, or null if the language cannot make the call.
	Except map[string]*string
}

func parseCase(t *testing.T, line []byte) (c testCase) {
	must(t, json.Unmarshal(line, &c))
	c.line = line
	return c
}

// driver makes calls with the client of one language. It reads a call on each line, with bytes in hex, and writes a line for each.
type driver struct {
	language string
	// name is the end of the names of its namespaces.
	name      string
	endpoints map[string]string
	proxy     *faultyProxy
	in        io.Writer
	answers   *bufio.Scanner
}

// startDriver returns nil if the language is not installed.
func (b *bench) startDriver(t *testing.T, l language, source, name string, endpoints map[string]string) *driver {
	slow.Test(t)
	if _, err := exec.LookPath(l.program); err != nil {
		t.Run(name, func(t *testing.T) { needs(t, l.program) })
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	calls, in, err := os.Pipe()
	must(t, err)
	answers, out, err := os.Pipe()
	must(t, err)
	ended := make(chan error, 1)
	var stderr bytes.Buffer
	go func() {
		defer out.Close()
		defer calls.Close()
		if l.name == "go" {
			ended <- driveGoClient(ctx, calls, out, b.authority)
			return
		}
		cmd := exec.CommandContext(ctx, "sh", "-c", l.command)
		cmd.Dir, cmd.Stdin, cmd.Stdout, cmd.Stderr = filepath.Join(source, l.dir), calls, out, &stderr
		cmd.Env = append(os.Environ(), "OUT="+t.TempDir(), "SSL_CERT_FILE="+b.authority, "NODE_EXTRA_CA_CERTS="+b.authority)
		ended <- cmd.Run()
	}()
	t.Cleanup(func() {
		defer cancel()
		defer answers.Close()
		if in.Close(); t.Failed() {
			cancel() // it may wait for something that never comes
		}
		if err := <-ended; err != nil || t.Failed() && stderr.Len() > 0 {
			t.Errorf("%s: %v: %s", name, err, &stderr)
		}
	})
	return &driver{language: l.name, name: name, endpoints: endpoints, in: in, answers: bufio.NewScanner(answers)}
}

func (d *driver) send(t *testing.T, c testCase, token string) {
	if want, differs := c.Except[d.language]; differs && want == nil {
		return
	}
	in := json.NewDecoder(bytes.NewReader(c.line))
	in.UseNumber()
	var call object
	must(t, in.Decode(&call))
	if endpoints := list(call["endpoints"]); endpoints != nil {
		if endpoints[0] != "secure" {
			call["namespace"] = call["namespace"].(string) + "-" + d.name
		}
		for i, name := range endpoints {
			endpoints[i] = d.endpoints[name.(string)]
		}
		call["timeout"] = cmp.Or(call["timeout"], any(60_000))
	}
	convert(t, call, token)
	must(t, json.NewEncoder(d.in).Encode(call))
}

// convert makes a call what drivers take.
func convert(t *testing.T, call object, token string) {
	if times, ok := call["repeat"].(json.Number); ok {
		n, err := times.Int64()
		must(t, err)
		call["value"] = strings.Repeat(call["value"].(string), int(n))
	}
	for name, v := range call {
		switch name {
		case "before", "meanwhile", "want", "says", "except", "repeat":
			delete(call, name)
		case "key", "value", "suffix", "prefix", "start", "end":
			call[name] = inHex(t, v.(string))
		case "keys":
			for i, key := range list(v) {
				list(v)[i] = inHex(t, key.(string))
			}
		case "operations":
			for _, op := range list(v) {
				convert(t, op.(object), token)
			}
		case "condition":
			if onValue, ok := v.(object); ok {
				convert(t, onValue, token)
			}
		case "token":
			call[name] = token
		case "request_id":
			call[name] = fmt.Sprint(time.Now().UnixMilli(), ".", v)
		}
	}
}

var quoted = regexp.MustCompile(`<[^>]*>`)

// check reads the answer to a case, and returns an error if it is wrong.
func (d *driver) check(t *testing.T, c testCase) error {
	if want, differs := c.Except[d.language]; differs && want == nil {
		return nil
	} else if differs {
		c.Want = *want
	}
	d.answers.Scan()
	if err := d.proxy.end(); err != nil {
		return err
	}
	got, message, _ := strings.Cut(d.answers.Text(), " # ")
	if strings.Contains(c.Want, "<…>") {
		got = quoted.ReplaceAllString(got, "<"+inHex(t, "…")+">")
	}
	want := quoted.ReplaceAllStringFunc(c.Want, func(s string) string { return "<" + inHex(t, s[1:len(s)-1]) + ">" })
	if got != want || !strings.Contains(message, c.Says) {
		return fmt.Errorf("the answer is %.400q, want %q (%v)", d.answers.Text(), want, d.answers.Err())
	}
	return nil
}

func inHex(t *testing.T, escaped string) string {
	text, err := url.PathUnescape(escaped)
	must(t, err)
	return hex.EncodeToString([]byte(text))
}
