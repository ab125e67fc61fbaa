// Keeps a page of the console up to date. The server draws and escapes everything; this only puts it in place.

/** How long the server may be silent before the page says that it is old, in milliseconds. */
const timeout = 5000;

const { page, server } = document.body.dataset;
/** @type {EventSource | undefined} */
let stream;
let timer = 0;
let heard = new Date();
/** The node that the viewer points at. */
let pointed = "";

/**
 * Makes the children of an element like those of another. What stays keeps its focus, its selection and what was typed.
 * @param {Element} shown
 * @param {ParentNode} wanted
 */
function adopt(shown, wanted) {
  const children = [...wanted.childNodes];
  children.forEach((next, i) => {
    const old = shown.childNodes[i];
    if (!old) {
      shown.append(next);
    } else if (old.nodeName !== next.nodeName || otherControl(old, next)) {
      old.replaceWith(next);
    } else if (old instanceof Element && next instanceof Element) {
      old.getAttributeNames().filter((name) => !next.hasAttribute(name)).forEach((name) => old.removeAttribute(name));
      for (const { name, value } of next.attributes) {
        if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      }
      adopt(old, next);
    } else if (old.nodeValue !== next.nodeValue) {
      old.nodeValue = next.nodeValue;
    }
  });
  while (shown.childNodes.length > children.length) shown.childNodes[children.length].remove();
}

/**
 * A tick must not pass to another node when the list of nodes changes.
 * @param {Node} old
 * @param {Node} next
 */
function otherControl(old, next) {
  return old instanceof HTMLInputElement && next instanceof HTMLInputElement && old.type === "checkbox" && old.value !== next.value;
}

/** @param {ParentNode} within */
function showLocalTimes(within) {
  for (const time of within.querySelectorAll("time")) {
    const at = new Date(time.dateTime);
    const today = at.toDateString() === new Date().toDateString();
    const year = at.getFullYear() === new Date().getFullYear() ? undefined : "numeric";
    time.textContent = at.toLocaleString([], { hour: "2-digit", minute: "2-digit", hourCycle: "h23", ...(today ? { second: "2-digit" } : { month: "short", day: "numeric", year }) });
  }
}

/** @param {string} node */
function point(node) {
  pointed = node;
  document.body.classList.toggle("pointing", node !== "");
  for (const e of document.querySelectorAll("[data-node]")) e.classList.toggle("pointed", nodeOf(e) === node);
}

/**
 * @param {string} text
 * @param {boolean} old whether what the page shows may no longer be true
 */
function announce(text, old) {
  const banner = document.getElementById("connection");
  if (banner && banner.textContent !== text) banner.textContent = text;
  document.body.classList.toggle("old", old);
}

/**
 * @param {number} millis
 * @param {() => void} then
 */
function after(millis, then) {
  clearTimeout(timer);
  timer = window.setTimeout(then, millis);
}

function stop() {
  clearTimeout(timer);
  if (stream) stream.close();
}

/** @param {MessageEvent<string>} event */
function update(event) {
  /** @type {{sections: Record<string, string>, pause_ms?: number}} */
  const { sections, pause_ms: pause } = JSON.parse(event.data);
  // The stream does not draw forms and their results, so a page that could not be shown is loaded again. That repeats no put.
  if (sections.notice === "" && document.querySelector("#notice h1")) {
    location.replace(location.pathname + location.search);
    return;
  }
  for (const [id, html] of Object.entries(sections)) {
    const section = document.getElementById(id);
    const { body } = new DOMParser().parseFromString(html, "text/html");
    showLocalTimes(body);
    if (section) adopt(section, body);
  }
  if (pointed) point(pointed);
  heard = new Date();
  if (pause) {
    stop();
    announce(`Many people are looking, so this page is updated only every ${pause / 1000} s.`, false);
    after(pause, follow);
  } else {
    announce("", false);
    after(timeout, markStale);
  }
}

function markStale() {
  announce(`${server} does not answer, or no longer lets you in. This page shows what was true at ${heard.toLocaleTimeString()}.`, true);
  follow();
}

/** Opens the stream of updates again. A hidden page has none, so that it costs the cluster nothing. */
function follow() {
  stop();
  if (document.hidden) return;
  stream = new EventSource(`live/${page}${location.search}`);
  stream.onmessage = update;
  stream.onerror = () => {
    stop();
    after(1000, markStale);
  };
  after(timeout, markStale);
}

/** @param {HTMLFormElement} form */
function apply(form) {
  const query = new URLSearchParams();
  new FormData(form).forEach((value, name) => value && query.append(name, String(value)));
  history.replaceState(null, "", `?${query}`);
  follow();
}

/**
 * @param {Event} event
 * @param {string} selector
 */
const targetOf = (event, selector) => (event.target instanceof Element ? event.target.closest(selector) : null);

/** @param {Element | null} element */
const nodeOf = (element) => (element && element.getAttribute("data-node")) || "";

/** @param {Event} event */
function copy(event) {
  const code = targetOf(event, "code");
  const selection = getSelection();
  if (!code || !selection) return;
  selection.selectAllChildren(code);
  if (!navigator.clipboard) return; // a page of another machine has none without TLS
  navigator.clipboard.writeText(code.textContent || "").then(() => {
    code.classList.add("copied");
    setTimeout(() => code.classList.remove("copied"), 1500);
  }, () => undefined);
}

for (const type of ["input", "submit"]) {
  document.addEventListener(type, (event) => {
    const form = targetOf(event, "form[data-live]");
    if (!(form instanceof HTMLFormElement)) return;
    event.preventDefault();
    apply(form);
  });
}
document.addEventListener("change", (event) => {
  const select = targetOf(event, "select[data-submit]");
  if (select instanceof HTMLSelectElement && select.form) select.form.submit();
});
// Not pointerover, which also fires when an update shifts the page under a mouse that rests.
for (const type of ["pointermove", "pointerdown", "focusin"]) {
  document.addEventListener(type, (event) => {
    const node = nodeOf(targetOf(event, "[data-node]:not(.down)"));
    if (node !== pointed) point(node);
  });
}
document.addEventListener("click", (event) => {
  copy(event);
  const node = nodeOf(targetOf(event, "circle[data-node]"));
  for (const box of document.querySelectorAll("input")) {
    if (box.name === "off" && box.value === node) box.click();
  }
});
document.addEventListener("keydown", (event) => event.key === "Enter" && copy(event));
document.addEventListener("visibilitychange", () => {
  if (Date.now() - heard.getTime() > timeout) document.body.classList.add("old");
  follow();
});

document.body.classList.add("scripted");
showLocalTimes(document);
follow();
