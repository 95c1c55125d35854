// Takes screenshots of the page. It uses the page's files from this checkout, so the program need not be
// rebuilt.
//
// ```text
// node tests/beds/web/look.js URL DIRECTORY [#/PATH ...]
// ```

import { readFileSync } from "node:fs";
import { join } from "node:path";
import { open } from "./browser.js";

const [url, into, ...places] = process.argv.slice(2);
const files = join(import.meta.dirname, "../../../src/web/page");
const kinds = { js: "text/javascript", css: "text/css", svg: "image/svg+xml" };

for (const [name, options] of Object.entries({
  light: { colorScheme: "light" },
  dark: { colorScheme: "dark" },
  telephone: { colorScheme: "light", viewport: { width: 390, height: 800 }, hasTouch: true, isMobile: true },
})) {
  const { browser, page, complaints } = await open(options);
  await page.route("**/page/*", (route) => {
    const file = new URL(route.request().url()).pathname.split("/").at(-1) ?? "";
    const kind = kinds[/** @type {keyof typeof kinds} */ (file.split(".").at(-1))];
    return route.fulfill({ body: readFileSync(join(files, file)), contentType: kind });
  });
  await page.route(new URL("/", url).href, async (route) => {
    const response = await route.fetch();
    return route.fulfill({ response, body: readFileSync(join(files, "index.html")) });
  });
  await page.goto(url);
  await page.waitForSelector("[role=treeitem]");
  for (const [at, place] of ["#/", ...places].entries()) {
    await page.evaluate((hash) => void (location.hash = hash), place);
    await page.waitForTimeout(place === "#/" ? 300 : 4500);
    await page.screenshot({ path: join(into, `${name}-${at}.png`) });
  }
  for (const complaint of complaints) console.error(`${name}: ${complaint}`);
  await browser.close();
}
