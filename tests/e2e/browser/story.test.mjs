// Diagnoses and resolves a halted failover in a real browser against three real coordinators, and checks other web UI
// guarantees.
//
// With BATON_PICTURES=DIRECTORY it also takes the README screenshots.

import assert from "node:assert/strict";
import { join, resolve } from "node:path";
import { after, before, test } from "node:test";
import { chromium } from "playwright-core";
import { excess, faults } from "./page.mjs";
import { World, until } from "./world.mjs";

const PICTURES = process.env.BATON_PICTURES && resolve(process.env.BATON_PICTURES);
const PHONE = { width: 390, height: 844 }, DESK = { width: 1280, height: 800 };
// At 80% zoom, a desktop viewport is 25% larger.
const ZOOMED_OUT = { width: 1600, height: 1000 };
const COORDINATORS = ["c1", "c2", "c3"];
// After this long without a leader, a page is shown as stale.
const LIVE_WITHIN_MS = 5000;
const WHY = "Reason";

let world, browser, page, base, surfaces;

before(async () => {
  world = await World.start();
  surfaces = COORDINATORS.map((name) => world.surface(name));
  browser = await chromium.launch({ executablePath: "/usr/bin/chromium", args: ["--no-sandbox"] });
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

const picture = async (name) => PICTURES && page.screenshot({ path: join(PICTURES, `${name}.png`) });
const heading = (name, on = page) => on.getByRole("heading", { name }).waitFor();

/// Activates the named button by keyboard only: Tab to it, then Enter.
async function press(name) {
  for (let steps = 0; steps < 80; steps += 1) {
    await page.keyboard.press("Tab");
    if ((await page.evaluate(() => document.activeElement.textContent.trim())) === name) return page.keyboard.press("Enter");
  }
  assert.fail(`Tab never reaches "${name}"`);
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
  await press("Plan…");
  await page.getByText("Point of no return").waitFor();
  // Change the group while the plan is displayed.
  world.apply("orders", "orders of both shops", "runbooks: { failover: failover.yaml }\n");
  await page.getByLabel(WHY).last().fill("the west has no power");
  await press("Start failover");
  await page.getByText("BTN-0102").first().waitFor();
  assert.deepEqual(world.json("runs", "orders"), []);
  const digest = await page.locator("#plan p.soft code").first().textContent();
  const steps = await page.locator(".plan > li > div > b").allTextContents();
  await press("Start failover");
  await heading("orders-1 is halted");
  const run = world.json("show", "orders-1");
  assert.equal(run.reason, "the west has no power");
  assert.equal(run.digest.slice(0, digest.length), digest);
  assert.deepEqual(run.steps.map((step) => step.name), steps);
});

test("the overview page shows why a failover halted", async () => {
  await page.goto(`${base}/`);
  await heading("orders-1 (failover) is halted");
  await page.getByText("host not found in upstream").first().waitFor();
  await picture("overview");
  await page.getByRole("link", { name: "Review orders-1" }).first().click();
  await heading("orders-1 is halted");
  await page.getByText("db2 is now primary").waitFor();
  await page.getByText("host not found in upstream").first().waitFor();
  await picture("run");
});

test("command output is escaped", async () => {
  await page.getByRole("link", { name: "Full output from h3" }).click();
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
    "/runs", "/hosts", "/drills", "/help", "/help/BTN-0101", "/nowhere",
  ];
  for (const colorScheme of ["light", "dark"]) {
    await page.emulateMedia({ colorScheme, reducedMotion: "reduce" });
    for (const viewport of [PHONE, DESK, ZOOMED_OUT]) {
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
  const leader = world.json("cluster", "members").leader;
  process.kill(world.pid(leader, "coordinator.toml"), "SIGKILL");
  const [killed, shown] = [Date.now(), await clock()];
  await until("the next heartbeat", async () => (await clock()) !== shown);
  const took = Date.now() - killed;
  context.diagnostic(`live again ${took} ms after the leader's death`);
  assert.ok(took < LIVE_WITHIN_MS, `${took} ms`);
  const sent = [];
  page.on("request", (request) => request.method() === "POST" && sent.push(request.url()));
  const others = COORDINATORS.filter((name) => name !== leader).map((name) => world.pid(name, "coordinator.toml"));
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
  await heading("orders-1 succeeded", watcher);
  assert.equal(await watcher.getByRole("button", { name: "Retry" }).count(), 0);
  // One request wins, and the other gets an error that there is nothing to retry.
  for (const each of [page, ben]) {
    await each.getByRole("heading", { name: "orders-1 succeeded" }).or(each.getByText("BTN-0118")).first().waitFor();
  }
  const retries = world.json("show", "orders-1").history.filter(({ what }) => what.startsWith("retry of"));
  assert.deepEqual([world.lines("tries") - tried, retries.length], [1, 1]);
  for (const each of [ben, watcher]) await each.context().close();
});

test("data loss requires typing the group name, and irreversible actions need confirmation", async () => {
  await page.goto(`${base}/group/billing/plan/failover`);
  const [name, start] = [page.getByLabel("type the group name"), page.getByRole("button", { name: "Start failover" })];
  assert.equal(await start.isDisabled(), true);
  await name.fill("bilinlg");
  assert.equal(await start.isDisabled(), true);
  // The coordinators enforce the confirmation too.
  await start.evaluate((button) => { button.disabled = false; });
  await start.click();
  await page.getByText("BTN-0171").first().waitFor();
  assert.deepEqual(world.json("runs", "billing"), []);
  await name.fill("billing");
  await start.click();
  await heading("billing-1 is halted");
  await page.getByText("who typed billing").waitFor();
  await page.getByLabel(WHY).fill("only a trial");
  await press("Abort…");
  await heading("billing-1: Abort?");
  assert.deepEqual(await faults(page), []);
  assert.equal(world.json("show", "billing-1").over, false);
  await press("Abort");
  await heading(/^billing-1 (rolled back|aborted)/);
});

test("pages and buttons work without JavaScript", async () => {
  const plain = await open({ javaScriptEnabled: false });
  await plain.goto(`${base}/group/voice/plan/switchover`);
  await plain.getByRole("button", { name: "Start switchover" }).click();
  await heading(/^voice-1 /, plain);
  await plain.context().close();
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
