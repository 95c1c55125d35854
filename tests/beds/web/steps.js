// The locators and steps that the browser scenarios share.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { accessibilityViolations } from "./browser.js";

export const woodward = (...args) => execFileSync(process.env.PROGRAM, args, { encoding: "utf8" });
export const statusOf = (path) => JSON.parse(woodward("status", "--json", path))[0];
export const row = (page, path, condition) => page.locator(`tr[data-path="${path}"]${condition ? `[data-condition=${condition}]` : ""}`);
export const button = (page, name) => page.getByRole("button", { name, exact: typeof name === "string" });
export const dialog = (page) => page.getByRole("dialog");
export const listedPaths = (page, selector = "") => page.locator(`tr[data-path]${selector}`).evaluateAll((rows) => rows.map((one) => one.dataset.path));
export const listedInDialog = (page, name) => dialog(page).getByRole("list", { name }).getByRole("listitem").allTextContents();

export async function openService(page, path) {
  await row(page, path).getByRole("link").click();
  await page.getByRole("article", { name: path }).waitFor();
}

export async function confirmDialog(page) {
  await dialog(page).getByLabel("Reason").press("Enter");
  await dialog(page).waitFor({ state: "hidden" });
}

export async function assertAccessible(page) {
  for (const [colorScheme, rules] of [["dark", ["color-contrast"]], ["light"]]) {
    await page.emulateMedia({ colorScheme });
    assert.deepEqual(await accessibilityViolations(page, rules), [], `${page.url()} in ${colorScheme} mode`);
  }
}

export async function logIn(page, name, password) {
  await page.getByLabel("Name").fill(name);
  await page.getByLabel("Password").fill(password);
  await button(page, "Log in").click();
}
