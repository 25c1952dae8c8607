// Shares a console through real oauth2-proxy, with the shipped configuration, and a real OIDC provider on loopback.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { after, afterEach, before, test } from "node:test";
import Provider from "oidc-provider";
import { DESK, PHONE, faults, launch } from "./page.mjs";
import { World, until } from "./world.mjs";

const SAMPLE = new URL("../../../deploy/samples/oauth2-proxy.cfg", import.meta.url);
const PEOPLE = { ana: "approver", ben: "approver", cleo: "operator", dan: "viewer" };
const servers = [], notifications = [];
let world, browser, url;

async function listen(handler) {
  const server = createServer(handler).listen(0, "127.0.0.1");
  await once(server, "listening");
  servers.push(server);
  return { server, port: server.address().port };
}

/// Any name signs in, as NAME@example.org.
async function startProvider(secret) {
  const { server, port } = await listen(), issuer = `http://127.0.0.1:${port}`;
  const provider = new Provider(issuer, {
    clients: [{ client_id: "baton", client_secret: secret, redirect_uris: [`${url}/oauth2/callback`] }],
    claims: { openid: ["sub"], email: ["email", "email_verified"], profile: ["name"] },
    conformIdTokenClaims: false,
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, email: `${sub}@example.org`, email_verified: true }) }),
  });
  server.on("request", provider.callback());
  return issuer;
}

async function startProxy(socket, port) {
  const secret = randomBytes(16).toString("hex"), at = (name) => join(world.files, name);
  execFileSync("openssl", ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=baton", "-keyout", at("key.pem"), "-out", at("cert.pem")], { stdio: "ignore" });
  world.write("proxy.cfg", readFileSync(SAMPLE, "utf8")
    .replace("https://login.example.org", await startProvider(secret))
    .replace("https://baton.example.org", url)
    .replace('":443"', `"127.0.0.1:${port}"`)
    .replaceAll("/etc/oauth2-proxy", world.files)
    .replace("/run/baton-console/web.sock", socket));
  const env = { ...process.env, OAUTH2_PROXY_CLIENT_SECRET: secret, OAUTH2_PROXY_COOKIE_SECRET: randomBytes(16).toString("hex") };
  world.children.push(spawn("oauth2-proxy", ["--config", at("proxy.cfg")], { env, stdio: ["ignore", "ignore", "inherit"] }));
  const { request } = await browser.newContext({ ignoreHTTPSErrors: true });
  await until("the proxy", async () => (await request.get(`${url}/ping`)).ok());
}

/// Opens an address in a new browser profile, and signs in when the provider asks.
async function signIn(name, address = `${url}/`, viewport = DESK) {
  const context = await browser.newContext({ viewport, ignoreHTTPSErrors: true });
  // The provider's page refers to a web font.
  await context.route(({ hostname }) => hostname !== "127.0.0.1", (route) => route.abort());
  const page = await context.newPage();
  await page.goto(address);
  await page.locator("[name=login]").fill(name);
  await page.locator("[name=password]").fill("any");
  await page.getByRole("button", { name: "Sign-in" }).click();
  await page.getByRole("button", { name: "Continue" }).click();
  await page.waitForURL(address);
  return page;
}

before(async () => {
  [world, browser] = [await World.start(), await launch()];
  const free = await listen();
  free.server.close();
  url = `https://127.0.0.1:${free.port}`;
  const people = join(world.directory, "people"), socket = join(world.directory, "web.sock");
  for (const [name, role] of Object.entries(PEOPLE)) {
    world.baton("ca", "operator", name, "--role", role, "--ca", join(world.directory, "baton", "ca"), "--out", join(people, `${name}@example.org`));
  }
  const receiver = await listen(async (request, response) => {
    notifications.push(JSON.parse(await text(request)));
    response.end();
  });
  world.write("approved.yaml", "runbook: switchover\nprechecks:\n  - approval: Move the ledger?\nsteps:\n  - role.transfer: {}\n");
  world.apply("ledger", "accounts", "runbooks: { switchover: approved.yaml }\n");
  world.apply("voice", "calls", `runbooks: { switchover: move.yaml }
components: { db: { on: database, probe: { command: { argv: [/bin/sh, -c, "true"] } } } }
automatic: { mode: on, any: [db], runbook: switchover, two_primaries: accepted }
windows: { always: { from: "00:00", to: "00:00", time_zone: UTC } }
drills: { every: 90d, window: always, stay: 1m }\n`);
  world.write("notices.yaml", `notices: test\nconsole: ${url}\nchannels: { chat: { webhook: "http://127.0.0.1:${receiver.port}/" } }\n`);
  world.write("access.yaml", "access:\n  cleo: { role: operator, groups: [voice] }\n");
  world.json("apply", join(world.files, "notices.yaml"), join(world.files, "access.yaml"), "--reason", "share the console");
  world.spawn("baton", ["web", "--team", people, "--socket", socket, "--url", url], world.environment);
  await startProxy(socket, free.port);
}, { timeout: 300_000 });

afterEach(() => Promise.all(browser.contexts().map((context) => context.close())));

after(async () => {
  await browser?.close();
  await world?.end();
  for (const server of servers) server.close().closeAllConnections();
});

test("a second person approves from the notification's link on a phone", async () => {
  const ana = await signIn("ana", `${url}/group/ledger/plan/switchover`);
  await ana.locator("[name=reason]").fill("patching");
  await ana.getByRole("button", { name: "Start switchover" }).click();
  await ana.getByText("another person must approve it").waitFor();
  assert.ok(await ana.getByRole("button", { name: "Approve" }).isDisabled());
  const forced = await ana.request.post(`${url}/run/ledger-1/say`, { form: { word: "verb=approve", page: "1" }, headers: { origin: url } });
  assert.ok(!forced.ok(), await forced.text());

  const { link } = await until("the notification", () => notifications.find(({ key }) => key === "ledger/run"));
  assert.equal(link, `${url}/run/ledger-1`);
  const ben = await signIn("ben", link, PHONE);
  await ben.locator("html.fresh").waitFor();
  assert.deepEqual(await faults(ben), []);
  await ben.getByRole("button", { name: "Approve" }).click();
  await until("the switchover", () => world.json("status", "ledger").primary === "db2");
  const trail = world.baton("audit", "export").toString().split("\n").filter((line) => line.includes("ledger"));
  assert.ok(trail.some((line) => /"ana"/.test(line) && /patching/.test(line)), trail.join("\n"));
  assert.ok(trail.some((line) => /"ben"/.test(line) && /step p1/.test(line)), trail.join("\n"));
  assert.equal((await (await ben.request.get(`${url}/api/runs/ledger-1`)).json()).phase, "succeeded");
});

test("a person limited to one group never sees another", async () => {
  const [ana, cleo] = [await signIn("ana"), await signIn("cleo")];
  for (const path of ["/", "/runs", "/hosts", "/drills", "/site", "/api/status"]) {
    await ana.request.get(url + path);
    const response = await cleo.request.get(url + path);
    assert.ok(response.ok(), path);
    assert.doesNotMatch(await response.text(), /ledger|payroll/, path);
  }
  for (const path of ["/group/ledger", "/group/ledger/plan/switchover", "/run/ledger-1", "/run/ledger-1/report", "/api/groups/ledger", "/api/runs/ledger-1"]) {
    assert.ok((await ana.request.get(url + path)).ok(), path);
    const response = await cleo.request.get(url + path);
    assert.ok([403, 404].includes(response.status()), `${path}: ${response.status()}`);
    assert.doesNotMatch(await response.text(), /accounts|patching/, path);
  }
});

test("an operator pauses automatic failover, schedules a run and starts a drill", async () => {
  const cleo = await signIn("cleo", `${url}/group/voice`, PHONE);
  const change = async (name) => {
    await cleo.getByText("Change automation").click();
    await cleo.locator("[name=reason]").fill("maintenance");
    assert.deepEqual(await faults(cleo), []);
    await Promise.all([cleo.waitForEvent("load"), cleo.getByRole("button", { name }).click()]);
    return world.json("status", "voice");
  };
  assert.match(JSON.stringify((await change("Pause automatic failover")).automatic.paused), /cleo/);
  assert.equal((await change("Resume automatic failover")).automatic.paused, undefined);

  await cleo.getByRole("button", { name: "Plan switchover" }).click();
  await cleo.locator("[name=at]").fill(`${new Date(Date.now() + 3 * 86_400_000).toISOString().slice(0, 10)} 02:00`);
  await cleo.getByRole("button", { name: "Plan again" }).click();
  await cleo.getByRole("button", { name: "Schedule switchover" }).click();
  await cleo.waitForURL(`${url}/group/voice`);
  assert.equal(world.json("schedule", "list")[0].runbook, "switchover");
  assert.equal((await change("Cancel the scheduled run")).booking, undefined);

  await cleo.getByRole("link", { name: "Plan a drill" }).click();
  await cleo.locator("[name=reason]").fill("audit");
  await cleo.getByRole("button", { name: "Start the drill" }).click();
  await until("the drill", () => world.json("runs", "voice").some((run) => run.trigger === "drill" && run.phase === "succeeded"));
});

test("a forged header, a foreign origin and an unlisted person are refused", async () => {
  const forged = { headers: { "X-Forwarded-Email": "ben@example.org" }, maxRedirects: 0 };
  const stranger = await browser.newContext({ ignoreHTTPSErrors: true });
  assert.equal((await stranger.request.get(`${url}/api/status`, forged)).status(), 401);
  const dan = await signIn("dan");
  assert.match(await (await dan.request.get(`${url}/`, forged)).text(), /dan \(viewer\)/);
  assert.match(await (await signIn("eve")).textContent("body"), /BTN-0287/);

  const ana = await signIn("ana");
  const form = `<form method="post" action="${url}/group/voice/command"><input name="reason" value="x"><button name="command" value="auto pause">Go</button></form>`;
  const other = await listen((_, response) => response.setHeader("content-type", "text/html").end(form));
  await ana.goto(`http://127.0.0.1:${other.port}/`);
  await ana.getByRole("button").click();
  await ana.waitForURL((at) => at.port !== String(other.port));
  const direct = await ana.request.post(`${url}/group/voice/command`, { form: { command: "auto pause", reason: "x" }, headers: { origin: "https://other.example.org" } });
  assert.match(await direct.text(), /BTN-0282/);
  assert.equal(world.json("status", "voice").automatic.paused, undefined);
});

test("revoking a person ends their open page", async () => {
  const dan = await signIn("dan");
  await dan.locator("html.fresh").waitFor();
  world.baton("revoke", "operator/dan", "--reason", "left the company");
  await dan.locator("html.stale").waitFor();
  const response = await dan.request.get(`${url}/api/status`);
  assert.deepEqual([response.status(), (await response.json()).error.message.includes("revoked")], [403, true]);
});
