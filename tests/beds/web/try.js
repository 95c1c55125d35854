// Browser test scenarios, which operate the page with mouse and keyboard as a user would.
//
// ```text
// node tests/beds/web/try.js SCENARIO URL [ARGUMENT ...]
// ```

import { open } from "./browser.js";

/** @typedef {import("playwright-core").Page} Page */

/**
 * @param {Page} page
 * @param {string} name
 * @param {string} password
 */
async function logIn(page, name, password) {
  await page.getByLabel("Name").fill(name);
  await page.getByLabel("Password").fill(password);
  await page.getByRole("button", { name: "Log in" }).click();
}

/** @type {Record<string, (page: Page, ...args: string[]) => Promise<void>>} */
const things = {
  /** Restarts a child with the mouse, changes one of its limits, and then holds it with the keyboard. */
  async restart(page, path) {
    await page.getByRole("treeitem", { name: path }).click();
    const state = page.locator(".child .state");
    const pid = /pid \d+/.exec((await state.filter({ hasText: "pid" }).textContent()) ?? "")?.[0] ?? "";
    await page.getByRole("button", { name: "Restart" }).click();
    await page.getByLabel("Reason").fill("mirror is <b>moved</b>");
    await page.keyboard.press("Enter");
    await page.locator("dialog").waitFor({ state: "hidden" });
    await state.filter({ hasText: /pid \d+/, hasNotText: pid }).waitFor();
    await page.locator(".why").getByText("mirror is <b>moved</b>").first().waitFor();
    await page.locator(".news").getByText(`${path} was restarted`).waitFor();
    await page.getByText("Command, limits, last runs").click();
    await page.getByRole("button", { name: "Change limits" }).click();
    await page.getByLabel("Memory throttling threshold").fill("64M");
    await page.keyboard.press("Enter");
    await page.getByText("64M, set at runtime; the tree file has nothing").waitFor();
    await page.getByRole("link", { name: "Usage" }).click();
    await page.getByRole("row", { name: path }).getByRole("link").click();
    // The shortcut only works once the detail view is shown.
    await page.getByRole("article", { name: path }).waitFor();
    await page.keyboard.press("h");
    await page.getByLabel("Reason").press("Enter");
    await page.locator("dialog").waitFor({ state: "hidden" });
    await state.filter({ hasText: "held by" }).waitFor();
    await page.keyboard.press("Escape");
    await page.getByRole("treeitem", { name: `${path}: held` }).waitFor();
  },

  /**
   * Holds a button down while another child is restarted, and checks that the click still counts. Prints
   * `here` once it is down.
   */
  async press(page, path, other) {
    await page.getByRole("treeitem", { name: path }).click();
    await page.getByRole("button", { name: "Restart" }).hover();
    await page.mouse.down();
    console.log("here");
    await page.locator(".news").getByText(`${other} was restarted`).waitFor();
    await page.mouse.up();
    await page.getByLabel("Reason").waitFor();
  },

  /** Logs in as a viewer and checks that no commands are offered. */
  async look(page, path, name, password) {
    await logIn(page, name, password);
    await page.getByRole("treeitem", { name: path }).click();
    await page.locator(".child .state").filter({ hasText: "pid" }).waitFor();
    await page.locator(".why .answer").waitFor();
    const offered = await page.locator(".verbs button").count();
    if (offered > 0) throw new Error(`a viewer is offered ${offered} buttons`);
    if (await page.locator("#to-changes").isVisible()) throw new Error("a viewer is offered changes");
  },

  /** Checks that a child is shown, along with a warning about the unresponsive daemon at `socket`. */
  async silent(page, path, socket) {
    await page.getByRole("treeitem", { name: path }).waitFor();
    await page.getByRole("alert").getByText(socket).waitFor();
  },

  /** Logs in through a proxy, and restarts a child after the page has lost its session. */
  async renewed(page, path, name, secret) {
    await page.context().setExtraHTTPHeaders({ "X-Remote-User": name, "X-Woodward-Secret": secret });
    await page.reload();
    await page.getByRole("treeitem", { name: path }).click();
    await page.getByRole("button", { name: "Restart" }).click();
    await page.context().clearCookies();
    await page.getByLabel("Reason").press("Enter");
    await page.locator("dialog").waitFor({ state: "hidden" });
    await page.locator(".news").getByText(`${path} was restarted`).waitFor();
  },

  /** Checks that markup in a service's text is shown as text and not executed. */
  async text(page, path, text) {
    await page.getByRole("treeitem", { name: path }).click();
    await page.locator(".child .about").getByText(text).waitFor();
    await page.locator(".output").getByText(text).first().waitFor();
    if (await page.evaluate(() => "harm" in window)) throw new Error("text of a service was run as a script");
    if (await page.locator("main script").count()) throw new Error("text of a service became an element");
  },

  /** Checks that a repeated line is shown twice. Prints `here` after the first. */
  async again(page, path, text) {
    await page.getByRole("treeitem", { name: path }).click();
    const lines = page.locator(".output").getByText(text);
    await lines.first().waitFor();
    console.log("here");
    await lines.nth(1).waitFor();
  },

  /** Previews a changed tree file and applies it. */
  async apply(page, path) {
    await page.getByRole("link", { name: /Changes/ }).click();
    await page.locator(".fates").getByText(path, { exact: true }).waitFor();
    await page.locator(".fates del").first().waitFor();
    await page.getByRole("button", { name: "Apply" }).click();
    await page.getByLabel("Reason").press("Enter");
    await page.getByText("The running tree matches its file.").waitFor();
  },

  /** Waits for the banner about an unreachable daemon, prints `away`, and waits until the daemon is back. */
  async away(page) {
    await page.getByRole("treeitem").first().waitFor();
    console.log("here");
    await page.getByText("The daemon does not answer.").waitFor();
    console.log("away");
    await page.getByText("The daemon does not answer.").waitFor({ state: "hidden" });
    await page.getByText(/All \d+ services are healthy/).waitFor();
  },

  /** Previews the failure of a node, and then moves a failover group. */
  async move(page, group, from, to) {
    await page.getByRole("link", { name: "Cluster" }).click();
    await page.getByRole("row", { name: new RegExp(`^${from}`) }).getByRole("button", { name: "What if" }).click();
    await page.locator("dialog").getByText(`to ${to}`).waitFor();
    await page.getByRole("button", { name: "Close" }).click();
    const own = page.getByRole("row", { name: new RegExp(`^${group}`) });
    await own.getByRole("button", { name: "Move" }).click();
    await page.getByRole("combobox", { name: /^To/ }).selectOption(to);
    await page.getByLabel("Reason").press("Enter");
    await own.getByText(`active on ${to}`).waitFor();
  },

  /** Checks that a large tree is collapsed, and finds one service by name. */
  async many(page, path) {
    await page.getByText("No service is running. 1000 waiting for a manual start.").waitFor();
    const lines = await page.getByRole("treeitem").count();
    if (lines > 100) throw new Error(`${lines} lines are shown although no service needs attention`);
    await page.keyboard.press("/");
    await page.locator("input[type=search]:focus").waitFor();
    await page.keyboard.type(path);
    await page.keyboard.press("Tab");
    await page.keyboard.press("Enter");
    await page.getByRole("article", { name: path }).waitFor();
  },
};

const [what, url, ...args] = process.argv.slice(2);
const { browser, page, complaints } = await open();
page.setDefaultTimeout(120_000);
try {
  await page.goto(url);
  await things[what](page, ...args);
  if (complaints.length > 0) throw new Error(`the page complained:\n${complaints.join("\n")}`);
} catch (error) {
  console.error(error, `\nthe page:\n${await page.locator("body").innerText().catch(() => "")}`, complaints.join("\n"));
  process.exitCode = 1;
} finally {
  await browser.close();
}
