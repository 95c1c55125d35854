// Takes screenshots of the page in light and dark mode and on a phone, and prints what axe-core finds. It uses
// the page's files from this checkout, so the program need not be rebuilt.
//
// ```text
// node tests/beds/web/look.js URL DIRECTORY [#/PATH ...]
// ```

import { join } from "node:path";
import { accessibilityViolations, open, usePageFromCheckout } from "./browser.js";

const [url, directory, ...fragments] = process.argv.slice(2);

for (const [name, options] of Object.entries({
  light: { colorScheme: "light", viewport: { width: 1440, height: 900 } },
  dark: { colorScheme: "dark", viewport: { width: 1440, height: 900 } },
  phone: { colorScheme: "light", viewport: { width: 390, height: 800 }, hasTouch: true, isMobile: true },
})) {
  const { browser, page, complaints } = await open(options);
  await usePageFromCheckout(page, url);
  await page.goto(url);
  await page.waitForSelector("tr[data-path]");
  for (const [index, fragment] of ["#/", ...fragments].entries()) {
    await page.evaluate((hash) => void (location.hash = hash), fragment);
    // CPU figures need two samples.
    await page.waitForTimeout(2500);
    await page.screenshot({ path: join(directory, `${name}-${index}.png`) });
    complaints.push(...(await accessibilityViolations(page)).map((violation) => `${fragment}: ${violation}`));
  }
  for (const complaint of complaints) console.error(`${name}: ${complaint}`);
  await browser.close();
}
