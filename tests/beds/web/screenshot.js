// Regenerates the README's screenshot, docs/images/console.png.
//
// ```text
// node tests/beds/web/screenshot.js PROGRAM [--keep]
// ```
//
// The script runs demo.toml and makes some services fail. It then moves those events back in time, so that the
// history looks like a whole day. With --keep, it takes no picture, prints the console's link and keeps running.
// It needs Node.js 20.15 or later.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { crc32 } from "node:zlib";
import { open } from "./browser.js";

const [program, keep] = [resolve(process.argv[2]), process.argv[3] === "--keep"];
const directory = mkdtempSync(join(tmpdir(), "woodward-demo-"));
const env = { ...process.env, WOODWARD_SOCKET: join(directory, "socket"), WOODWARD_JOURNAL: "off", WOODWARD_SETTINGS: "/dev/null" };
const woodward = (...args) => execFileSync(program, args, { env, encoding: "utf8" });
/** The moments at which time is inserted into the history, each with the number of hours. */
const gaps = [];

async function startTree() {
  const daemon = spawn(program, ["run", join(import.meta.dirname, "demo.toml"), "--state", directory], { env, stdio: "ignore" });
  woodward("is-up", "--wait", "60s");
  await sleep(2000);
  return daemon;
}

async function stop(child) {
  if (child?.exitCode !== null || !child.kill()) return;
  await once(child, "exit");
}

async function fail(service, times = 1) {
  for (let count = 0; count < times; count += 1) {
    const [{ pid }] = JSON.parse(woodward("status", "--json", service));
    process.kill(pid, "SIGUSR2");
    await sleep(1000);
    if (count + 1 < times) woodward("is-up", "--wait", "60s");
  }
  await sleep(2000);
}

const pass = (hours) => gaps.push([Date.now(), hours]);

function insertGaps() {
  const file = join(directory, "observatory/history/history.jsonl");
  const shift = (at) => Math.round(gaps.reduce((sum, [moment, hours]) => sum + (at <= moment ? hours * 3_600_000 : 0), 0));
  const lines = readFileSync(file, "utf8").trim().split("\n").map((line) => {
    const { fact } = JSON.parse(line);
    const text = JSON.stringify({ ...fact, at: fact.at - shift(fact.at) });
    return `{"crc":"${crc32(text).toString(16).padStart(8, "0")}","fact":${text}}\n`;
  });
  writeFileSync(file, lines.join(""));
  // The run state has a copy of the events with their original times.
  rmSync(join(directory, "observatory/run"), { recursive: true });
}

let daemon, web;
try {
  daemon = await startTree();
  pass(9.2);
  await fail("readout");
  pass(4.1);
  woodward("stop", "reduce", "-m", "new calibration files");
  pass(1.3);
  woodward("start", "reduce");
  await sleep(1000);
  pass(4.4);
  await fail("archive", 3);
  pass(0.9);
  woodward("start", "archive", "-m", "storage is back");
  await sleep(1000);
  pass(3.2);
  await fail("guider");
  pass(3.6);
  await stop(daemon);
  insertGaps();

  daemon = await startTree();
  await fail("readout");
  await fail("encoder", 6);
  web = spawn(program, ["web", "--listen", "127.0.0.1:0"], { env, stdio: ["ignore", "pipe", "inherit"] });
  const link = String(await once(web.stdout, "data")).trim();
  if (keep) {
    console.log(link, env.WOODWARD_SOCKET);
    await Promise.race([once(process, "SIGINT"), once(process, "SIGTERM")]);
  } else {
    const { browser, page } = await open({ viewport: { width: 1440, height: 900 }, locale: "en-GB" });
    await page.goto(link);
    await page.locator("td.cpu", { hasText: "%" }).first().waitFor();
    await page.locator(".escalation").waitFor();
    await page.screenshot({ path: join(import.meta.dirname, "../../../docs/images/console.png") });
    await browser.close();
  }
} finally {
  await stop(web);
  await stop(daemon);
  rmSync(directory, { recursive: true });
}
