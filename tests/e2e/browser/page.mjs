// Opens the browser, and checks pages: no horizontal overflow, no small text, and sufficient contrast.

import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";

export const PHONE = { width: 390, height: 844 }, DESK = { width: 1360, height: 900 };

export const launch = () =>
  chromium.launch({
    executablePath: process.env.PATH.split(delimiter).map((directory) => join(directory, "chromium")).find(existsSync),
    args: ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"],
  });

/// Runs in the browser: returns every visible text with its font size and contrast ratio.
function texts() {
  const canvas = document.createElement("canvas").getContext("2d", { willReadFrequently: true });
  const rgba = (color) => {
    canvas.clearRect(0, 0, 1, 1);
    canvas.fillStyle = color;
    canvas.fillRect(0, 0, 1, 1);
    const [r, g, b, a] = canvas.getImageData(0, 0, 1, 1).data;
    return [r, g, b, a / 255];
  };
  const over = ([r, g, b, a], behind) => [r, g, b].map((part, n) => part * a + behind[n] * (1 - a));
  const luminance = (color) => {
    const [r, g, b] = color.map((part) => (part /= 255) <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4);
    return 0.2126 * r + 0.7152 * g + 0.0722 * b;
  };
  const behind = (element) => {
    const above = [];
    for (let at = element; at; at = at.parentElement) above.push(rgba(getComputedStyle(at).backgroundColor));
    return above.reverse().reduce((under, color) => over(color, under), [255, 255, 255]);
  };
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT), found = [];
  for (let node; (node = walker.nextNode()); ) {
    const element = node.parentElement;
    if (!node.data.trim() || !element.checkVisibility({ checkOpacity: true, checkVisibilityCSS: true }) || element.closest("button:disabled, noscript")) continue;
    const ground = behind(element), style = getComputedStyle(element);
    const [light, dark] = [luminance(over(rgba(style.color), ground)), luminance(ground)].sort((a, b) => b - a);
    found.push({ text: node.data.trim().slice(0, 40), size: parseFloat(style.fontSize), contrast: (light + 0.05) / (dark + 0.05) });
  }
  return found;
}

/// Runs in the browser: returns short words in table cells that wrap across lines.
function broken() {
  const found = [];
  for (const cell of document.querySelectorAll("td")) {
    const walker = document.createTreeWalker(cell, NodeFilter.SHOW_TEXT);
    for (let node; (node = walker.nextNode()); ) {
      for (const { 0: word, index } of node.data.matchAll(/[a-z0-9]{2,9}/gi)) {
        const range = document.createRange();
        range.setStart(node, index);
        range.setEnd(node, index + word.length);
        if (new Set([...range.getClientRects()].map((line) => Math.round(line.top))).size > 1) found.push(word);
      }
    }
  }
  return found;
}

/// Returns the horizontal overflow in pixels when the given names are padded to the maximum length.
export const excess = (page, names) =>
  page.evaluate((names) => {
    const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
    for (let node; (node = walker.nextNode()); ) {
      for (const name of names) node.data = node.data.replaceAll(name, name.padEnd(63, "x"));
    }
    return document.documentElement.scrollWidth - innerWidth;
  }, names);

/// Returns the layout and contrast problems of the current page.
export async function faults(page) {
  // Expand collapsed sections so that they are checked too.
  await page.evaluate(() => document.querySelectorAll("details").forEach((details) => { details.open = true; }));
  const wide = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
  const found = wide > 0 ? [`${wide} px wider than its window`] : [];
  for (const { text, size, contrast } of await page.evaluate(texts)) {
    if (size < 12) found.push(`${size} px: ${text}`);
    if (contrast < 4.5) found.push(`contrast ${contrast.toFixed(1)}: ${text}`);
  }
  for (const word of await page.evaluate(broken)) found.push(`broken: ${word}`);
  return found;
}
