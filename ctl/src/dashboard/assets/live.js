// Keeps a page current. The server sends the whole page as HTML; only the nodes that differ change, so that focus, open forms,
// typed text and scroll positions stay. Links and forms work without this script.
"use strict";

function copyAttributes(old, next) {
  for (const { name } of [...old.attributes]) {
    if (name !== "open" && !next.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
}

// An element with an id is reused only for the same id: an open form must not become that of another action.
function fits(old, next) {
  return old.nodeName === next.nodeName && old.id === next.id;
}

function morph(old, next) {
  if (old.isEqualNode(next)) return;
  if (old.nodeType !== Node.ELEMENT_NODE) {
    old.nodeValue = next.nodeValue;
    return;
  }
  copyAttributes(old, next);
  const wanted = new Set([...next.children].map((child) => child.id));
  let at = old.firstChild;
  for (const child of [...next.childNodes]) {
    // Moving a node would take its focus, so the nodes before its match are removed instead.
    let match = at;
    while (match && !fits(match, child) && (child.id || (match.id && !wanted.has(match.id)))) match = match.nextSibling;
    if (match && fits(match, child)) {
      while (at !== match) {
        const passed = at;
        at = at.nextSibling;
        passed.remove();
      }
      morph(match, child);
      at = match.nextSibling;
    } else {
      old.insertBefore(child, at);
    }
  }
  while (at) {
    const passed = at;
    at = at.nextSibling;
    passed.remove();
  }
}

// The command of `Scale` ends with the number in its field.
function showCommands() {
  for (const field of document.querySelectorAll("input[type=number]")) {
    const line = field.form.querySelector(".line");
    const text = line.textContent.replace(/\S*$/, field.value || "N");
    if (text !== line.textContent) line.textContent = text;
  }
}

// An update could move a button between the aim and the click, or put another button in its place. So it waits while a control is
// pressed, and for a moment after the mouse has moved on one.
const CONTROLS = ":is(a, button, summary)";
const AIM_MS = 1000;
let aimTimer = null;
let waitingPage = null;

function showWaitingPage() {
  if (waitingPage === null || aimTimer !== null) return;
  const page = document.getElementById("page");
  const next = page.cloneNode(false);
  next.innerHTML = waitingPage;
  waitingPage = null;
  morph(page, next);
  showCommands();
  document.documentElement.dataset.live = "true";
}

function holdUpdates() {
  clearTimeout(aimTimer);
  aimTimer = setTimeout(() => {
    aimTimer = null;
    if (document.querySelector(CONTROLS + ":active")) holdUpdates();
    showWaitingPage();
  }, AIM_MS);
}

let source = null;

// A browser has six connections for all tabs of a site, so a hidden tab gives its own up.
function connect() {
  source?.close();
  if (document.hidden) return;
  const here = location.pathname.split("/").pop() + location.search;
  const offline = document.getElementById("offline");
  source = new EventSource("live?of=" + encodeURIComponent(here));
  source.onerror = () => (offline.hidden = false);
  source.onmessage = (event) => {
    offline.hidden = true;
    waitingPage = JSON.parse(event.data);
    showWaitingPage();
  };
}

document.addEventListener("visibilitychange", connect);
addEventListener("pagehide", () => source?.close());
document.addEventListener("input", showCommands);
for (const type of ["pointermove", "pointerdown", "pointerup"]) {
  document.addEventListener(type, (event) => event.target.closest?.(CONTROLS) && holdUpdates());
}
document.addEventListener("keydown", (event) => {
  const open = document.querySelector("details.action[open]");
  if (event.key === "Escape" && open) {
    open.open = false;
    open.querySelector("summary").focus();
  }
});
connect();
