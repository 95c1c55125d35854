// Launches a headless browser with one page, for the scripts in this directory.

import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { chromium } from "playwright-core";

/** Returns the path of the browser. */
function found() {
  return execFileSync(join(import.meta.dirname, "chromium"), { encoding: "utf8" }).trim();
}

/**
 * Opens an empty page. Script errors and content security policy violations are collected in `complaints`.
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
    // Failed requests are not complaints, because the page reports them itself.
    if (message.type() === "error" && !message.text().startsWith("Failed to load resource")) {
      complaints.push(message.text());
    }
  });
  return { browser, page, complaints };
}

/**
 * Serves the page's files from this checkout instead of from the program.
 *
 * @param {import("playwright-core").Page} page
 * @param {string} url the console's link
 */
export async function usePageFromCheckout(page, url) {
  const files = join(import.meta.dirname, "../../../src/commands/web/page");
  await page.route("**/page/**", (route) => route.fulfill({ path: join(files, route.request().url().split("/page/").at(-1) ?? "") }));
  await page.route(new URL(".", url).href, async (route) =>
    route.fulfill({ response: await route.fetch(), body: readFileSync(join(files, "index.html")) }));
}

/**
 * Runs axe-core on the page as it is now, and describes each violation.
 *
 * @param {import("playwright-core").Page} page
 * @param {string[]} [runOnly] the rules to check; the default is all
 * @returns {Promise<string[]>}
 */
export async function accessibilityViolations(page, runOnly) {
  if (!(await page.evaluate(() => "axe" in window))) {
    await page.evaluate(readFileSync(join(import.meta.dirname, "node_modules/axe-core/axe.min.js"), "utf8"));
  }
  // Preloading would fetch the style sheets again, and the rule about labels is off by default.
  const options = { preload: false, resultTypes: ["violations"], ...(runOnly ? { runOnly } : { rules: { "label-content-name-mismatch": { enabled: true } } }) };
  const { violations } = await page.evaluate((own) => window.axe.run(own), options);
  return violations.map(({ id, nodes }) => `${id} (${nodes.length}): ${nodes[0].html.slice(0, 200)}\n${nodes[0].failureSummary}`);
}
