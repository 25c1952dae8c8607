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
  const TAKES = "a[href],button,input:not([type=hidden]),select,textarea,summary";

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
    const s = Math.max(0, Math.floor(ms / 1000));
    const units = [[86400, "d", 3600, "h"], [3600, "h", 60, "min"], [60, "min", 1, "s"]].find(([size]) => s >= size);
    if (!units) return `${s}\u00a0s`;
    const [size, unit, smallSize, smallUnit] = units, rest = Math.floor((s % size) / smallSize);
    return `${Math.floor(s / size)}\u00a0${unit}` + (rest ? ` ${rest}\u00a0${smallUnit}` : "");
  };

  const count = () => {
    const at = now + since();
    for (const clock of document.querySelectorAll("[data-since]")) clock.textContent = length(at - clock.dataset.since);
    for (const clock of document.querySelectorAll("[data-until]")) clock.textContent = length(clock.dataset.until - at);
  };

  const isChanged = (field) => field.options
    ? field.selectedIndex > 0 && !field.selectedOptions[0].defaultSelected
    : field.type === "checkbox" ? field.checked !== field.defaultChecked : field.value !== field.defaultValue;
  const isEdited = (form) =>
    [...form.querySelectorAll("input:not([type=hidden]),select,textarea")].some((field) => field === document.activeElement || isChanged(field));

  // A control is updated in place only if it keeps its meaning, so that the focus never moves to another command.
  const identity = (node) => [node.nodeName, ...["id", "href", "name", "value"].map((name) => node.getAttribute?.(name))].join(" ");

  // Changes only the nodes that differ, which keeps the focus, selected text, open menus and expanded details.
  const patch = (parent, wanted) => {
    const [shown, next] = [[...parent.childNodes], [...wanted.childNodes]];
    shown.slice(next.length).forEach((node) => node.remove());
    next.forEach((node, n) => {
      const old = shown[n];
      if (!old) return parent.append(node);
      if (old.isEqualNode(node)) return;
      if (!old.attributes || old.nodeName === "FORM" || identity(old) !== identity(node)) return old.replaceWith(node);
      for (const name of new Set([...old.getAttributeNames(), ...node.getAttributeNames()])) {
        if (name === "open") continue;
        if (node.hasAttribute(name)) old.setAttribute(name, node.getAttribute(name));
        else old.removeAttribute(name);
      }
      patch(old, node);
    });
  };

  // Returns false, and changes nothing, if the update would change a form that the user is filling in.
  const update = (part, html) => {
    const wanted = Object.assign(document.createElement("div"), { innerHTML: html });
    const copyIn = (parent, form) => [...parent.querySelectorAll("form")].find((other) => other.isEqualNode(form));
    const edited = [...part.querySelectorAll("form")].filter(isEdited);
    if (!edited.every((form) => copyIn(wanted, form))) return false;
    const focused = part.contains(document.activeElement) && document.activeElement;
    patch(part, wanted);
    for (const form of edited) if (!form.isConnected) copyIn(part, form).replaceWith(form);
    if (focused && focused !== document.activeElement) {
      const isSame = (element) => identity(element) === identity(focused) && (element.href || element.textContent === focused.textContent);
      (focused.isConnected ? focused : [...part.querySelectorAll(TAKES)].find(isSame))?.focus({ preventScroll: true });
    }
    return true;
  };

  // Applies pending updates, but never during a pointer press.
  const settle = () => {
    if (performance.now() - pressed < PRESS_MS) return;
    for (const [id, html] of later) {
      const isUpdated = update(byId(id), html);
      byId(id).toggleAttribute("data-old", !isUpdated);
      if (isUpdated) later.delete(id);
    }
    count();
  };

  const judge = () => {
    if (!body.dataset.live) return;
    const isOld = since() > OLD_MS;
    if (!isOld) settle();
    // Without a quorum, updates still arrive, but hold a coordinator's last known state.
    const banner = document.querySelector("[data-stale]");
    if (banner) byId("last").textContent = banner.dataset.stale;
    root.classList.toggle("stale", isOld || !!banner);
    root.classList.toggle("fresh", !isOld && !banner);
  };

  const open = () => {
    if (source || document.hidden || !body.dataset.live) return;
    source = new EventSource(body.dataset.live);
    source.addEventListener("part", (event) => {
      const { id, html } = JSON.parse(event.data), part = byId(id);
      // The page layout has changed since it was loaded.
      if (!part) return location.reload();
      later.set(id, html);
    });
    source.addEventListener("beat", (event) => {
      const beat = JSON.parse(event.data);
      now = beat.now;
      heard = clocks();
      document.title = `${beat.title} · Baton`;
      byId("clock").textContent = byId("last").textContent = beat.clock;
      byId("fault").textContent = asking;
      judge();
    });
    source.addEventListener("fault", (event) => {
      const why = JSON.parse(event.data);
      byId("fault").textContent = why ? `${asking} (${why})` : asking;
    });
    source.addEventListener("error", () => {
      byId("fault").textContent = '"baton web" has stopped or is unreachable, or you must sign in again';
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
    const button = field.form.querySelector("button[name=plan]");
    const compare = () => { button.disabled = field.value.trim() !== field.dataset.wants; };
    field.addEventListener("input", compare);
    compare();
  }

  // The server refuses to start a plan with changed options. Say so at once.
  for (const options of document.querySelectorAll("[data-options]")) {
    options.addEventListener("input", () => {
      document.querySelector("[data-start]")?.replaceChildren("The options have changed. Plan again to start with them.");
    });
  }

  byId("last").textContent = byId("clock").textContent;
  judge();
  open();
  setInterval(judge, 250);
})();
