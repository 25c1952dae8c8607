// Opens the pages of each situation, which the console's tests have saved in BATON_SITUATIONS. The pictures are
// saved there too.

import assert from "node:assert/strict";
import { readdirSync } from "node:fs";
import { basename, join } from "node:path";
import { test } from "node:test";
import { DESK, PHONE, faults, launch } from "./page.mjs";

const directory = process.env.BATON_SITUATIONS;
const assets = new URL("../../../cli/console/asset", import.meta.url).pathname;

test("each situation fits a desktop and a phone", async (context) => {
  const files = readdirSync(directory).filter((file) => file.endsWith(".html"));
  assert.ok(files.length >= 8, `only ${files}`);

  const browser = await launch();
  context.after(() => browser.close());
  const page = await browser.newPage({ colorScheme: "light" });
  await page.route("**", (route) => {
    const file = basename(route.request().url());
    return route.fulfill({ path: join(files.includes(file) ? directory : assets, file) });
  });

  for (const file of files) {
    for (const viewport of [DESK, PHONE]) {
      await page.setViewportSize(viewport);
      await page.goto(`http://localhost/${file}`);
      await page.screenshot({ path: join(directory, file.replace(".html", `-${viewport.width}.png`)), fullPage: true });
      assert.deepEqual(await faults(page), [], `${file} at ${viewport.width} px`);
    }
  }
});
