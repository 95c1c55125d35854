// Browser test scenarios, which operate the page with mouse and keyboard as a user would.
//
// ```text
// node tests/beds/web/try.js SCENARIO URL [ARGUMENT ...]
// ```
//
// Some scenarios run the program that PROGRAM names. With PAGE_FROM_CHECKOUT=1, the page's files come from this
// checkout, so that the program need not be rebuilt. SCREEN may be `wide` or `phone`.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer as createWebServer } from "node:http";
import { connect, createServer } from "node:net";
import { Transform } from "node:stream";
import { open, usePageFromCheckout } from "./browser.js";
import { SCREENS, screenScenarios } from "./screens.js";
import { assertAccessible, button, confirmDialog, dialog, listedInDialog, listedPaths, logIn, openService, row, statusOf, woodward } from "./steps.js";

/** @typedef {import("playwright-core").Page} Page */

const timeout = Number(process.env.PAGE_TIMEOUT_MS ?? 120_000);

/** Starts a relay to the console. While `isCut` is set, it drops all bytes without closing a connection. */
async function startRelay(link) {
  const relay = { isCut: false, link: new URL(link) };
  const { port, hostname } = relay.link;
  const server = createServer((browser) => {
    const upstream = connect(Number(port), hostname);
    let isDead = false;
    for (const [from, to] of [[browser, upstream], [upstream, browser]]) {
      const transform = (data, _, done) => {
        isDead ||= relay.isCut;
        done(null, isDead ? undefined : data);
      };
      from.pipe(new Transform({ transform })).pipe(to, { end: false });
      from.on("error", () => {}).on("close", () => isDead || to.end()).unref();
    }
  }).unref();
  await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
  relay.link.port = server.address().port;
  return relay;
}

/** @type {Record<string, (page: Page, ...args: string[]) => Promise<void>>} */
const scenarios = {
  ...screenScenarios,

  /** Restarts a child with the mouse, changes a limit after a typo, and then holds it with the keyboard. */
  async restart(page, path) {
    await openService(page, path);
    const facts = page.locator(".facts");
    const pid = await facts.getByText("pid ").textContent();
    await button(page, "Restart").click();
    await dialog(page).getByLabel("Reason").fill("mirror is <b>moved</b>");
    await confirmDialog(page);
    await facts.filter({ hasText: /pid \d+/, hasNotText: pid }).waitFor();
    await page.locator(".why").getByText("mirror is <b>moved</b>").first().waitFor();
    await button(page, /Change limits/).click();
    await page.getByLabel("Memory limit").fill("64 megs");
    await page.keyboard.press("Enter");
    await dialog(page).getByRole("alert").waitFor();
    await page.getByLabel("Memory limit").fill("64M");
    await confirmDialog(page);
    await page.getByText("64M, set at runtime; the tree file has nothing").waitFor();
    await page.getByRole("link", { name: "Usage" }).click();
    await page.locator(".usage").getByRole("link", { name: path }).click();
    // The shortcut only works once the detail view is shown.
    await page.getByRole("article", { name: path }).waitFor();
    await page.keyboard.press("h");
    await confirmDialog(page);
    await page.locator(".state").getByText("held by").waitFor();
    await page.keyboard.press("Escape");
    await row(page, path).getByText("held by").waitFor();
  },

  /** Checks the table, its filters and the commands on several services. The tree is `NESTED` in browser.rs. */
  async overview(page) {
    await page.getByRole("heading", { name: "All 4 services are healthy" }).waitFor();
    await row(page, "t/chain").getByText("rest_for_one").waitFor();
    await row(page, "t/chain/a").getByText("passing").waitFor();
    await row(page, "t/chain/a").getByRole("img", { name: "100 % up" }).waitFor();
    await row(page, "t/chain").locator(".memory", { hasText: "iB" }).waitFor();
    await row(page, "t/chain/b").hover();
    await page.locator("[data-effect]").first().waitFor();
    assert.deepEqual(await listedPaths(page, "[data-effect=restarts]"), ["t/chain/c"]);

    assert.equal(await page.locator(".total.zero:visible").count(), 0, "a tile counts nothing");

    const positions = () => page.locator("tr[data-path]").evaluateAll((rows) => rows.map((one) => one.getBoundingClientRect().top + scrollY));
    const before = await positions();
    woodward("signal", "t/fragile", "KILL");
    await row(page, "t/fragile", "failed").waitFor();
    await page.getByRole("heading", { name: "1 problem needs attention" }).waitFor();
    assert.deepEqual(await positions(), before, "rows have moved");
    assert.match(await page.title(), /^\(1 critical\)/);
    assert.match(await page.locator("link[rel=icon]").getAttribute("href"), /icon-failed/);
    const reasonWidth = await row(page, "t/fragile").locator(".summary").evaluate((reason) => reason.getBoundingClientRect().width);
    assert.ok(reasonWidth > 120, `the reason for a failure has only ${reasonWidth} pixels`);
    await button(page, "1 failed").click();
    assert.deepEqual(await listedPaths(page), ["t/fragile"]);
    await page.keyboard.press("j");
    await page.keyboard.press("s");
    await confirmDialog(page);
    await row(page, "t/fragile", "healthy").waitFor();
    await page.keyboard.press("Escape");
    await page.waitForFunction(() => !document.title.startsWith("("));

    await row(page, "t").press("x");
    await button(page, "Stop 4 services").waitFor();
    assert.deepEqual(await listedInDialog(page, "Stops"), ["t/chain/a", "t/chain/b", "t/chain/c", "t/fragile"]);
    await button(page, "Cancel").click();

    const select = async (...paths) => {
      for (const path of paths) await page.getByLabel(`Select ${path}`, { exact: true }).click();
    };
    await select("t/chain/a", "t/chain/b");
    await button(page, "Restart").click();
    await dialog(page).waitFor();
    assert.deepEqual(await listedInDialog(page, "Also stops and restarts"), ["t/chain/c"]);
    await confirmDialog(page);
    assert.equal(statusOf("t/chain/b").restarts, 1, "a service that restarted with its sibling is not restarted again");

    await select("t/chain/c", "t/fragile");
    await button(page, "Stop").click();
    await confirmDialog(page);
    assert.deepEqual(["t/chain/b", "t/chain/c", "t/fragile"].map((path) => statusOf(path).state), ["up", "stopped", "stopped"]);
    await button(page, "2 stopped").waitFor();
    await button(page, "Undo").click();
    await confirmDialog(page);
    assert.deepEqual(["t/chain/c", "t/fragile"].map((path) => statusOf(path).state), ["up", "up"]);

    for (const action of ["Reload", "Signal"]) {
      await select("t/chain/a");
      await button(page, action).click();
      if (action === "Signal") await dialog(page).getByRole("combobox").selectOption("SIGCONT");
      await confirmDialog(page);
    }
    assert.match(woodward("events", "--json", "t/chain/a"), /"reloaded"[^]*"signalled"/);
  },

  /** Stops the busy service `t/camera` twice, and ends the wait in both ways after a reload. */
  async waits(page) {
    await row(page, "t/camera").getByText("busy").waitFor();
    await row(page, "t/camera").getByRole("link").click();
    const wait = page.locator("[data-wait]");

    for (const ending of ["Cancel operation", "Go ahead now"]) {
      await button(page, "Stop").click();
      await dialog(page).waitFor();
      assert.deepEqual(await listedInDialog(page, "Waits for the work of"), ["t/camera"]);
      await button(dialog(page), "Stop").click();
      await dialog(page).getByText("keeps waiting").waitFor();
      await page.reload();

      await wait.getByText("at the latest").waitFor();
      await button(wait, ending).click();
      await button(dialog(page), ending).click();
      await wait.waitFor({ state: "hidden" });
    }
    await button(page, "Start").waitFor();
  },

  /** Checks the counts beside a recovering problem, a long reason, and a failure behind many commands. */
  async attention(page) {
    await row(page, "t/fragile").waitFor();
    woodward("signal", "t/fragile", "KILL");
    await page.getByRole("heading", { name: "1 problem needs attention" }).waitFor();
    woodward("stop", "t/chain/c", "-m", "the mirror is being cleaned, ".repeat(8));
    await row(page, "t/chain/c", "stopped").waitFor();
    for (const width of [1440, 390]) {
      await page.setViewportSize({ width, height: 900 });
      const isWhole = (reason) => reason.clientHeight > 0 && reason.scrollHeight <= reason.clientHeight + 1 && reason.scrollWidth <= reason.clientWidth;
      assert.ok(await row(page, "t/chain/c").locator(".summary").evaluate(isWhole), `the reason is cut at ${width} pixels`);
    }

    await page.waitForFunction(() => document.title.startsWith("(1 critical)"));
    while (!woodward("events", "t/fragile").includes("problem opened")) await page.waitForTimeout(200);
    woodward("start", "t/fragile");
    await page.locator("[data-problem='t/fragile']").getByText("is recovering").waitFor();
    assert.doesNotMatch(await page.title(), /critical/);
    assert.equal(await page.locator(".total.condition-problems:visible").count(), 0, "a recovering problem is counted");

    // The daemon's answer is extended by 600 later commands, and cut as the daemon would cut it.
    await page.route("**/v1/incidents*", async (route) => {
      const found = await (await route.fetch()).json();
      const command = found.incidents.findLast(({ kind }) => kind === "operator");
      const commands = Array.from({ length: 600 }, (_, index) => ({ ...command, id: `command-${index}` }));
      const count = Number(new URL(route.request().url()).searchParams.get("n") ?? 200);
      await route.fulfill({ json: { ...found, incidents: [...found.incidents, ...commands].slice(-count) } });
    });
    await page.getByRole("link", { name: "Incidents", exact: true }).click();
    await button(page, "Problems only").click();
    await page.locator(".incidents .incident .cause").getByText("t/fragile").first().waitFor();
    await page.unrouteAll({ behavior: "ignoreErrors" });
  },

  /** Acknowledges a problem with a silence, ends the silence, and stops the failed service. The tree is `NESTED`. */
  async silence(page) {
    await row(page, "t/fragile").waitFor();
    woodward("signal", "t/fragile", "KILL");
    const problem = page.locator("[data-problem='t/fragile']");
    await button(problem, "Silence …").click();
    await dialog(page).getByLabel("Reason").fill("mirror <b>cleaning</b>");
    await confirmDialog(page);
    await problem.getByText("“mirror <b>cleaning</b>”").waitFor();
    assert.match(await page.title(), /^\(1 silenced\)/);
    assert.match(woodward("events", "t/fragile"), /mirror <b>cleaning/);

    await problem.getByRole("link").first().click();
    await button(page.getByRole("article"), "End silence").click();
    await button(dialog(page), "End silence").click();
    await button(problem, "Silence …").waitFor();
    await button(page, "Stop").click();
    await confirmDialog(page);
    await problem.waitFor({ state: "hidden" });
  },

  /** Finds the culprit of an escalation, and brings its subtree back. The tree is `TELESCOPE` in escalation.rs. */
  async escalation(page) {
    const problem = page.locator("[data-problem='t/mount']");
    await problem.getByRole("list", { name: "Escalation" }).waitFor();
    assert.deepEqual(await problem.locator(".escalation a").allTextContents(), ["encoder", "axes", "mount"]);
    assert.deepEqual(await listedPaths(page, "[data-role=culprit]"), ["t/mount/axes/encoder"]);
    assert.deepEqual(await listedPaths(page, "[data-role=victim]"), ["t/mount/plc"]);
    await row(page, "t/mount/axes").getByText("1/1").waitFor();
    await assertAccessible(page);

    await page.setViewportSize({ width: 360, height: 640 });
    for (const part of [problem.getByText("no index pulse"), button(problem, "Restart mount")]) {
      const { x, y, width, height } = await part.boundingBox();
      assert.ok(x + width <= 360 && y + height <= 640, `${part} is not on the first screen`);
    }

    await openService(page, "t/mount/axes/encoder");
    assert.equal(await button(page, /^Silence/).count(), 1);
    await button(problem, "Restart mount").click();
    await dialog(page).getByRole("list", { name: "Stays stopped" }).getByText("t/mount/axes/motor").waitFor();
    await confirmDialog(page);

    // The timeline marks a bystander only while it was down. The times are replaced, because the real ones vary.
    const began = Date.now() - 60_000;
    const stretches = ["up", "down", "up", "down", "up"]
      .map((condition, n) => ({ condition, from: began + n * 10_000, until: began + (n + 1) * 10_000 }));
    const found = JSON.parse(woodward("incidents", "--json"));
    const escalation = found.incidents.find(({ affected }) => affected.includes("t/mount/plc"));
    await page.route("**/v1/stretches?*", (route) => route.fulfill({ json: stretches }));
    await page.route("**/v1/incidents?*", (route) =>
      route.fulfill({ json: { ...found, since: began, incidents: [{ ...escalation, began, ended: began + 50_000 }] } }));
    await page.goto(new URL("#?incidents", page.url()).href);
    const bars = page.locator(".lane-name[title='t/mount/plc'] + .lane .bar");
    await bars.first().waitFor();
    assert.equal(await bars.count(), 2);
    await page.unrouteAll({ behavior: "ignoreErrors" });
  },

  /** Waits until the overview lists exactly the problems with these root causes. */
  async problems(page, ...roots) {
    await button(page, /^Show all/).click();
    const isListed = (expected) => [...document.querySelectorAll("[data-root]")].map((one) => one.dataset.root).sort().join() === expected;
    await page.waitForFunction(isListed, roots.sort().join());
    const unsilenced = await page.locator("[data-root]", { hasNotText: "Silenced by" }).count();
    await button(page, `${unsilenced} problems`).waitFor();
    await page.getByRole("heading", { name: `${unsilenced} problems need attention` }).waitFor();
  },

  /** Follows an incident to its logs, and runs axe-core on every view. The tree is `NESTED` in browser.rs. */
  async incidents(page) {
    await row(page, "t/fragile").waitFor();
    woodward("signal", "t/fragile", "KILL");
    await page.locator(".incident", { hasText: "t/fragile" }).waitFor();
    await row(page, "t/chain/b").press(" ");
    await assertAccessible(page);
    await page.keyboard.press("r");
    await dialog(page).waitFor();
    await assertAccessible(page);
    await button(page, "Cancel").click();

    woodward("start", "t/fragile", "-m", "disk <i>replaced</i>");
    await page.keyboard.press("i");
    const incident = page.locator(".incidents .incident", { hasText: "recovered" });
    await incident.waitFor();
    await page.locator(".timeline button.condition-degraded").click();
    await incident.getByText("“disk <i>replaced</i>”").waitFor();
    await incident.locator(".excerpt").getByText("last words").waitFor();
    await assertAccessible(page);
    await incident.getByRole("link", { name: "Logs at that time" }).click();
    await page.locator(".output").getByText("last words").first().waitFor();
    // The link goes back one minute. If the browser was slow to start, the line of the first run is older.
    assert.equal(await page.getByLabel("Time range").inputValue(), "custom");
    await page.getByLabel("Time range").selectOption({ label: "Any time" });
    await page.locator(".output").getByText("New run").waitFor();
    await assertAccessible(page);

    await page.goto(new URL("#/t/fragile", page.url()).href);
    await page.locator(".charts canvas").first().waitFor();
    await assertAccessible(page);
    await page.getByRole("link", { name: "Usage" }).click();
    await page.locator(".usage table").waitFor();
    await assertAccessible(page);
  },

  /** Searches, pages, pauses and downloads the output of two services. The tree is `TALKING` in browser.rs. */
  async logs(page) {
    const output = page.locator(".output");
    const search = page.getByLabel("Search the output");
    await row(page, "t/archive").press("l");
    await output.getByText("line 3000", { exact: true }).waitFor();
    assert.ok((await page.locator(".log-line").count()) < 1000, "only a window of the lines is rendered");
    while (!(await button(page, "Load earlier lines").isVisible())) await output.evaluate((element) => (element.scrollTop = 0));
    assert.equal(await output.locator(".log-line > span").first().textContent(), "line 2001");
    await button(page, "Load earlier lines").click();
    await output.getByText("line 2000", { exact: true }).waitFor();

    await search.fill("(");
    await page.getByRole("alert").getByText("cannot read the pattern").waitFor();
    await page.getByText("Search failed").waitFor();
    assert.equal(await page.locator(".log-line").count(), 0, "the lines of the previous search are still shown");
    await search.fill("^line 7$|error");
    await output.getByText("line 7", { exact: true }).waitFor();
    await page.getByLabel("Service to add").selectOption("t/tty");
    await output.locator(".ansi-red", { hasText: "ERROR" }).waitFor();
    const [download] = await Promise.all([page.waitForEvent("download"), button(page, "Download").click()]);
    const lines = readFileSync(await download.path(), "utf8").trim().split("\n");
    assert.deepEqual(lines.map((line) => line.replace(/^\S+ /, "")), ["t/archive line 7", "t/tty ERROR see the manual"]);

    await page.goto(new URL("#/t/tty", page.url()).href);
    await page.locator("article .output").getByText("100%").waitFor();
    assert.deepEqual(await output.locator(".log-line > span").allTextContents(), ["ERROR see the manual", "100%"]);
    await button(page, "Pause").click();
    woodward("signal", "t/tty", "KILL");
    await page.locator(".why .excerpt").getByText("see the manual").waitFor();
    await page.locator(".facts").getByText("pid ").waitFor();
    assert.equal(await page.locator(".log-line").count(), 2, "a paused log does not change");
    await button(page, "Resume").click();
    await output.getByText(/New run · the previous run .*SIGKILL/).waitFor();
    await page.getByLabel("Time range").selectOption("custom");
    await page.getByLabel("To", { exact: true }).fill("2001-01-01T00:00");
    await output.getByText("No lines.").waitFor();
  },

  /** Holds a button down while the view is updated, and checks that the click still counts. */
  async press(page, path) {
    await openService(page, path);
    await button(page, "Restart").hover();
    await page.mouse.down();
    woodward("hold", path);
    await page.locator(".state").getByText("held by").waitFor();
    await page.mouse.up();
    await dialog(page).getByLabel("Reason").waitFor();
  },

  /** Logs in as a viewer and checks that no commands are offered. */
  async viewer(page, path, name, password) {
    await page.getByLabel("Name").waitFor();
    await assertAccessible(page);
    await logIn(page, name, password);
    await row(page, path).waitFor();
    assert.equal(await page.getByRole("checkbox").count(), 0, "a viewer can select services");
    await openService(page, path);
    await page.locator(".facts").getByText("pid ").waitFor();
    await page.locator(".why .answer").waitFor();
    assert.equal(await page.locator(".actions button, .configuration button").count(), 0, "a viewer is offered commands");
    assert.ok(await page.locator("#to-changes").isHidden(), "a viewer is offered changes");
  },

  /** Visits a web server on another port, which gets the cookie. Then opens the link in a second window, and restarts a child in the first. */
  async neighbour(page, path) {
    await row(page, path).waitFor();
    let cookie = "";
    const neighbour = createWebServer((request, response) => {
      cookie ||= request.headers.cookie ?? "";
      response.end("another service");
    }).unref();
    await new Promise((resolve) => neighbour.listen(0, "127.0.0.1", resolve));
    const second = await page.context().newPage();
    await second.goto(`http://127.0.0.1:${neighbour.address().port}/`);
    assert.match(cookie, /^woodward_/);
    assert.equal(await second.evaluate(() => localStorage.length), 0, "the other port sees the token");
    for (const endpoint of ["session", "v1/status", "logs"]) {
      assert.equal((await fetch(new URL(endpoint, page.url()), { headers: { cookie } })).status, 403, endpoint);
    }

    second.setDefaultTimeout(timeout);
    await second.goto(process.argv[3]);
    await row(second, path).waitFor();
    await openService(page, path);
    await button(page, "Restart").click();
    await confirmDialog(page);
    await page.getByText(`Restarted ${path}.`).waitFor();
  },

  /** Follows the logs in a second window, and logs out in the first. The tree is `TALKING`. */
  async logout(page, name, password) {
    await logIn(page, name, password);
    await row(page, "t/tty").waitFor();
    const second = await page.context().newPage();
    second.setDefaultTimeout(timeout);
    await second.goto(new URL("#?logs", page.url()).href);
    await second.getByText("the manual").waitFor();
    await second.keyboard.press("?");
    await dialog(second).waitFor();

    await page.locator("#log-out").click();
    for (const one of [page, second]) await one.getByLabel("Password").waitFor();
    assert.equal(await second.getByText("the manual").count(), 0, "the output is still shown");
    assert.equal(await dialog(second).count(), 0, "a dialog covers the login form");
    await logIn(second, name, password);
    await second.getByText("the manual").waitFor();
  },

  /** Checks that a child is shown, along with a warning about the unresponsive daemon at `socket`. */
  async silent(page, path, socket) {
    await row(page, path).waitFor();
    await page.getByRole("alert").getByText(socket).waitFor();
  },

  /** Logs in through a proxy, and restarts a child after the page has lost its session. */
  async renewed(page, path, name, secret) {
    await page.context().setExtraHTTPHeaders({ "X-Remote-User": name, "X-Woodward-Secret": secret });
    await page.reload();
    await openService(page, path);
    await button(page, "Restart").click();
    await dialog(page).waitFor();
    await page.context().clearCookies();
    await confirmDialog(page);
    await page.getByText(`Restarted ${path}.`).waitFor();
  },

  /** Checks that markup in a service's text is shown as text and not executed. */
  async text(page, path, text) {
    await openService(page, path);
    await page.locator(".description").getByText(text).waitFor();
    await page.locator(".output").getByText(text).first().waitFor();
    assert.ok(!(await page.evaluate(() => "harm" in window)), "text of a service was run as a script");
    assert.equal(await page.locator("main script").count(), 0, "text of a service became an element");
  },

  /** Checks that a repeated line is shown twice. Prints `here` after the first. */
  async again(page, path, text) {
    await openService(page, path);
    const lines = page.locator(".output").getByText(text);
    await lines.first().waitFor();
    console.log("here");
    await lines.nth(1).waitFor();
  },

  /** Applies a tree file that is edited again while its dialog is open, and then rolls it back. */
  async apply(page, file) {
    await page.getByRole("link", { name: /Changes/ }).click();
    await page.locator(".forecast del").first().waitFor();
    await assertAccessible(page);
    await button(page, "Apply …").click();
    await dialog(page).getByText("t/b", { exact: true }).waitFor();
    writeFileSync(file, readFileSync(file, "utf8").replace('"1000"', '"1002"'));
    await dialog(page).getByLabel("Reason").press("Enter");
    await dialog(page).getByText("the preview is out of date").waitFor();
    await dialog(page).getByText("t/a", { exact: true }).waitFor();
    assert.deepEqual(["t/a", "t/b"].map((path) => statusOf(path).restarts), [0, 0]);
    await confirmDialog(page);
    await page.getByText("The running tree matches its file.").waitFor();
    await button(page, "Roll back t to revision 1 …").click();
    await dialog(page).locator("del", { hasText: "1002" }).waitFor();
    await confirmDialog(page);
    await page.locator("main ins", { hasText: "1002" }).waitFor();
  },

  /** Rolls back although a named file and a password differ from the revision. */
  async rollback(page) {
    await page.getByRole("link", { name: /Changes/ }).click();
    await button(page, "Roll back t to revision 1 …").click();
    await dialog(page).getByText("upload is new").waitFor();
    await dialog(page).getByLabel("Start the files that are on disk").check();
    await dialog(page).getByText("revision 1 has older values of PASSWORD").waitFor();
    await dialog(page).getByLabel("Values of PASSWORD").selectOption("current");
    await dialog(page).getByText("going back to revision 1").waitFor();
    await assertAccessible(page);
    await confirmDialog(page);
  },

  /** Checks what the dialogs report about a stopped service, and the error for a daemon without incidents. */
  async stopped(page, file) {
    woodward("stop", "t/b");
    writeFileSync(file, readFileSync(file, "utf8").replace("1001", "1002"));
    await row(page, "t/b", "stopped").waitFor();
    for (const path of ["t/a", "t/b"]) await page.getByLabel(`Select ${path}`, { exact: true }).click();
    await button(page, "Stop").click();
    await dialog(page).waitFor();
    assert.deepEqual(await listedInDialog(page, "Skipped"), ["t/b"]);
    await button(page, "Cancel").click();

    await page.getByRole("link", { name: /Changes/ }).click();
    await page.getByText("1 service will stay up, 1 service will stay down").waitFor();
    await page.locator(".forecast").getByText("changes at its next start").waitFor();
  },

  /** Waits for the banner about an unreachable daemon, prints `away`, and waits until the daemon is back. */
  async away(page) {
    await row(page, "t").waitFor();
    console.log("here");
    await page.getByText("The daemon does not answer.").waitFor();
    assert.match(await page.title(), /^\(no answer\)/);
    console.log("away");
    await page.getByText("The daemon does not answer.").waitFor({ state: "hidden" });
    await page.getByText(/All \d+ services are healthy/).waitFor();
  },

  /** Loses the connection without a close. The page's clock only moves when the test moves it. The tree is `NESTED`. */
  async dropped(page) {
    const relay = await startRelay(process.argv[3]);
    if (process.env.PAGE_FROM_CHECKOUT) await usePageFromCheckout(page, relay.link.href);
    await page.clock.install();
    await page.goto(relay.link.href);
    await page.getByRole("heading", { name: "All 4 services are healthy" }).waitFor();
    relay.isCut = true;
    woodward("signal", "t/fragile", "KILL");
    await page.clock.pauseAt(await page.evaluate(() => Date.now() + 2000)).catch(() => {});
    for (let second = 2; second < 15; second += 1) await page.clock.runFor(1000);
    assert.match(await page.locator("#banner").innerText(), /^The web console does not answer/);
    assert.match(await page.title(), /^\(no answer\)/);
    assert.match(await page.locator("main").evaluate((main) => getComputedStyle(main).filter), /grayscale/);
    relay.isCut = false;
    for (let step = 0; step < 1000 && !(await row(page, "t/fragile", "failed").isVisible()); step += 1) {
      await page.clock.runFor(1000);
      await new Promise((resolve) => setTimeout(resolve, 100));
    }
    await page.clock.resume();
    await row(page, "t/fragile", "failed").waitFor();
    await page.locator("#banner").waitFor({ state: "hidden" });
  },

  /**
   * Opens a service in several windows, which all follow its output, and stops it from the last. Even four windows have more
   * streams than the browser has connections. The tree is `NESTED`.
   */
  async windows(page, count = "10") {
    await row(page, "t/fragile").waitFor();
    const windows = [page];
    while (windows.length < Number(count)) windows.push(await page.context().newPage());
    for (const one of windows) {
      one.setDefaultTimeout(timeout);
      if (process.env.PAGE_FROM_CHECKOUT) await usePageFromCheckout(one, page.url());
      await one.goto(new URL("#/t/fragile", page.url()).href);
      await one.locator(".output").getByText("last words").waitFor();
      assert.equal(await one.evaluate(() => document.visibilityState), "visible");
    }
    await button(windows.at(-1), "Restart").click();
    await confirmDialog(windows.at(-1));
    for (const one of windows) await one.locator(".output").getByText("last words").nth(1).waitFor();
    await button(windows.at(-1), "Stop").click();
    await confirmDialog(windows.at(-1));
    for (const one of windows) await one.locator(".state").getByText("stopped by").waitFor();
  },

  /** Delays each response until the page has a reason to repeat its request, as a slow link does. The tree is `NESTED`. */
  async late(page) {
    await row(page, "t/fragile").waitFor();
    let pending = 0;
    let mostPending = 0;
    await page.route("**/v1/actions?*", async (route) => {
      mostPending = Math.max(mostPending, ++pending);
      // The page refreshes its buttons every five seconds.
      await new Promise((resolve) => setTimeout(resolve, 6000));
      pending -= 1;
      await route.continue();
    });
    await openService(page, "t/fragile");
    await button(page, "Restart").waitFor();
    assert.equal(mostPending, 1, "the requests have piled up");

    let held;
    await page.route("**/v1/incidents?*", (route) => {
      void held?.continue();
      held = route;
    });
    await page.goto(new URL("#?incidents", page.url()).href);
    await button(page, "Problems only").click();
    await page.getByText("0 incidents and").waitFor();
    await page.unrouteAll({ behavior: "ignoreErrors" });
  },

  /** Checks that only applicable commands and exact undos are offered. The tree is `MIXED` in browser.rs. */
  async undo(page) {
    const stop = async (path) => {
      await page.goto(new URL(`#/${path}`, page.url()).href);
      await page.getByRole("article", { name: path }).getByRole("button", { name: "Stop" }).click();
      assert.equal(await button(page, "Reload").count(), 0, "a service without `reload` is offered a reload");
      await confirmDialog(page);
      await page.getByText(`Stopped ${path}.`).waitFor();
    };
    await row(page, "t/job").waitFor();
    await stop("t/job");
    assert.equal(await button(page, "Undo").count(), 0, "a start would run the job");
    await stop("t/group/plain");
    await page.locator(".command").getByText("sh -c 'exec sleep 1000'").waitFor();
    woodward("start", "t/group/plain");
    woodward("stop", "t/group/plain", "-m", "another reason");
    await button(page, "Undo").click();
    await dialog(page).getByText("the state has changed since").waitFor();
  },

  /** Follows a tree that gave up through the views, and prints the command that starts it again. */
  async gave_up(page) {
    const card = page.locator(".gave-up");
    await card.getByText("cannot open the data file").waitFor();
    await page.locator(".incident", { hasText: "exit 37" }).first().waitFor();
    await row(page, "t/db", "failed").getByRole("img").waitFor();
    await assertAccessible(page);
    await openService(page, "t/db");
    await page.locator(".why .answer").getByText("37").waitFor();
    await page.locator(".output").getByText("cannot open the data file").first().waitFor();
    await page.getByText(/% up, \d+ outage/).waitFor();
    console.log(await page.locator(".how-to-start .command").innerText());
  },

  /** Previews the failure of a node, and then moves a failover group. */
  async move(page, group, from, to) {
    await page.getByRole("link", { name: "Cluster" }).click();
    const cluster = page.locator(".cluster");
    await cluster.getByRole("heading", { name: "Nodes" }).waitFor();
    await assertAccessible(page);
    await cluster.getByRole("row", { name: new RegExp(`^${from}`) }).getByRole("button", { name: "What if" }).click();
    await dialog(page).getByText(`to ${to}`).waitFor();
    await button(page, "Close").click();
    const own = cluster.getByRole("row", { name: new RegExp(`^${group}`) });
    await own.getByRole("button", { name: "Move" }).click();
    await page.getByRole("combobox", { name: /^To/ }).selectOption(to);
    await dialog(page).getByLabel("Reason").press("Enter");
    await own.getByText(`active on ${to}`).waitFor();
  },

  /** Checks that a large tree is shortened, and finds one service by name. */
  async many(page, path) {
    await button(page, "1000 stopped").waitFor();
    assert.ok((await listedPaths(page)).length < 200, "all rows are listed although no service needs attention");
    await page.keyboard.press("/");
    await page.locator("input[type=search]:focus").waitFor();
    await page.keyboard.type(path);
    await page.keyboard.press("Enter");
    await page.keyboard.press("Enter");
    await page.getByRole("article", { name: path }).waitFor();
  },

  /** Checks that the hosts `a` and `b` come first, and that a click leads to the services of one. */
  async site(page) {
    await row(page, "*a").waitFor();
    await row(page, "*b", "degraded").or(row(page, "*b", "stopped")).waitFor();
    assert.deepEqual(await listedPaths(page), ["*a", "*b"]);
    await row(page, "*b").getByRole("link").click();
    await row(page, "b:t/web", "stopped").waitFor();
    assert.ok((await listedPaths(page)).every((path) => path.startsWith("b:")));
    await openService(page, "b:t/web");
    await page.locator(".output").getByText("only recent lines of other hosts").waitFor();
  },
};

const [scenario, link, ...parameters] = process.argv.slice(2);
const { browser, page, complaints } = await open(SCREENS[process.env.SCREEN]);
page.setDefaultTimeout(timeout);
try {
  if (process.env.PAGE_FROM_CHECKOUT) await usePageFromCheckout(page, link);
  await page.goto(link);
  await scenarios[scenario](page, ...parameters);
  if (complaints.length > 0) throw new Error(`the page complained:\n${complaints.join("\n")}`);
} catch (error) {
  console.error(error, `\nthe page:\n${await page.locator("body").innerText().catch(() => "")}`, complaints.join("\n"));
  process.exitCode = 1;
} finally {
  await browser.close();
}
