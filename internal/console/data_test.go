package console_test

import (
	"bytes"
	"errors"
	"fmt"
	"html"
	"io"
	"maps"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kvasirdb/kvasir/client"
	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
	"github.com/kvasirdb/kvasir/internal/test/sim"
)

// form is a form of a page, with the fields that a browser would send.
type form struct {
	action string
	fields map[string]string
}

// formOf returns the form of a page that posts to a path.
func formOf(t *testing.T, page, path string) form {
	t.Helper()
	m := regexp.MustCompile(`(?s)<form method="post" action="(` + path + `\?[^"]*)"(.*?)</form>`).FindStringSubmatch(page)
	if m == nil {
		t.Fatalf("the page has no form for %s:\n%s", path, textOf(page))
	}
	f := form{html.UnescapeString(m[1]), map[string]string{}}
	for _, field := range regexp.MustCompile(`(?s)<input [^>]*?name="(\w+)" value="([^"]*)"|<textarea name="(\w+)"[^>]*>\n(.*?)</textarea>`).FindAllStringSubmatch(m[2], -1) {
		f.fields[field[1]+field[3]] = html.UnescapeString(field[2] + field[4])
	}
	return f
}

// request sends the form with some fields changed. The field file is the content of a file.
func (f form) request(base string, pairs ...string) *http.Request {
	fields := maps.Clone(f.fields)
	for pair := range slices.Chunk(pairs, 2) {
		fields[pair[0]] = pair[1]
	}
	var body bytes.Buffer
	parts := multipart.NewWriter(&body)
	for name, value := range fields {
		if name == "file" {
			file, _ := parts.CreateFormFile(name, "chosen.bin")
			file.Write([]byte(value))
		} else {
			parts.WriteField(name, strings.ReplaceAll(value, "\n", "\r\n"))
		}
	}
	parts.Close()
	r, _ := http.NewRequest("POST", base+f.action, &body)
	r.Header.Set("Content-Type", parts.FormDataContentType())
	return r
}

// submit returns the page that a browser shows after it has sent a form.
func (s *site) submit(f form, pairs ...string) string {
	s.t.Helper()
	w := s.do(f.request("http://127.0.0.1/", pairs...))
	if w.Code == http.StatusSeeOther {
		return s.get(w.Header().Get("Location"))
	}
	return w.Body.String()
}

// linksOf returns the addresses of a page that begin with a text.
func linksOf(page, beginning string) (links []string) {
	for _, m := range regexp.MustCompile(`href="(`+regexp.QuoteMeta(beginning)+`[^"]*)"`).FindAllStringSubmatch(page, -1) {
		links = append(links, html.UnescapeString(m[1]))
	}
	return links
}

// records is a namespace, as another client uses it.
type records struct {
	*site
	db   *client.Client
	name string
}

// inBothKinds runs a test in a namespace that is conditional, and in one that is not. Both have a default time to live.
func inBothKinds(t *testing.T, test func(t *testing.T, r records)) {
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		s.Run("namespace", "create", "plain", "--ttl", "24h").Want(t, 0)
		s.Run("namespace", "create", "strict", "--ttl", "24h", "--conditional").Want(t, 0)
		db := s.Client()
		defer db.Close()
		test(t, records{s, db, "plain"})
		test(t, records{s, db, "strict"})
	})
}

func (r records) put(key, value string, options ...client.CallOption) {
	r.t.Helper()
	if _, err := r.db.Put(r.t.Context(), []byte(key), []byte(value), append(options, client.Namespace(r.name))...); err != nil {
		r.t.Fatal(err)
	}
}

// holds checks the value of a key, and returns it. "none" stands for no value.
func (r records) holds(key, want string) client.Value {
	r.t.Helper()
	v, err := r.db.Get(r.t.Context(), []byte(key), client.Namespace(r.name))
	if errors.Is(err, client.ErrNotFound) {
		v.Value, err = []byte("none"), nil
	}
	if err != nil || string(v.Value) != want {
		r.t.Errorf("%q in %s holds %.200q (%v), want %.200q", key, r.name, v.Value, err, want)
	}
	return v
}

func (r records) page(key string) string {
	r.t.Helper()
	return r.get("record?" + url.Values{"namespace": {r.name}, "key": {key}}.Encode())
}

func (r records) editor(key string) form {
	r.t.Helper()
	return formOf(r.t, r.page(key), "record")
}

func TestListByPrefixInPages(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		r := records{s, s.Client(), "default"}
		defer r.db.Close()
		shows(t, s.get("data"), "This namespace has no records")
		var want []string
		for i := range 120 {
			key, value := fmt.Sprintf("user/%03d", i), fmt.Sprint("name ", i)
			if i >= 60 && i < 70 {
				value = strings.Repeat("v", 1<<20)
			}
			r.put(key, value)
			want = append(want, "record?namespace=default&key="+url.QueryEscape(key)+"&prefix=user%2f")
		}
		r.put("price", "7", client.TTL(2*time.Hour+time.Minute))
		r.put("zone", "z")
		shows(t, s.get(linksOf(s.get("namespaces"), "data?namespace=default")[0]), "price 7 1 B in 2 h", "user/000 name 0 6 B never")

		var got []string
		for next, pages := []string{"data?prefix=user/"}, 0; len(next) > 0 && pages < 4; pages++ {
			before := s.read.Load()
			page := s.get(next[0])
			if read := s.read.Load() - before; read > 6<<20 || len(page) > 40<<10 {
				t.Errorf("a page of %d bytes has read %d", len(page), read)
			}
			got, next = append(got, linksOf(page, "record?namespace=default&amp;key=")...), linksOf(page, "data?namespace=default&amp;prefix=user%2f&amp;from=")
		}
		if !slices.EqualFunc(got, want, strings.EqualFold) {
			t.Errorf("the pages link to\n%q", got)
		}
		shows(t, s.get("data?prefix=nobody"), "No key begins with nobody")
		shows(t, s.get("data?namespace=nowhere"), "nowhere")
		shows(t, s.get("data?prefix=%22open"), "quoted string")
		s.Crash("node2", sim.Kill)
		s.Crash("node3", sim.Kill)
		page := s.get("data")
		shows(t, page, "The records cannot be listed")
		hides(t, page, "has no records")
	})
}

func TestEveryKeyCanBeOpenedAndDeleted(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		r := records{s, s.Client(), "default"}
		defer r.db.Close()
		keys := []string{markup, "a&key=b#c?d=%41+e", "../..", "two\r\nlines", "\x00\xff\xfe", `"quoted"`, " padded ", "\u202eevil", "日本語", `back\slash`,
			"javascript:alert(1)", strings.Repeat("\xff", 4096)}
		slices.Sort(keys)
		for _, key := range keys {
			r.put(key, "</textarea>"+markup)
		}
		list := s.get("data")
		links := linksOf(list, "record?namespace=default&amp;key=")
		if len(links) != len(keys) {
			t.Fatalf("%d links to %d keys", len(links), len(keys))
		}
		for i, link := range links {
			page := s.get(link)
			shows(t, page, "</textarea>"+markup)
			r.holds(keys[i], "</textarea>"+markup)
			hides(t, list+page+s.submit(formOf(t, page, "delete")), "<img src=x", `href="javascript`, "\u202e", "\x00", "\xff")
			r.holds(keys[i], "none")
		}
	})
}

func TestAnEditKeepsTheOtherBytesAndTheExpiry(t *testing.T) {
	slow.Test(t)
	inBothKinds(t, func(t *testing.T, r records) {
		for i, value := range []string{"old", "\nold\n\n", "old\r\ntwo\r\n", "old\r\nmixed\nends\r", "\x00old\xff\\x41\"", "\ufeffold\u00a0\t\\n"} {
			ttl := []time.Duration{time.Hour, client.Never}[i%2]
			r.put("k", value, client.TTL(ttl))
			before, f := r.holds("k", value), r.editor("k")
			shows(t, r.submit(f), "Nothing was saved, because you changed nothing")
			shows(t, r.submit(f, "value", strings.Replace(f.fields["value"], "old", "new", 1)), "Saved")
			if after := r.holds("k", strings.Replace(value, "old", "new", 1)); !after.ExpiresAt.Equal(before.ExpiresAt) {
				t.Errorf("%q expired at %v, and now at %v", value, before.ExpiresAt, after.ExpiresAt)
			}
		}
		r.put("k", "\xff")
		page := r.submit(r.editor("k"), "value", `half \x4`)
		shows(t, page, "Nothing was saved", "backslash", `half \x4`)
		shows(t, r.submit(r.editor("k"), "ttl", "60"), "Nothing was saved", "unit")
		shows(t, r.submit(r.editor("k"), "ttl", "90m"), "Saved", "in 1 h 29 m")
		shows(t, r.submit(r.editor("k"), "ttl", "never"), "Saved")
		if v := r.holds("k", "\xff"); !v.ExpiresAt.IsZero() {
			t.Errorf("it expires at %v", v.ExpiresAt)
		}
		r.submit(r.editor("k"), "value", "")
		r.holds("k", "")
	})
}

func TestAnEditOverwritesNoChangeUnseen(t *testing.T) {
	slow.Test(t)
	inBothKinds(t, func(t *testing.T, r records) {
		r.put("k", "first")
		page := r.page("k")
		edit, remove := formOf(t, page, "record"), formOf(t, page, "delete")
		r.put("k", "theirs")
		shows(t, r.submit(remove), "Nothing was deleted", "theirs")
		// Somebody who only wanted another expiry does not bring the old value back with the second try.
		page = r.submit(edit, "ttl", "1h")
		shows(t, page, "Nothing was saved", "has changed")
		shows(t, r.submit(formOf(t, page, "record")), "Saved", "in 59 m")
		page = r.submit(edit, "value", "mine")
		shows(t, page, "Nothing was saved", "has changed", "theirs", "mine")
		r.holds("k", "theirs")
		shows(t, r.submit(formOf(t, page, "record")), "Saved")
		r.holds("k", "mine")

		// A session that was renewed meanwhile keeps the later expiry, and one that has ended stays so.
		edit = r.editor("k")
		if _, err := r.db.SetTTL(t.Context(), []byte("k"), 5*time.Hour, client.Namespace(r.name)); err != nil {
			t.Fatal(err)
		}
		shows(t, r.submit(edit, "ttl", "1m"), "Nothing was saved", "has changed")
		shows(t, r.submit(edit, "value", "renewed"), "Saved", "in 4 h 59 m")
		r.put("k", "brief", client.TTL(5*time.Second))
		edit = r.editor("k")
		time.Sleep(10 * time.Second)
		shows(t, r.submit(edit, "value", "late"), "Nothing was saved", "was deleted or has expired")
		r.holds("k", "none")

		fresh := formOf(t, r.get("record?namespace="+r.name), "record")
		shows(t, r.submit(fresh, "key", "", "value", "v"), "Nothing was saved", "key")
		shows(t, r.submit(fresh, "key", `"new\x00"`, "value", "a\nb"), "Saved", "in 23 h 59 m")
		shows(t, r.submit(fresh, "key", `"new\x00"`, "value", "other"), "Nothing was saved", "has a value already")
		r.holds("new\x00", "a\nb")
	})
}

// The change comes between the console's own check and its write.
func TestAConditionalNamespaceLeavesNoGap(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		s.Run("namespace", "create", "strict", "--conditional").Want(t, 0)
		r := records{s, s.Client(), "strict"}
		defer r.db.Close()
		r.put("k", "first")
		for i, step := range []struct{ key, path, field string }{{"k", "record", "value"}, {"k", "record", "ttl"}, {"k", "delete", "ttl"}, {"absent", "record", "value"}} {
			f, theirs := formOf(t, r.page(step.key), step.path), fmt.Sprint("theirs ", i)
			s.beforeWrite = func() { r.put(step.key, theirs, client.TTL(client.Never)) }
			shows(t, s.submit(f, step.field, "1h"), "Nothing was", theirs)
			if v := r.holds(step.key, theirs); !v.ExpiresAt.IsZero() {
				t.Errorf("it expires at %v", v.ExpiresAt)
			}
		}
	})
}

func TestLargeValuesTravelAsFiles(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		r := records{s, s.Client(), "default"}
		defer r.db.Close()
		r.put("k", "small", client.TTL(time.Hour))
		large := strings.Repeat("<\r\n\x00\xff\"abcdefghij", 1<<20)
		shows(t, s.submit(r.editor("k"), "file", large[:2<<20]), "Nothing was saved", "1.0 MiB")
		s.Run("config", "set", "max_value_bytes", "16MiB").Want(t, 0)
		time.Sleep(2 * time.Second)
		// A text that was too long to be kept must not come back as an empty one, which the next click would save.
		refused := s.submit(r.editor("k"), "value", strings.Repeat("v", 3<<20))
		shows(t, refused, "Nothing was saved", "choose a file")
		shows(t, s.submit(formOf(t, refused, "record")), "you changed nothing")
		shows(t, s.submit(r.editor("k"), "file", "x", "value", "typed"), "Nothing was saved", "both")
		page := s.submit(r.editor("k"), "file", large)
		shows(t, page, "Saved", "16.0 MiB", "in 59 m", "too large to edit here")
		if len(page) > 100<<10 {
			t.Errorf("the page has %d bytes", len(page))
		}
		shows(t, s.submit(formOf(t, page, "record"), "ttl", "never"), "Saved")
		r.holds("k", large)
		w := s.do(httptest.NewRequest("GET", "http://127.0.0.1/"+linksOf(page, "value?")[0], nil))
		if h := w.Header(); w.Body.String() != large || h.Get("Content-Type") != "application/octet-stream" || !strings.HasPrefix(h.Get("Content-Disposition"), "attachment") {
			t.Errorf("the download has %d bytes, and %v", w.Body.Len(), h)
		}
		if w := s.do(httptest.NewRequest("GET", "http://127.0.0.1/value?namespace=default&key=missing", nil)); w.Code != http.StatusNotFound {
			t.Errorf("the download of no value: %d %s", w.Code, w.Body)
		}
	})
}

func TestOnlyAWholeFormOfTheConsoleChangesARecord(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		r := records{s, s.Client(), "default"}
		defer r.db.Close()
		r.put("k", "first")
		page := r.page("k")
		for _, f := range []form{formOf(t, page, "record"), formOf(t, page, "delete")} {
			link, foreign, cut := f.request("http://127.0.0.1/", "value", "v"), f.request("http://127.0.0.1/", "value", "v"), f.request("http://127.0.0.1/", "value", "v")
			link.Method = "GET"
			foreign.Header.Set("Sec-Fetch-Site", "cross-site")
			cut.Body = http.MaxBytesReader(nil, cut.Body, cut.ContentLength-20)
			for _, request := range []*http.Request{link, foreign, cut, f.request("http://elsewhere.example/", "value", "v")} {
				s.do(request)
				r.holds("k", "first")
			}
		}
	})
}

func TestTypingOutlastsAFailure(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		r := records{s, s.Client(), "default"}
		defer r.db.Close()
		r.put("k", "first")
		s.Crash("orch1", sim.Kill) // records need no orchestrator
		f, open := r.editor("k"), s.open("record?namespace=default&key=k")
		s.Crash("node2", sim.Kill)
		s.Crash("node3", sim.Kill)
		page := s.submit(f, "value", "much work")
		shows(t, page, "Nothing was saved", "much work")
		s.Crash("node1", sim.Kill)
		time.Sleep(20 * time.Second)
		for _, e := range open.close(t) {
			if _, replaced := e.Sections["record-view"]; replaced {
				t.Errorf("the open form was replaced: %v", e.Sections)
			}
		}
		for _, name := range []string{"orch1", "node1", "node2", "node3"} {
			s.Start(name)
		}
		time.Sleep(20 * time.Second)
		shows(t, s.submit(formOf(t, page, "record")), "Saved")
		r.holds("k", "much work")
	})
}

func TestFewValuesAtOnce(t *testing.T) {
	slow.Test(t)
	simulate(t, sim.Config{Nodes: 3}, func(t *testing.T, s *site) {
		var uploads sync.WaitGroup
		body, sender := io.Pipe()
		for range 2 {
			stalled := form{action: "record?namespace=default&key=k"}.request("http://127.0.0.1/")
			stalled.Body = body
			uploads.Go(func() { s.do(stalled) })
		}
		time.Sleep(time.Second)
		if w := s.do(httptest.NewRequest("GET", "http://127.0.0.1/data", nil)); w.Code != http.StatusServiceUnavailable {
			t.Errorf("beside two uploads: %d %s", w.Code, w.Body)
		}
		shows(t, s.get(""), "every key can be read and written")
		time.AfterFunc(5*time.Second, func() { sender.Close() })
		shows(t, s.get("data"), "This namespace has no records")
		uploads.Wait()
	})
}
