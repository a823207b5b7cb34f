// Fetches the page again and patches only what changed, so that the reader keeps the scroll
// position, the focus, the selection and the opened sections.
"use strict";

const TIMEOUT_MS = 20000;
const root = document.documentElement;
let timer = 0;
let isFetching = false;

function isSameKind(present, wanted) {
  return present.nodeName === wanted.nodeName && present.id === wanted.id;
}

function patchAttributes(present, wanted) {
  for (const { name } of [...present.attributes]) {
    if (!wanted.hasAttribute(name) && name !== "open") present.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (present.getAttribute(name) !== value && name !== "open") present.setAttribute(name, value);
  }
}

function patch(present, wanted) {
  if (present.nodeType !== Node.ELEMENT_NODE) {
    if (present.nodeValue !== wanted.nodeValue) present.nodeValue = wanted.nodeValue;
    return;
  }
  patchAttributes(present, wanted);
  const byId = new Map([...present.children].filter((child) => child.id).map((child) => [child.id, child]));
  const wantedIds = new Set([...wanted.children].map((child) => child.id));
  for (const [id, child] of byId) {
    if (!wantedIds.has(id)) child.remove();
  }
  let cursor = present.firstChild;
  for (const child of [...wanted.childNodes]) {
    const candidate = child.id ? byId.get(child.id) : cursor;
    byId.delete(child.id);
    const match = candidate && isSameKind(candidate, child) ? candidate : null;
    if (match) patch(match, child);
    if (match && match === cursor) cursor = cursor.nextSibling;
    else present.insertBefore(match ?? document.importNode(child, true), cursor);
  }
  while (cursor) {
    const next = cursor.nextSibling;
    cursor.remove();
    cursor = next;
  }
}

async function refresh() {
  if (isFetching || document.hidden) return;
  isFetching = true;
  // A hung agent must not leave old figures looking current until the request times out.
  const late = setTimeout(() => (root.dataset.link = "lost"), 3 * intervalMs());
  try {
    const options = { headers: { Accept: "text/html" }, signal: AbortSignal.timeout(TIMEOUT_MS + 3 * intervalMs()) };
    const response = await fetch(location.href, options);
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    // A proxy's error page has no such attribute.
    if (!page.body.dataset.refresh) throw new Error(`HTTP ${response.status}`);
    if (page.body.dataset.assets !== document.body.dataset.assets) location.reload();
    const focused = document.activeElement;
    patch(document.body, page.body);
    if (focused !== document.activeElement && focused?.isConnected) focused.focus({ preventScroll: true });
    document.title = page.title;
    root.dataset.link = "live";
  } catch {
    root.dataset.link = "lost";
  } finally {
    clearTimeout(late);
    isFetching = false;
    schedule();
  }
}

function intervalMs() {
  return 1000 * Number(document.body.dataset.refresh);
}

function schedule() {
  clearTimeout(timer);
  timer = setTimeout(refresh, intervalMs());
}

// A hidden tab costs the agent nothing, and catches up when it is shown again.
document.addEventListener("visibilitychange", refresh);

// The agent renders the times, so it needs this browser's zone. Without cookies they stay in UTC.
const zone = `${Intl.DateTimeFormat().resolvedOptions().timeZone ?? ""}:${-new Date().getTimezoneOffset()}`;
document.cookie = `esnode_zone=${zone}; max-age=31536000; samesite=strict`;
if (document.body.dataset.zone !== zone) refresh();
schedule();
