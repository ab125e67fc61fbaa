package console_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/chromedp"
)

func TestBrowserPages(t *testing.T) {
	b := openTab(t)
	r, welcome := start(t, "--orchestrators", "3")
	base := r.pages("node1")
	if first := strings.Split(welcome, "\n")[1]; !strings.HasSuffix(first, base) {
		t.Errorf("kvctl dev says %q, want the address %s", first, base)
	}
	r.kvctl("namespace", "create", "orders", "--conditional", "--feed", "24h")
	r.kvctl("config", "set", "auto_scaling_group.max_capacity", "9")
	r.background("bench", "-n", "default", "--target", "400", "--threads", "2", "--records", "4", "--reads", "0.9", "--duration", "2m")

	b.visit(r.pages("orch2"), "every key can be read and written")
	b.check("now", "")
	b.visit(base+"request", "Follow a request")
	b.check("request-empty", "")
	b.do(chromedp.Click("button[value=put]"))
	b.reads("The same put with another W")
	b.check("request-put", "request")
	b.do(chromedp.SetValue("[name=key]", markup), chromedp.SetValue("[name=value]", markup), chromedp.Click("button[value=put]"))
	b.reads("the put of " + markup)
	b.do(chromedp.Focus("[name=key]"), chromedp.KeyEvent("\r")) // Enter reads
	b.reads("the get of " + markup)
	b.until(fmt.Sprintf("!document.querySelector('main img') && document.querySelector('.value').textContent === %q", markup))
	b.check("request-get", "")
	b.visit(base+"capacity", "and wants 3")
	b.do(chromedp.Click("#capacity-whatif button"))
	b.reads("node hours")
	b.check("capacity", "capacity")

	// By keyboard: the field keeps its focus while the page changes around it.
	b.visit(base+"ring", "every key has enough replicas")
	b.do(chromedp.SendKeys("[name=key]", markup))
	b.until(fmt.Sprintf("document.querySelector('#place').textContent.includes('onerror') && document.activeElement.value === %q", markup))
	b.do(chromedp.SendKeys("[value=node2]", " "))
	b.reads("without node2, every key could still be read and written")
	b.do(chromedp.SendKeys("[value=z1]", " "))
	b.reads("without node2 and zone z1, some keys could not be read or written")
	b.has("circle.failing")
	b.check("ring-off", "")
	b.visit(base+"namespaces", "conditional, a feed of 24h")
	b.check("namespaces", "namespaces")

	b.visit(base, "every key can be read and written")
	r.kvctl("dev", "kill", "node3")
	t.Logf("the open page said after %s that a node was killed", b.reads("node3 is down; every key can be read and written"))
	b.reads("unless node3 returns within")
	b.check("now-degraded", "now")
	r.kvctl("dev", "kill", "orch1", "orch2")
	b.reads("the orchestrators have no leader")
	b.reads("node3 is down")
	b.check("now-leaderless", "")

	b.cutOff.Store(true)
	r.kvctl("dev", "kill", "node1")
	b.reads("node1 does not answer, or no longer lets you in")
	b.has("body.old")
	b.check("now-gone", "")
}

func TestBrowserRingChange(t *testing.T) {
	b := openTab(t)
	r, _ := start(t)
	r.kvctl("dev", "add")
	b.visit(r.console()+"ring?key=greeting", "node4")
	r.kvctl("ring", "apply", "--add", "node4", "--yes")
	r.kvctl("dev", "pause", "node4") // or a page that is slow could miss all moves
	b.has("circle.moving")
	b.has("#ring-moves progress")
	b.check("ring-moving", "")
	r.kvctl("dev", "resume", "node4")
	b.reads("No slot is moving")
	b.until("!document.querySelector('circle.moving') && document.querySelector('circle[data-node=node4]')")
	b.check("ring", "ring")

	// The slots of all nodes lie on the same circles, and yet the mouse finds each node by its own.
	const slotOfNode4 = `(() => {
		const box = document.querySelector("figure.ring svg").getBoundingClientRect(), radius = box.width * 83 / 200;
		for (let angle = 0; angle < 7; angle += 0.002) {
			const at = [Math.round(box.x + box.width / 2 + radius * Math.cos(angle)), Math.round(box.y + box.height / 2 + radius * Math.sin(angle))];
			const found = document.elementFromPoint(...at);
			if (found && found.getAttribute("data-node") === "node4") (window.hits ||= []).push(at);
			else if (found && found.getAttribute("data-node")) window.other = true;
		}
		return window.other ? window.hits[window.hits.length >> 1] : [];
	})()`
	at, err := chromedp.Run(b.ctx, chromedp.Evaluate[[]float64](slotOfNode4))
	if err != nil || len(at) != 2 {
		t.Fatalf("no slot of node4 beside those of others: %v, %v", at, err)
	}
	b.do(chromedp.MouseClickXY(at[0], at[1]))
	b.reads("without node4, every key could still be read and written")
	b.do(chromedp.Focus("[value=node2]"))
	const onlyNode2 = "document.querySelector('.pointing circle.pointed[data-node=node2]') && !document.querySelector('circle.pointed:not([data-node=node2])')"
	b.until(onlyNode2)

	// An update may shift the page under a mouse that rests. That takes nothing from the keyboard.
	b.until("(document.addEventListener('pointerover', () => window.shifted = true), document.body.style.paddingLeft = '100vw')")
	b.until("window.shifted && " + onlyNode2)
}

func TestBrowserRights(t *testing.T) {
	b := openTab(t)
	r, token := startSecure(t)
	r.kvctl("user", "grant", "alice", "operate")
	if _, err := chromedp.Call(b.ctx, network.SetExtraHTTPHeaders, network.SetExtraHTTPHeadersParams{Headers: network.Headers{"Authorization": "Bearer " + token}}); err != nil {
		t.Fatal(err)
	}
	b.visit(r.pages("node1")+"namespaces", "salaries")
	b.reads("alice at node1")
	r.kvctl("user", "revoke", "alice", "operate")
	b.reads("1 namespace")
	b.reads("user alice may not operate the cluster")
	hides(t, b.text(), "salaries", "default")
	b.check("namespaces-of-a-user", "")
	b.visit(r.pages("node1"), "This page cannot be shown now")
	b.check("now-refused", "")

	// Records go with the right, too.
	r.kvctl("put", "-n", "shop", "price", "seven")
	b.visit(r.pages("node1")+"record?namespace=shop&key=price", "seven")
	b.check("record-of-a-reader", "")
	r.kvctl("user", "revoke", "alice", "read", "-n", "shop")
	b.reads("user alice may not read namespace shop")
	hides(t, b.text(), "seven")
	r.kvctl("user", "grant", "alice", "read", "-n", "shop")
	b.reads("seven")

	// A form goes and comes with the right.
	b.visit(r.pages("node1")+"request", "Follow a request")
	r.kvctl("user", "revoke", "alice", "read", "-n", "shop")
	b.reads("there is no namespace that you may use")
	b.until("!document.querySelector('form')")
	r.kvctl("user", "grant", "alice", "read", "-n", "salaries")
	b.reads("salaries")
}

func TestBrowserManyNodes(t *testing.T) {
	b := openTab(t)
	for name, base := range map[string]string{"60": serveLarge(t, 60, 1024), "60-faults": serveLarge(t, 60, 1024, 7, 14, 45)} {
		for page, text := range map[string]string{"": "12 of 60 nodes", "ring": "node60", "capacity": "wants 60", "namespaces": "41.0 GiB"} {
			b.visit(base+page, text)
			b.check(name+"-"+page, "")
		}
	}
}
