// Takes screenshots of the web console on a running lab.
//
//   node screenshots.mjs DIRECTORY       the pictures of the README and the manual, on real PostgreSQL servers
//   node screenshots.mjs DIRECTORY LAB   every page of that lab, on a desktop and a phone, in both themes
//
// LAB can also be the login URL of a console that is already running.

import { appendFileSync } from "node:fs";
import { join } from "node:path";
import { DESK, PHONE, faults, launch } from "./page.mjs";
import { World, until } from "./world.mjs";

const [directory, lab] = process.argv.slice(2);
if (!directory) throw new Error("usage: node screenshots.mjs DIRECTORY [LAB]");

async function forManual(page, base, world) {
  const file = join(world.files, "group.yaml");
  appendFileSync(file, "\nobjective: { served_by: writes, back_within: 30s }\n");
  world.json("apply", file, "--reason", "set the RTO");
  world.json("switchover", "orders", "--reason", "kernel update", "--yes", "--detach");
  const { id } = await until("the downtime", () => world.json("runs", "orders").find((run) => run.started.why === "kernel update" && run.over && run.transfer.outage?.to));
  await until("the end of all alerts", () => !world.json("status", "orders").matters?.length);
  console.log(`For the README:\n${world.baton("status", "orders", "--short")}`);
  for (const [name, path, part] of [["group", "group/orders", "#picture > *"], ["run", `run/${id}`, "#timeline > *"]]) {
    await page.goto(base + path);
    const { y, height } = await page.locator(part).boundingBox();
    await page.screenshot({ path: join(directory, `${name}.png`), fullPage: true, clip: { x: 0, y: 0, width: DESK.width, height: y + height + 12 } });
  }
}

async function listPages(page, base) {
  const find = async (path, selector) => {
    await page.goto(base + path);
    return (await page.locator(selector).evaluateAll((all) => all.map((one) => one.href ?? one.action))).map((url) => url.slice(base.length));
  };
  const paths = ["", "runs", "hosts", "drills", "help", "site?from=east&to=west", ...(await find("runs", "a[href*='/site/']")).slice(0, 1)];
  for (const group of await find("", "a.name")) {
    const [plans, runs] = [await find(group, "form"), await find(group, "tr:has-text('→') a.name")];
    paths.push(group, ...plans.slice(0, 1), ...plans.filter((plan) => plan.endsWith("/rejoin")), ...runs.slice(0, 1));
  }
  return paths;
}

async function ofEveryPage(page, base) {
  for (const path of await listPages(page, base)) {
    await page.goto(base + path);
    for (const viewport of [DESK, PHONE]) {
      await page.setViewportSize(viewport);
      for (const colorScheme of ["light", "dark"]) {
        await page.emulateMedia({ colorScheme });
        const name = `${path.replace(/\W+/g, "-") || "overview"}-${viewport.width}-${colorScheme}.png`;
        await page.screenshot({ path: join(directory, name), fullPage: true });
      }
    }
    for (const fault of await faults(page)) {
      console.error(`${path}: ${fault}`);
      process.exitCode = 1;
    }
  }
}

const world = new World(), browser = await launch();
try {
  const page = await browser.newPage({ viewport: DESK, colorScheme: "light" });
  await page.goto(lab?.startsWith("http:") ? lab : await world.startLab(lab ?? "postgresql"));
  await (lab ? ofEveryPage : forManual)(page, page.url(), world);
} finally {
  await browser.close();
  await world.end();
}
