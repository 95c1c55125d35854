// The scenarios that run both on a wide screen and on a phone. `tests/web/screens.rs` has their trees.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { assertAccessible, button, confirmDialog, dialog, listedInDialog, logIn, openService, row, statusOf, woodward } from "./steps.js";

/** The browser's options for each screen. */
export const SCREENS = {
  wide: { viewport: { width: 1440, height: 900 } },
  phone: { viewport: { width: 390, height: 844 }, isMobile: true, hasTouch: true },
};

const visit = (page, fragment) => page.goto(new URL(fragment, page.url()).href);
const edit = (file, change) => writeFileSync(file, change(readFileSync(file, "utf8")));
const problemCard = (page, path) => page.locator(`[data-problem='${path}']`);
const lineCount = (page, count) => page.locator(".log-state").getByText(new RegExp(`\\b${count} lines$`)).waitFor();

/** Checks that the page fits the screen. It also saves a picture if SCREENSHOTS names a directory. */
async function checkLayout(page, name) {
  const { width } = page.viewportSize();
  if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}-${width}.png`) });
  assert.ok((await page.evaluate(() => document.documentElement.scrollWidth)) <= width, `${name} is wider than the screen`);
}

/** Checks that an element is in the window, and that nothing covers or clips its centre. */
async function assertOnScreen(locator) {
  await locator.waitFor();
  const isOnTop = await locator.evaluate((element) => {
    const { x, y, width, height } = element.getBoundingClientRect();
    return element.contains(document.elementFromPoint(x + width / 2, y + height / 2));
  });
  assert.ok(isOnTop, `${locator} cannot be seen`);
}

async function until(page, condition) {
  while (!(await condition())) await page.waitForTimeout(200);
}

/** @type {Record<string, (page: import("playwright-core").Page, ...args: string[]) => Promise<void>>} */
export const screenScenarios = {
  /** Finds the output of a service that has been renamed, and then searches without a connection. */
  async renamed(page, file) {
    await row(page, "t/old").waitFor();
    woodward("signal", "t/old", "KILL");
    await row(page, "t/old", "failed").waitFor();
    edit(file, (text) => text.replaceAll("old", "new"));
    woodward("apply");
    const expected = woodward("logs", "--grep", "old line", "-n", "1000", "--json").trim().split("\n").map((line) => JSON.parse(line).text);
    assert.equal(expected.length, 100);

    const search = page.getByLabel("Search the output");
    const shown = () => page.locator(".log-line > span").allTextContents();
    await visit(page, "#?logs");
    await page.getByText("new line 100").waitFor();
    await search.fill("old line");
    await page.getByText("old line 100").waitFor();
    assert.deepEqual(await shown(), expected.map((text) => `t/old ${text}`));
    await checkLayout(page, "renamed");
    const [download] = await Promise.all([page.waitForEvent("download"), button(page, "Download").click()]);
    assert.equal(readFileSync(await download.path(), "utf8").match(/old line/g).length, 100);

    for (const [query, count] of [["path=t&grep=old line", 100], ["path=t/old,t/new", 200], ["path=t/old", 100]]) {
      await visit(page, "#/");
      await row(page, "t/new").waitFor();
      await visit(page, `#?logs&${query}`);
      await lineCount(page, count);
    }
    await visit(page, "#?logs&path=t/never");
    await page.getByRole("alert").getByText("cannot find t/never").waitFor();

    await visit(page, "#?incidents");
    const incident = page.locator(".incident", { hasText: "killed by SIGKILL" });
    await incident.locator("summary").click();
    await incident.locator(".incident-events").getByText("parked").first().waitFor();
    await incident.getByRole("link", { name: "Logs at that time" }).click();
    await page.locator(".output").getByText("old line 100").waitFor();

    await visit(page, "#?logs&grep=old line");
    await page.locator(".output").getByText("t/old").first().waitFor();
    await page.route("**/logs?*", (route) => route.abort());
    await search.fill("new line");
    await assertOnScreen(page.getByRole("alert").getByText("cannot reach the console"));
    assert.deepEqual(await shown(), [], "the lines of the previous search are still shown");
    await checkLayout(page, "disconnected");
    await page.unrouteAll({ behavior: "ignoreErrors" });
    await page.getByText("new line 100").waitFor();
    assert.equal(await page.locator(".log .problem").count(), 0);
  },

  /** An operator changes a limit, previews the removal of its service and a syntax error, and then loses her login. */
  async limits(page, file, accounts) {
    await logIn(page, "ana", "ana");
    await openService(page, "t/web");
    await button(page, /Change limits/).click();
    await page.getByLabel("Memory limit").fill("64M");
    await confirmDialog(page);
    await visit(page, "#?incidents");
    const entry = page.locator(".incident", { hasText: "t/web: memory_max set to 64M by ana" });
    await entry.locator("summary").click();
    await entry.getByText("set t/web memory_max=64M").waitFor();
    assert.doesNotMatch(await page.locator(".incident-list").textContent(), /appl/);
    await checkLayout(page, "limit");

    edit(file, (text) => text.slice(0, text.lastIndexOf("[[child]]")));
    await visit(page, "#?changes");
    await page.locator(".forecast li", { hasText: "t/web" }).getByText("will stop").waitFor();
    await checkLayout(page, "preview");

    edit(file, (text) => `${text}${"\n".repeat(30)}environment = { A = "swordfish" B = "" }\n`);
    await button(page, "Refresh").click();
    await page.getByRole("alert").getByText(/tree\.toml:\d\d:/).waitFor();
    assert.doesNotMatch(await page.locator("main").innerText(), /swordfish|keep running/);
    await checkLayout(page, "syntax");

    await page.route("**/logout", (route) => route.abort());
    await page.locator("#log-out").click();
    await dialog(page).getByText("You are still logged in").waitFor();
    await checkLayout(page, "logout");
    await button(page, "Close").click();

    await visit(page, "#/t/db");
    await button(page, "Restart").click();
    await dialog(page).waitFor();
    execFileSync(process.env.PROGRAM, ["web", "--set", accounts, "--add-user", "ana", "--role", "operator"], { input: "another\n" });
    await assertOnScreen(page.getByLabel("Password"));
    const hint = await page.evaluate(async () => (await (await fetch("v1/status")).json()).hint);
    assert.equal(hint, "log in again");
  },

  /** Watches an outage begin under the pointer, last, get silenced and end. */
  async outage(page) {
    const card = problemCard(page, "t/fragile");
    await row(page, "t/twice").hover();
    const position = () => row(page, "t/twice").boundingBox();
    const before = await position();
    woodward("signal", "t/fragile", "KILL");
    await assertOnScreen(card.getByText("t/fragile is parked"));
    await assertOnScreen(button(card, "Silence …"));
    assert.deepEqual(await position(), before, "the row under the pointer has moved");
    await checkLayout(page, "pointing");

    await button(card, "Silence …").click();
    await dialog(page).getByLabel("Duration").fill("soon");
    await page.keyboard.press("Enter");
    await dialog(page).getByRole("alert").waitFor();
    await dialog(page).getByLabel("Duration").fill("1h30m");
    await checkLayout(page, "silence");
    await confirmDialog(page);
    const { silence } = await (await page.request.get(new URL("v1/problems", page.url()).href, {
      headers: { authorization: `Bearer ${process.argv[3].split("=").at(-1)}` },
    })).json().then(({ problems }) => problems[0]);
    assert.equal(silence.until - silence.since, 90 * 60_000);

    // No event may be the reason for the next figure.
    await until(page, () => woodward("events", "t/fragile").includes("problem opened"));
    await page.clock.install();
    await page.reload();
    const strip = row(page, "t/fragile").getByRole("img");
    const first = await strip.getAttribute("aria-label");
    for (let round = 0; (await strip.getAttribute("aria-label")) === first; round += 1) {
      assert.ok(round < 120, "the availability on the overview does not change");
      await page.clock.runFor(1000);
      await page.waitForTimeout(100);
    }

    await openService(page, "t/fragile");
    const percentage = async () => parseFloat(await page.getByText(/% up, 1 outage/).innerText());
    for (let round = 0; round < 2; round += 1) {
      const earlier = await percentage();
      await until(page, async () => (await percentage()) < earlier);
    }
    assert.match(await page.locator(".facts .budget").innerText(), /^0\/0/);

    woodward("start", "t/fragile");
    await card.getByText("is recovering").waitFor();
    assert.match(await card.locator("p").first().innerText(), /^t\/fragile is recovering · the problem is [\d.]+ \w+ old$/);
    await checkLayout(page, "recovering");
  },

  /** Checks that later failures change neither an incident nor the age of a problem, and shares the filters of the incidents. */
  async past(page) {
    await row(page, "t/twice").waitFor();
    woodward("signal", "t/twice", "KILL");
    await until(page, () => statusOf("t/twice").restarts === 1 && statusOf("t/twice").state === "up");

    woodward("signal", "t/group/a", "KILL");
    await button(problemCard(page, "t/group"), "Restart group").click();
    // The daemon has found this problem, so it has also seen that the other service is up.
    const recovered = Date.now();
    await dialog(page).waitFor();
    assert.deepEqual(await listedInDialog(page, "Starts"), ["t/group/a", "t/group/b"]);
    await checkLayout(page, "restart");
    await confirmDialog(page);

    await visit(page, "#?incidents");
    await button(page, "7 days").click();
    await button(page, "Problems only").click();
    assert.equal(new URL(page.url()).hash, "#?incidents&period=7d&show=problems");
    await page.reload();
    await page.getByText("2 incidents").waitFor();
    assert.deepEqual(await page.locator(".segmented [aria-pressed=true]").allTextContents(), ["Problems only", "7 days"]);
    const escalation = page.locator(".incident", { hasText: "t/group/a: killed" });
    await escalation.locator("summary").click();
    await escalation.locator(".incident-events").getByText("SIGKILL").first().waitFor();
    await checkLayout(page, "timeline");
    await assertAccessible(page);

    // A failure within a minute would continue the first incident, so the list is kept as it is now. It is extended by
    // 600 later commands, and cut as the daemon would cut it.
    const found = JSON.parse(woodward("incidents", "--json"));
    const commands = Array.from({ length: 600 }, (_, index) => ({ ...found.incidents[0], kind: "operator", path: "t", id: `command-${index}` }));
    await page.route("**/v1/incidents*", (route) => {
      const count = Number(new URL(route.request().url()).searchParams.get("n"));
      return route.fulfill({ json: { ...found, incidents: [...found.incidents, ...commands].slice(-count) } });
    });
    await button(page, "All").click();
    await page.getByText(/^2 incidents.* and 60\d manual actions/).waitFor();

    // A service has recovered when it has been well for ten seconds.
    await page.waitForTimeout(Math.max(0, recovered + 10_500 - Date.now()));
    const failed = Date.now();
    woodward("signal", "t/twice", "KILL");
    await visit(page, "#/");
    await row(page, "t/twice", "failed").waitFor();
    const since = Number(await problemCard(page, "t/twice").locator("time").getAttribute("data-since"));
    assert.ok(since > failed - 1000, `the problem begins ${failed - since} ms before its failure`);
    await visit(page, "#?incidents&show=problems");
    assert.equal(await page.locator(".incidents .incident", { hasText: "t/twice: killed" }).locator(".outcome").innerText(), "recovered");
    await page.unrouteAll({ behavior: "ignoreErrors" });
  },
};
