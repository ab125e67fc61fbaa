package console_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"

	"github.com/kvasirdb/kvasir/internal/test/harness/slow"
)

// tab is a page in Chromium. Exceptions, errors and violations of the policy fail the test.
type tab struct {
	t   *testing.T
	ctx context.Context
	// cutOff is set when requests begin to fail on purpose, as they do at the end of the test.
	cutOff atomic.Bool
}

func openTab(t *testing.T) *tab {
	t.Helper()
	slow.Test(t)
	path, err := exec.LookPath("chromium")
	if err != nil {
		t.Skip("needs chromium: make test-console")
	}
	t.Parallel()
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(path), chromedp.NoSandbox, chromedp.IgnoreCertErrors, chromedp.DisableGPU,
		chromedp.Flag("host-resolver-rules", "MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"))
	allocator, closeBrowser := chromedp.NewExecAllocator(context.Background(), options...)
	ctx, closeTab := chromedp.NewContext(allocator)
	b, messages, read := &tab{t: t, ctx: ctx}, chromedp.Console(ctx), make(chan struct{})
	go func() {
		defer close(read)
		for m, err := range messages {
			if err != nil {
				return
			}
			if m.Type == chromedp.ConsoleException || !b.cutOff.Load() && t.Context().Err() == nil {
				t.Errorf("the browser says: %v", m)
			}
		}
	}()
	t.Cleanup(func() {
		closeTab()
		closeBrowser()
		<-read
	})
	return b
}

func (b *tab) do(steps ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, patience)
	defer cancel()
	if err := chromedp.Do(ctx, steps...); err != nil {
		b.t.Fatal(err)
	}
}

// until waits until an expression is true, without loading the page again, and returns how long that took.
func (b *tab) until(expression string) time.Duration {
	b.t.Helper()
	began := time.Now()
	for ; time.Since(began) < patience; time.Sleep(50 * time.Millisecond) {
		if ok, _ := chromedp.Run(b.ctx, chromedp.Evaluate[bool]("Boolean("+expression+")")); ok { // it fails while a page is loading
			return time.Since(began)
		}
	}
	b.t.Fatalf("not true: %s; the page says:\n%s", expression, b.text())
	return 0
}

func (b *tab) text() string {
	text, _ := chromedp.Run(b.ctx, chromedp.Evaluate[string]("document.body.innerText"))
	return text
}

func (b *tab) reads(text string) time.Duration {
	b.t.Helper()
	return b.until(fmt.Sprintf("document.readyState === 'complete' && document.body.textContent.includes(%q)", text))
}

func (b *tab) has(selector string) {
	b.t.Helper()
	b.until(fmt.Sprintf("document.querySelector(%q)", selector))
}

func (b *tab) visit(address, text string) {
	b.t.Helper()
	b.do(chromedp.Navigate(address))
	b.reads(text)
}

// check looks at the page in three widths: nothing may stick out. It keeps the pictures that are asked for. doc is the name of one for
// the manual, or "".
func (b *tab) check(name, doc string) {
	b.t.Helper()
	for _, width := range []int64{390, 1920, 1280} {
		b.do(chromedp.EmulateViewport(width, 700))
		if wide, err := chromedp.Run(b.ctx, chromedp.Evaluate[int64]("document.documentElement.scrollWidth")); err != nil || wide > width {
			b.t.Errorf("%s is %d pixels wide in a window of %d (%v)", name, wide, width, err)
		}
		b.picture(os.Getenv("KVASIR_CONSOLE_PICTURES"), fmt.Sprintf("%s-%d.png", name, width), map[int64]string{390: "dark", 1280: "light", 1920: "dark"}[width], chromedp.FullScreenshot(100))
	}
	if doc != "" {
		b.picture(os.Getenv("KVASIR_CONSOLE_DOCS"), "console-"+doc+".png", "light", chromedp.FullScreenshot(100))
	}
}

// documents keeps the top of a long page for the manual.
func (b *tab) documents(doc string, height int64) {
	b.t.Helper()
	b.do(chromedp.EmulateViewport(1280, height))
	b.picture(os.Getenv("KVASIR_CONSOLE_DOCS"), "console-"+doc+".png", "light", chromedp.CaptureScreenshot())
}

func (b *tab) picture(dir, name, scheme string, shot chromedp.Action[[]byte]) {
	b.t.Helper()
	if dir == "" {
		return
	}
	_, err := chromedp.Call(b.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}}})
	var png []byte
	if err == nil {
		png, err = chromedp.Run(b.ctx, shot)
	}
	if err == nil {
		err = os.MkdirAll(dir, 0o755)
	}
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, name), png, 0o644)
	}
	if err != nil {
		b.t.Fatal(err)
	}
}
