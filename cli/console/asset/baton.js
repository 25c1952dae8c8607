// Keeps a page up to date: replaces changed parts, advances the timers, and dims the page when updates stop.
// Without this script forms still work, and the page reloads every few seconds.
"use strict";
(() => {
  const root = document.documentElement, body = document.body;
  const byId = (id) => document.getElementById(id);
  // The page counts as stale after this long without a heartbeat.
  const OLD_MS = 5000;
  // Upper bound on a pointer press. A press that opens a menu may never send pointerup.
  const PRESS_MS = 3000;
  // Selector for focusable elements.
  const TAKES = "a[href],button,input:not([type=hidden]),select,summary";

  // Use both clocks: the monotonic one stops during sleep, and the wall clock can be set back.
  const clocks = () => [performance.now(), Date.now()];
  // The coordinators' time at the last heartbeat, and the local clocks at that moment.
  let now = Number(body.dataset.now), heard = clocks();
  // The initial request had already failed.
  if (document.querySelector("[data-gone]")) heard = [-Infinity, -Infinity];
  let source = null, pressed = -Infinity;
  const later = new Map();
  // The page's default status text for a lost connection.
  const asking = byId("fault").textContent;

  const since = () => Math.max(...clocks().map((clock, n) => clock - heard[n]));

  // Formats a duration in the same way as the server.
  const length = (ms) => {
    const s = Math.max(0, Math.floor(ms / 1000)), two = (n) => String(n).padStart(2, "0");
    if (s < 3600) return `${Math.floor(s / 60)}:${two(s % 60)}`;
    if (s < 86400) return `${Math.floor(s / 3600)}:${two(Math.floor(s / 60) % 60)}:${two(s % 60)}`;
    return `${Math.floor(s / 86400)} d ${Math.floor((s % 86400) / 3600)} h`;
  };

  const count = () => {
    const at = now + since();
    for (const clock of document.querySelectorAll("[data-since]")) clock.textContent = length(at - clock.dataset.since);
    for (const clock of document.querySelectorAll("[data-until]")) clock.textContent = length(clock.dataset.until - at);
  };

  // Whether the user is editing a field in this part.
  const isTypedIn = (part) =>
    [...part.querySelectorAll("input:not([type=hidden])")].some((field) => field === document.activeElement || field.value !== field.defaultValue);

  const replace = (part, html) => {
    const name = (element) => element.tagName + (element.getAttribute("href") || element.value || "");
    const held = part.contains(document.activeElement) ? name(document.activeElement) : null;
    const opened = [...part.querySelectorAll("details")].map((details) => details.open);
    part.innerHTML = html;
    delete part.dataset.old;
    part.querySelectorAll("details").forEach((details, n) => { details.open = opened[n] ?? details.open; });
    if (held) [...part.querySelectorAll(TAKES)].find((element) => name(element) === held)?.focus({ preventScroll: true });
  };

  // A part's HTML for comparison, ignoring client-side timers and expanded details.
  const said = (part) => {
    for (const clock of part.querySelectorAll("[data-since],[data-until]")) clock.textContent = "";
    for (const details of part.querySelectorAll("details")) details.open = false;
    return part.innerHTML;
  };
  const drawn = (html) => Object.assign(document.createElement("div"), { innerHTML: html });

  // Applies pending updates, but never during a pointer press or while the user is typing.
  const settle = () => {
    if (performance.now() - pressed < PRESS_MS) return;
    for (const [id, html] of later) {
      const part = byId(id);
      if (isTypedIn(part)) {
        part.dataset.old = "";
        continue;
      }
      later.delete(id);
      replace(part, html);
    }
    count();
  };

  const judge = () => {
    if (!body.dataset.live) return;
    const isOld = since() > OLD_MS;
    root.classList.toggle("stale", isOld);
    root.classList.toggle("fresh", !isOld);
    if (!isOld) settle();
  };

  const open = () => {
    if (source || document.hidden || !body.dataset.live) return;
    source = new EventSource(body.dataset.live);
    source.addEventListener("part", (event) => {
      const { id, html } = JSON.parse(event.data), part = byId(id);
      // The page layout has changed since it was loaded.
      if (!part) return location.reload();
      // A new stream resends everything. Keep unchanged parts, with their input and selection.
      if (said(part.cloneNode(true)) !== said(drawn(html))) return later.set(id, html);
      later.delete(id);
      delete part.dataset.old;
    });
    source.addEventListener("beat", (event) => {
      const beat = JSON.parse(event.data);
      now = beat.now;
      heard = clocks();
      document.title = `${beat.title}: Baton`;
      byId("clock").textContent = byId("last").textContent = beat.clock;
      byId("fault").textContent = asking;
      judge();
    });
    source.addEventListener("fault", (event) => {
      const why = JSON.parse(event.data);
      byId("fault").textContent = why ? `${asking} (${why})` : asking;
    });
    source.addEventListener("error", () => {
      byId("fault").textContent = '"baton web" has stopped or is unreachable';
      if (source?.readyState !== EventSource.CLOSED) return;
      source = null;
      setTimeout(open, 2000);
    });
  };

  // Close the stream while the page is hidden.
  document.addEventListener("visibilitychange", () => {
    if (document.hidden) {
      source?.close();
      source = null;
    } else {
      judge();
      open();
    }
  });
  document.addEventListener("pointerdown", () => { pressed = performance.now(); });
  for (const end of ["pointerup", "pointercancel"]) {
    document.addEventListener(end, () => setTimeout(() => { pressed = -Infinity; }));
  }

  // Block form submission on a stale page, also from the keyboard.
  document.addEventListener("submit", (event) => { if (root.classList.contains("stale")) event.preventDefault(); });

  // The button that accepts data loss stays disabled until the name is typed in full.
  for (const field of document.querySelectorAll("input[data-wants]")) {
    const button = field.form.querySelector("button.main");
    const compare = () => { button.disabled = field.value.trim() !== field.dataset.wants; };
    field.addEventListener("input", compare);
    compare();
  }

  byId("last").textContent = byId("clock").textContent;
  judge();
  open();
  setInterval(judge, 250);
})();
