// Measures how responsive the page stays while it follows a log for 30 seconds. Prints JSON.
//
// ```text
// node flood.js URL PATH
// ```
//
// The service must print lines that start with their number and the time in ms, as in `17 1795230760118`.

import { open } from "./browser.js";

const [url = "", path = ""] = process.argv.slice(2);
const { browser, page } = await open({ viewport: { width: 1440, height: 900 } });
await page.goto(url);
await page.locator("tr[data-path]").first().waitFor();
await page.evaluate((hash) => void (location.hash = hash), `#?logs&path=${path}`);
await page.locator(".log-line").first().waitFor();
const result = await page.evaluate(async () => {
  const newest = () => [...document.querySelectorAll(".log-line > span")].at(-1).textContent.split(" ").map(Number);
  const [began, [firstNumber]] = [performance.now(), newest()];
  // The time between two frames is how long a click or a key press would have to wait.
  const pauses = [];
  for (let last = began; last - began < 30_000; ) {
    await new Promise(requestAnimationFrame);
    pauses.push(performance.now() - last);
    last += pauses.at(-1);
  }
  const [lastNumber, printed] = newest();
  pauses.sort((a, b) => a - b);
  return {
    lines_per_second: Math.round((lastNumber - firstNumber) / 30),
    behind_ms: Date.now() - printed,
    frame_p99_ms: Math.round(pauses[Math.floor(pauses.length * 0.99)]),
    frame_max_ms: Math.round(pauses.at(-1)),
  };
});
console.log(JSON.stringify(result));
await browser.close();
