// Measures one web page: its load time, its transfer size, its rows while all is healthy, and how soon it
// shows a change. Prints JSON.
//
// ```text
// node beside.js URL ROWS SHOWN COMMAND...
// ```
//
// ROWS is the selector of the rows. SHOWN selects what appears after COMMAND has stopped a service.

import { execFileSync } from "node:child_process";
import { open } from "./browser.js";

const [url = "", rows = "", shown = "", ...command] = process.argv.slice(2);
const { browser, page } = await open();
const network = await page.context().newCDPSession(page);
let bytes = 0;
await network.send("Network.enable");
network.on("Network.loadingFinished", (event) => (bytes += event.encodedDataLength));
network.on("Network.webSocketFrameReceived", (event) => (bytes += event.response.payloadData.length));

/** Resolves to the first frame in which the selector is visible. @param {string} selector */
async function appears(selector) {
  for (;;) {
    for (const frame of page.frames()) {
      if (await frame.locator(selector).first().isVisible().catch(() => false)) return frame;
    }
    await new Promise((resolve) => setTimeout(resolve, 5));
  }
}

const began = performance.now();
await page.goto(url, { waitUntil: "commit" });
const frame = await appears(rows);
const there = performance.now() - began;
// Wait for anything that loads after the first rows.
await page.waitForTimeout(3000);
const [sent, count] = [bytes, await frame.locator(rows).count()];
const asked = performance.now();
execFileSync(command[0] ?? "true", command.slice(1), { stdio: "ignore" });
await appears(shown);
const change = performance.now() - asked;
console.log(JSON.stringify({ there, kilobytes: sent / 1024, rows: count, change }));
await browser.close();
