package console_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/kvasirdb/kvasir/client"
)

// click clicks a link or a button, and waits for the next page to have a text.
func (b *tab) click(selector, text string) {
	b.t.Helper()
	b.until("window.before = true")
	b.do(chromedp.Click(selector))
	b.until("!window.before")
	b.reads(text)
}

// typeAtEnd types into a field, after what it has.
func (b *tab) typeAtEnd(selector, text string) {
	b.t.Helper()
	b.until(fmt.Sprintf("(e => { e.focus(); e.setSelectionRange(e.value.length, e.value.length); return true })(document.querySelector(%q))", selector))
	b.do(chromedp.KeyEvent(text))
}

func TestBrowserData(t *testing.T) {
	b := openTab(t)
	rig, _ := start(t, "--nodes", "1")
	rig.kvctl("namespace", "create", "shop", "--conditional")
	db, err := client.New(t.Context(), []string{rig.process("node1").ClientAddr}, client.WithTimeout(patience))
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	r, base := records{&site{t: t}, db, "shop"}, rig.pages("node1")
	const save, settings = ".editor button", "{\n  \"currency\": \"EUR\",\n  \"free_shipping_from\": 50\n}\n"
	r.put("config", settings, client.TTL(36*time.Hour))
	r.put("logo.png", "\x89PNG\r\n\x1a\n\x00\x00\x00\rIHDR"+strings.Repeat("\x00\xfe", 200<<10))
	r.put("session/7f3a", `{"user": "alice", "cart": ["tea", "kettle"]}`, client.TTL(30*time.Minute))
	for i := range 60 {
		r.put(fmt.Sprintf("user/%03d", i+1), fmt.Sprintf(`{"name": "Customer %d", "orders": %d}`, i+1, i*7%12))
	}

	// From the namespaces to a prefix, over its pages, and to a record.
	b.visit(base+"namespaces", "shop")
	b.click("a[href='data?namespace=shop']", "50 records on this page")
	b.check("data", "")
	b.documents("data", 640)
	b.typeAtEnd("[name=prefix]", "user/")
	b.click("form button", "user/050")
	hides(t, b.text(), "config", "user/051")
	b.click("[rel=next]", "10 records on this page")
	b.click(".records a", "user/051")
	b.do(chromedp.Click(".delete summary"))
	b.click(".delete button", "Deleted user/051")
	r.holds("user/051", "none")

	// A change of somebody else is shown, and what was typed stays.
	b.visit(base+"record?namespace=shop&key=config", "in 1 d 11 h")
	b.check("record", "record")
	b.typeAtEnd("textarea", "mine")
	r.put("config", "theirs", client.TTL(time.Hour))
	b.click(save, "The record has changed since you opened it")
	b.check("record-conflict", "")
	before := r.holds("config", "theirs")
	b.click(save, "Saved.")
	if after := r.holds("config", settings+"mine"); !after.ExpiresAt.Equal(before.ExpiresAt) {
		t.Errorf("it expired at %v, and now at %v", before.ExpiresAt, after.ExpiresAt)
	}

	// The browser changes no byte that was not typed, and runs none.
	for _, value := range []string{"\n\nfirst\t \u00a0e\u0301 😀\u00a0", "one\r\ntwo\r\n", "\r\x00\xff\n\r\n\\x41\ufeff", "</textarea>" + markup + "&amp;"} {
		r.put("\x01"+markup+"\xff", value)
		b.visit(base+"data?namespace=shop", "onerror")
		b.click(".records a", "Download")
		b.typeAtEnd("textarea", " !")
		b.click(save, "Saved.")
		r.holds("\x01"+markup+"\xff", value+" !")
		b.until("!document.querySelector('main img') && document.title === 'Data · Kvasir'")
	}

	// A new record from a file, with an expiry.
	file := filepath.Join(t.TempDir(), "value")
	if err := os.WriteFile(file, []byte("\x00\r\n\xff"), 0o600); err != nil {
		t.Fatal(err)
	}
	b.visit(base+"data?namespace=shop&prefix=new/", "No key begins with new/")
	b.click(".title a", "New record")
	b.check("record-new", "")
	b.typeAtEnd("[name=key]", "größe")
	b.typeAtEnd("[name=ttl]", "10m")
	b.do(chromedp.SetUploadFiles("[name=file]", []string{file}))
	b.click(save, "Saved.")
	b.check("record-binary", "")
	if v := r.holds("new/größe", "\x00\r\n\xff"); v.ExpiresAt.IsZero() {
		t.Error("it does not expire")
	}

	r.put(strings.Repeat("long", 1024), strings.Repeat("wide", 1<<10))
	b.visit(base+"data?namespace=shop&prefix=lo", "logo.png")
	b.check("data-long", "")
	b.click(".records a", "too large to edit here")
	b.check("record-large", "")
	b.visit(base+"record?namespace=shop&key="+strings.Repeat("long", 1024), "Download")
	b.check("record-long", "")
	b.visit(rig.pages("orch1")+"data", "The nodes show the records")
	b.check("data-orchestrator", "")
	b.click("main .button", "This namespace has no records yet")
	b.do(chromedp.SendKeys("[name=namespace]", "s"))
	b.reads("user/001")
}
