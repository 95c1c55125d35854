// A browser with one page, and what all who use it need.

import { accessSync, constants } from "node:fs";
import { delimiter, join } from "node:path";
import { chromium } from "playwright-core";

/** Where Chromium is: CHROMIUM, or the first on PATH; the one without windows starts in half the time. */
function found() {
  const names = ["chromium-headless-shell", "chromium", "chromium-browser", "google-chrome"];
  const directories = (process.env.PATH ?? "").split(delimiter);
  const all = [process.env.CHROMIUM, ...names.flatMap((name) => directories.map((one) => join(one, name)))];
  const there = all.find((file) => {
    try {
      accessSync(file ?? "", constants.X_OK);
      return true;
    } catch {
      return false;
    }
  });
  if (!there) throw new Error("cannot find Chromium: tests/beds/web/install");
  return there;
}

/**
 * An empty page. What it will complain about is to be an error: a script that throws, a file that the policy refuses.
 *
 * @param {import("playwright-core").BrowserContextOptions} [options]
 */
export async function open(options = {}) {
  const browser = await chromium.launch({
    executablePath: found(),
    timeout: 120_000,
    args: ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"],
  });
  const context = await browser.newContext({ viewport: { width: 1280, height: 800 }, ...options });
  const page = await context.newPage();
  /** @type {string[]} */
  const complaints = [];
  page.on("pageerror", (error) => complaints.push(String(error.stack)));
  page.on("console", (message) => {
    // What is refused is said by the page itself.
    if (message.type() === "error" && !message.text().startsWith("Failed to load resource")) {
      complaints.push(message.text());
    }
  });
  return { browser, page, complaints };
}
