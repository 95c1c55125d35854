// What a person does with the page, by clicks and keys.
//   node tests/beds/web/try.js WHAT URL [ARGUMENT ...]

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
  /** Restarts a child by a click and sees it happen, then holds it by keys. */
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
    // Before it is there, the key is nobody's.
    await page.getByRole("article", { name: path }).waitFor();
    await page.keyboard.press("h");
    await page.getByLabel("Reason").press("Enter");
    await page.locator("dialog").waitFor({ state: "hidden" });
    await state.filter({ hasText: "held by" }).waitFor();
    await page.keyboard.press("Escape");
    await page.getByRole("treeitem", { name: `${path}: held` }).waitFor();
  },

  /** Presses a button until another child was restarted: it says `here` when it does. The click counts all the same. */
  async press(page, path, other) {
    await page.getByRole("treeitem", { name: path }).click();
    await page.getByRole("button", { name: "Restart" }).hover();
    await page.mouse.down();
    console.log("here");
    await page.locator(".news").getByText(`${other} was restarted`).waitFor();
    await page.mouse.up();
    await page.getByLabel("Reason").waitFor();
  },

  /** Looks at everything, and is offered nothing to change. */
  async look(page, path, name, password) {
    await logIn(page, name, password);
    await page.getByRole("treeitem", { name: path }).click();
    await page.locator(".child .state").filter({ hasText: "pid" }).waitFor();
    await page.locator(".why .answer").waitFor();
    const offered = await page.locator(".verbs button").count();
    if (offered > 0) throw new Error(`a viewer is offered ${offered} buttons`);
    if (await page.locator("#to-changes").isVisible()) throw new Error("a viewer is offered changes");
  },

  /** Sees a child, and that the daemon at another socket says nothing. */
  async silent(page, path, socket) {
    await page.getByRole("treeitem", { name: path }).waitFor();
    await page.getByRole("alert").getByText(socket).waitFor();
  },

  /** Comes through a proxy, and restarts a child though the console has forgotten the session of the page. */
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

  /** Reads text of a service that would be a script if it were not text. */
  async text(page, path, text) {
    await page.getByRole("treeitem", { name: path }).click();
    await page.locator(".child .about").getByText(text).waitFor();
    await page.locator(".output").getByText(text).first().waitFor();
    if (await page.evaluate(() => "harm" in window)) throw new Error("text of a service was run as a script");
    if (await page.locator("main script").count()) throw new Error("text of a service became an element");
  },

  /** Sees a line that comes again; it says `here` when it has seen the first. */
  async again(page, path, text) {
    await page.getByRole("treeitem", { name: path }).click();
    const lines = page.locator(".output").getByText(text);
    await lines.first().waitFor();
    console.log("here");
    await lines.nth(1).waitFor();
  },

  /** Sees what a changed tree file would do, and applies it. */
  async apply(page, path) {
    await page.getByRole("link", { name: /Changes/ }).click();
    await page.locator(".fates").getByText(path, { exact: true }).waitFor();
    await page.locator(".fates del").first().waitFor();
    await page.getByRole("button", { name: "Apply" }).click();
    await page.getByLabel("Reason").press("Enter");
    await page.getByText("The running tree matches its file.").waitFor();
  },

  /** Is told that the daemon is away: it says `away` when it is, and waits until the daemon is back. */
  async away(page) {
    await page.getByRole("treeitem").first().waitFor();
    console.log("here");
    await page.getByText("The daemon does not answer.").waitFor();
    console.log("away");
    await page.getByText("The daemon does not answer.").waitFor({ state: "hidden" });
    await page.getByText(/All \d+ services are healthy/).waitFor();
  },

  /** Moves a group, after a look at what would become of it if its node died. */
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

  /** Finds one of very many by its name, and has folded the others. */
  async many(page, path) {
    await page.getByText("No service is running. 1000 waiting for a manual start.").waitFor();
    const lines = await page.getByRole("treeitem").count();
    if (lines > 100) throw new Error(`${lines} lines are shown of a forest that is well`);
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
