// Repairs a halted failover and moves a site in a real browser against three real coordinators, and checks the
// console's other guarantees.

import assert from "node:assert/strict";
import { readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { DESK, PHONE, excess, faults, launch } from "./page.mjs";
import { MARKUP, World, until } from "./world.mjs";

const TABLET = { width: 1024, height: 768 };
const COORDINATORS = ["c1", "c2", "c3"];
const WHY = "Reason";

let world, browser, page, base, surfaces;

before(async () => {
  world = await World.start();
  surfaces = COORDINATORS.map((name) => world.surface(name));
  browser = await launch();
  page = await open();
}, { timeout: 300_000 });

after(async () => {
  await browser?.close();
  await world?.end();
});

/// Opens a page in a separate browser context.
async function open(options = {}) {
  const context = await browser.newContext({ viewport: DESK, colorScheme: "light", timezoneId: "UTC", ...options });
  context.setDefaultTimeout(60_000);
  return context.newPage();
}

const state = (name, on = page) => on.locator(".page-head .badge", { hasText: name }).waitFor();
const heading = (name, on = page) => on.getByRole("heading", { name }).waitFor();

/// Presses Tab until the focus is on a control whose text or label starts with the name.
async function tabTo(name) {
  await page.waitForLoadState();
  const focused = () => (document.activeElement.labels?.[0] ?? document.activeElement).textContent.trim();
  for (let steps = 0; steps < 120; steps += 1) {
    await page.keyboard.press("Tab");
    if ((await page.evaluate(focused)).startsWith(name)) return;
  }
  assert.fail(`Tab never reaches "${name}"`);
}

/// Follows a link or submits a form by keyboard only.
async function press(name) {
  await tabTo(name);
  await Promise.all([page.waitForEvent("framenavigated"), page.keyboard.press("Enter")]);
}

async function type(name, text) {
  await tabTo(name);
  await page.keyboard.type(text);
}

test("the printed login URL works only once", async () => {
  const address = await world.web();
  assert.equal((await page.goto(address)).status(), 200);
  base = page.url().replace(/\/$/, "");
  await page.getByRole("link", { name: "orders", exact: true }).first().waitFor();
  const again = await open();
  assert.equal((await again.goto(address)).status(), 410);
  // The path prefix alone grants no access.
  assert.equal((await again.goto(new URL("/once/group/orders", address).href)).status(), 404);
  await again.context().close();
});

test("the started run matches the displayed plan, using only the keyboard", async () => {
  await page.goto(`${base}/group/orders`);
  await press("Plan forced failover…");
  await page.getByText("Point of no return").waitFor();
  // Change the group while the plan is displayed.
  world.apply("orders", "orders of both shops", "stateless: true\nrunbooks: { failover: failover.yaml }\n");
  await page.getByLabel(WHY).last().fill("the west has no power");
  await press("Start failover");
  await page.getByText("BTN-0102").first().waitFor();
  assert.deepEqual(world.json("runs", "orders"), []);
  const digest = await page.locator("#digest").first().textContent();
  const steps = await page.locator(".plan-steps h3").allTextContents();
  await press("Start failover");
  await state("Halted");
  const run = world.json("show", "orders-1");
  assert.equal(run.reason, "the west has no power");
  assert.equal(run.digest.slice(0, digest.length), digest);
  assert.deepEqual(run.steps.map((step) => step.name), steps);
  assert.equal(steps[0], MARKUP);
});

test("the overview page shows why a failover halted", async () => {
  await page.goto(`${base}/`);
  await heading("orders: orders-1 is halted");
  await page.getByText("Step 3 of failover on h3: Program exited").waitFor();
  await page.getByRole("link", { name: "Open run" }).click();
  await heading("Program exited with an unexpected code on h3");
  assert.equal((await page.locator("main").innerText()).split("host not found in upstream").length, 2, "the cause appears once");
});

test("markup in names and output stays text, inside SVG too", async () => {
  assert.ok((await page.locator("svg.plot title").allTextContents()).some((title) => title.includes(MARKUP)));
  assert.ok((await page.locator("svg.plot text").allTextContents()).some((text) => text.includes("</title></text>")));
  for (const place of ["/group/archive", "/run/orders-1"]) {
    await page.goto(base + place);
    assert.ok((await page.locator("main").innerText()).includes(MARKUP), place);
    assert.equal(await page.locator("body :is(img, script)").count(), 0, place);
  }
  await page.getByRole("link", { name: "Full output" }).click();
  const said = await page.locator("pre").textContent();
  assert.match(said, /<script>window\.said = 1<\/script>/);
  assert.match(said, /turned \[U\+202E\]around/);
  assert.equal(await page.evaluate(() => window.said), undefined);
});

test("the web UI adds no port, password or secret to coordinators", () => {
  assert.ok(surfaces.every(({ ports }) => ports.length > 0), "listening ports are detected");
  assert.deepEqual(COORDINATORS.map((name) => world.surface(name)), surfaces);
});

test("every page passes layout checks on phone and desktop, in light and dark mode", async () => {
  const places = [
    "/", "/group/orders", "/group/orders/plan/failover", "/group/billing/plan/failover", "/run/orders-1", "/run/orders-1/output?step=3&host=h3",
    "/group/voice/plan/tune", "/site", "/site?from=west&to=east&group=voice", "/runs", "/hosts", "/drills", "/help", "/help/BTN-0101", "/nowhere",
  ];
  for (const colorScheme of ["light", "dark"]) {
    await page.emulateMedia({ colorScheme, reducedMotion: "reduce" });
    for (const viewport of [PHONE, DESK, TABLET]) {
      await page.setViewportSize(viewport);
      for (const place of places) {
        await page.goto(base + place);
        assert.deepEqual(await faults(page), [], `${place} in ${colorScheme} at ${viewport.width} px`);
        if (viewport === PHONE) assert.ok((await excess(page, ["orders", "db2"])) <= 0, `${place} with long names`);
      }
    }
  }
  await page.emulateMedia({ colorScheme: "light" });
  await page.setViewportSize(DESK);
});

test("a printed plan shows its digest and user, and no buttons", async () => {
  await page.goto(`${base}/group/voice/plan/switchover`);
  const [paper, head, start] = [page.locator("p.paper"), page.locator("header.top"), page.getByRole("button", { name: "Start switchover" })];
  const seen = () => Promise.all([paper, head, start].map((part) => part.isVisible()));
  assert.deepEqual(await seen(), [false, true, true]);
  await page.emulateMedia({ media: "print" });
  assert.deepEqual(await seen(), [true, false, false]);
  await page.emulateMedia({ media: "screen" });
});

const clock = () => page.locator("#clock").textContent();

test("the page is marked stale after the machine wakes from sleep", async () => {
  await page.goto(`${base}/run/orders-1`);
  await page.locator("html.fresh").waitFor();
  // Simulate sleep: the wall clock advances while the monotonic clock does not.
  const wakes = () => {
    const asleep = Date.now;
    Date.now = () => asleep() + 3_600_000;
    document.dispatchEvent(new Event("visibilitychange"));
    return document.documentElement.classList.contains("stale");
  };
  assert.equal(await page.evaluate(wakes), true);
  await page.locator("html.fresh").waitFor();
});

test("switching tabs keeps form input and shows no change warning", async () => {
  await page.goto(`${base}/run/orders-1`);
  await page.getByLabel(WHY).fill("asked the network people");
  await page.evaluate(() => {
    for (const hidden of [true, false]) {
      Object.defineProperty(document, "hidden", { configurable: true, get: () => hidden });
      document.dispatchEvent(new Event("visibilitychange"));
    }
  });
  const before = await clock();
  await until("the next heartbeat", async () => (await clock()) !== before);
  assert.equal(await page.getByLabel(WHY).inputValue(), "asked the network people");
  assert.equal(await page.locator("[data-old]").count(), 0);
});

test("the page recovers after a leader crash and is stale while no coordinator responds", async (context) => {
  await page.goto(`${base}/run/orders-1`);
  await page.getByLabel(WHY).fill("typed before");
  const leader = world.killLeader();
  const [killed, shown] = [Date.now(), await clock()];
  await until("the next heartbeat", async () => (await clock()) !== shown);
  const took = Date.now() - killed;
  context.diagnostic(`live again ${took} ms after the leader's death`);
  const sent = [];
  page.on("request", (request) => request.method() === "POST" && sent.push(request.url()));
  const others = COORDINATORS.filter((name) => name !== leader.name).map((name) => world.pid(name, "coordinator.toml"));
  others.forEach((pid) => process.kill(pid, "SIGSTOP"));
  try {
    await page.locator("html.stale").waitFor();
    await page.getByText("not live since").waitFor();
    // A stale page accepts no actions, by mouse or by keyboard.
    const again = page.getByRole("button", { name: "Retry" });
    await again.click({ force: true });
    await again.press("Enter");
  } finally {
    others.forEach((pid) => process.kill(pid, "SIGCONT"));
  }
  await page.locator("html.fresh").waitFor();
  assert.equal(await page.getByLabel(WHY).inputValue(), "typed before", "the page was not left");
  assert.deepEqual(sent, []);
  await leader.restart();
});

test("two simultaneous retries from the page retry the run only once", async () => {
  const [ben, watcher] = [await open(), await open()];
  await ben.goto(await world.web([], world.operator("ben")));
  await ben.goto(new URL("run/orders-1", ben.url()).href);
  await watcher.goto(`${base}/run/orders-1`);
  // As when a context menu opens: the page gets pointerdown but no pointerup.
  await watcher.locator("body").dispatchEvent("pointerdown");
  await page.goto(`${base}/run/orders-1`);
  for (const each of [page, ben]) await each.getByLabel(WHY).fill("name added to /etc/hosts");
  world.write("mended", "");
  const tried = world.lines("tries");
  await Promise.all([press("Retry"), ben.getByRole("button", { name: "Retry" }).click()]);
  // Without a reload: the page follows the run to its end.
  await state("Succeeded", watcher);
  assert.equal(await watcher.getByRole("button", { name: "Retry" }).count(), 0);
  // One request wins, and the other gets an error that there is nothing to retry.
  for (const each of [page, ben]) {
    await each.getByText("Succeeded", { exact: true }).or(each.getByText("BTN-0118")).first().waitFor();
  }
  const retries = world.json("show", "orders-1").history.filter(({ what }) => what.startsWith("retry of"));
  assert.deepEqual([world.lines("tries") - tried, retries.length], [1, 1]);
  for (const each of [ben, watcher]) await each.context().close();
});

test("a halted run is repaired from its timeline by keyboard while the leader is killed", async () => {
  rmSync(join(world.files, "mended"));
  world.apply("tickets", "ticket sales", "stateless: true\nrunbooks: { failover: failover.yaml }\n");
  await page.goto(`${base}/group/tickets/plan/failover`);
  await press("Start failover");
  await state("Halted");
  await page.locator("svg.plot").getByRole("link", { name: "Step 1:" }).click();
  await page.locator("#selected pre", { hasText: "stopped" }).waitFor();
  await press("Step 3: The proxies lead to the new database, h3");
  await page.locator("#selected pre", { hasText: "host not found in upstream" }).waitFor();
  world.write("mended", "");
  await type(WHY, "name added");
  const tried = world.lines("tries"), leader = world.killLeader();
  await press("Retry");
  await state("Succeeded");
  assert.equal(world.lines("tries") - tried, 1);
  await leader.restart();
});

test("a site is moved by keyboard while the leader is killed", async () => {
  world.defineSite();
  await page.goto(`${base}/`);
  await press("Move site…");
  await type("From", "north");
  await type("To", "south");
  await press("Show the plan");
  await type("Leave legacy in north", " ");
  await press("Plan the other groups…");
  await type(WHY, "power work");
  await press("Switch over 2 groups to south");
  await page.getByText("Start the service").waitFor();
  assert.deepEqual(await faults(page), []);
  await type(WHY, "checking stock");
  await press("Pause");
  await press("Resume");
  await page.getByRole("button", { name: "Pause" }).waitFor();
  const leader = world.killLeader();
  world.write("go", "");
  await state("Succeeded");
  assert.equal(readFileSync(join(world.files, "order"), "utf8"), "stop shop\nstop stock\nstart stock\nstart shop\n");
  const moved = world.json("show", "site/north-1");
  assert.deepEqual([moved.started.why, ...moved.groups.map((group) => group.transferred)], ["power work", true, true]);
  await leader.restart();
});

test("a site failover needs the site's name, and its abort a confirmation", async () => {
  const left = ["voice", "archive", "payroll", "portal"].map((group) => `&${group}:except=on`).join("");
  world.apply("ledger", "accounts", world.lossy);
  await page.goto(`${base}/site?from=west&to=east&kind=failover&billing:except=on${left}`);
  const start = page.getByRole("button", { name: "Fail over 1 group to east" });
  assert.equal(await start.count(), 0);
  await press("Plan accepting data loss…");
  assert.equal(await start.isDisabled(), true);
  await page.getByLabel(WHY).fill("flood");
  await page.getByLabel("To accept possible data loss").fill("west");
  await start.click();
  await state("Waiting for an operator");
  await type(WHY, "false alarm");
  await press("Abort…");
  await heading("site/west-2: Abort?");
  await press("Abort");
  await state("Aborted");
});

test("data loss requires typing the group name, and irreversible actions need confirmation", async () => {
  await page.goto(`${base}/group/billing/plan/failover`);
  const [name, start] = [page.getByLabel("type the group name"), page.getByRole("button", { name: "Start failover" })];
  assert.deepEqual([await name.count(), await start.count()], [0, 0]);
  await press("Plan accepting data loss…");
  assert.equal(await start.isDisabled(), true);
  await name.fill("bilinlg");
  assert.equal(await start.isDisabled(), true);
  // The server enforces the confirmation too.
  await start.evaluate((button) => { button.disabled = false; });
  await start.click();
  await page.getByText("BTN-0171").first().waitFor();
  assert.deepEqual(world.json("runs", "billing"), []);
  await name.fill("billing");
  await start.click();
  await state("Halted");
  await page.getByText('accepted data loss by typing "billing"').waitFor();
  await page.getByLabel(WHY).fill("only a trial");
  await press("Abort…");
  await heading("billing-1: Abort?");
  assert.deepEqual(await faults(page), []);
  assert.equal(world.json("show", "billing-1").over, false);
  await press("Abort");
  await state(/Rolled back|Aborted/);
});

test("pages and buttons work without JavaScript", async () => {
  const plain = await open({ javaScriptEnabled: false });
  await plain.goto(`${base}/group/voice/plan/switchover`);
  await plain.getByRole("button", { name: "Start switchover" }).click();
  await state("Succeeded", plain);
  await plain.context().close();
});

test("a switchover meant for later never starts now, with or without JavaScript", async () => {
  const runs = world.json("runs", "voice").length;
  const day = new Date(Date.now() + 3 * 86_400_000).toISOString().slice(0, 10);
  for (const javaScriptEnabled of [true, false]) {
    const own = await open({ javaScriptEnabled });
    const [time, button] = [own.getByLabel("Start at"), (name) => own.getByRole("button", { name })];
    await own.goto(`${base}/group/voice/plan/switchover`);
    await time.fill(`${day} 02:`);
    // The script removes the start button as soon as an option changes.
    await button(javaScriptEnabled ? "Plan again" : "Start switchover").click();
    await own.getByText("is incomplete or invalid").waitFor();

    await own.goto(`${base}/group/voice/plan/switchover`);
    await time.fill(`${day} 02:00`);
    await button("Plan again").click();
    await button("Schedule switchover").waitFor();
    await own.goBack();
    // Some browsers restore the time, without an input event.
    await time.evaluate((field, value) => { field.value = value; }, `${day} 02:00`);
    await button("Start switchover").click();
    await own.getByText("the options differ").waitFor();
    await own.context().close();
  }
  assert.equal(world.json("runs", "voice").length, runs);
});

test("typed inputs reach the run, and a changed form cannot start the old plan", async () => {
  assert.equal((await page.goto(`${base}/group/voice/plan/tune`)).status(), 200);
  assert.equal(await page.getByRole("alert").count(), 0);
  await page.getByLabel("member").selectOption("db1");
  await page.getByLabel("verify").uncheck();
  await page.getByLabel("workers").fill("8");
  await page.getByLabel("tables").fill("a,b\nc");
  await press("Show the plan");
  await page.waitForLoadState();
  await page.getByLabel("mode").selectOption("fast");
  assert.equal(await page.getByRole("button", { name: "Start tune" }).count(), 0);
  await press("Plan again");
  await press("Start tune");
  await state("Succeeded");
  assert.deepEqual(world.json("show", "voice-2").inputs, { member: "db1", mode: "fast", verify: false, workers: 8, tables: ["a,b", "c"] });
});

test("start buttons follow the access file", async () => {
  world.write("access.yaml", "access:\n  shift: { role: operator, runbooks: [tune] }\n");
  world.json("apply", join(world.files, "access.yaml"), "--reason", "restrict the shift");
  const shift = await open();
  await shift.goto(await world.web([], world.operator("shift")));
  const own = shift.url();
  for (const [plan, isAllowed] of [["switchover", false], ["tune?input.member=db1", true]]) {
    await shift.goto(`${own}group/voice/plan/${plan}`);
    assert.equal(await shift.getByRole("button", { name: "Start" }).isEnabled(), isAllowed, plan);
  }
  await shift.context().close();
});

test("the wall display is a single page without user names", async () => {
  await page.goto(await world.web(["--wall"]));
  const wall = world.children.at(-1);
  await page.locator("html.fresh").waitFor();
  assert.deepEqual(await faults(page), []);
  assert.equal(await page.locator("a, button, input").count(), 0);
  assert.doesNotMatch(await page.locator("main").textContent(), /operator|ben|nginx/);
  wall.kill("SIGKILL");
  await page.getByText('"baton web" has stopped').waitFor();
});
