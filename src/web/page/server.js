// The client for the console's HTTP API: queries, commands and the live stream.

/**
 * @typedef {{ path: string, kind: string, state: string, pid: number | null, generation: number, restarts: number,
 *   since: string, reason: string | null, held: { by: string, text: string | null, until: string | null } | null,
 *   next: string | null, exit: string | null, strategy: string | null,
 *   limit: { used: number, intensity: number, period: number } | null, waits_for: string | null,
 *   dropped_lines: number, status_text: string | null, manual?: boolean,
 *   condition: "healthy" | "starting" | "degraded" | "failed" | "stopped" | "unknown", condition_reason: string,
 *   services?: { up: number, total: number },
 *   health: { good: number, asked: number, last_failure: { at: string, text: string } | null,
 *     starved: string | null, waits_for: string | null } | null }} Row
 * @typedef {{ seq: number, at: number, incident: number, path: string, generation: number, kind: string,
 *   text: string, fields?: Record<string, unknown> }} Fact
 * @typedef {{ seq: number, at: number, path: string, generation: number, text: string,
 *   stream: string | null }} Line
 * @typedef {{ woodward: string, pid: number, host: string, started: string, trees: string[] }} Daemon
 * @typedef {{ error: string, hint?: string | null, code?: number }} Problem
 * @typedef {{ name: string, role: "viewer" | "operator" | "admin", token: string, accounts: boolean,
 *   woodward: string }} Session
 * @typedef {{ cpu_us: number, io_us: number, memory_us: number }} Waited
 * @typedef {{ at: number, generation: number, cpu_us: number | null, memory: number | null,
 *   pressure: Waited | null }} Sample
 * @typedef {{ samples: Sample[], limits: { cpu_max?: number | null, memory_max?: number | null } }} Samples
 * @typedef {{ what: "plan", path: string, goes_along: string[], stays_up: string[] }
 *   | ({ what: "fact" } & Fact)
 *   | { what: "forecast", tree: string, paths: unknown[] }
 *   | { what: "outcome", path: string, problem: Problem | null, lines: Line[] }} Step
 */

/** An error response from the server. */
export class Refused extends Error {
  /**
   * @param {Problem} problem
   * @param {number} status
   */
  constructor(problem, status) {
    super(problem.error);
    this.problem = problem;
    this.status = status;
  }
}

/** @type {Session | null} */
let session = null;

/** Loads and returns the current session, or `null` if the user is not logged in. */
export async function begin() {
  try {
    session = /** @type {Session} */ (await get("/session"));
  } catch (error) {
    if (error instanceof Refused && error.status === 401) return null;
    throw error;
  }
  return session;
}

/**
 * Reloads the session, and returns whether the same user now has a new one. A different user has to reload
 * the page.
 */
async function isRenewed() {
  const before = session;
  const now = await begin().catch(() => null);
  if (now?.name !== before?.name) session = before;
  return session?.token !== before?.token;
}

/** Returns whether the user has at least this role. @param {"viewer" | "operator" | "admin"} role */
export function may(role) {
  const roles = ["viewer", "operator", "admin"];
  return roles.indexOf(session?.role ?? "") >= roles.indexOf(role);
}

/**
 * Returns the full URL of an endpoint. A proxy may serve the console under a path prefix.
 *
 * @param {string} address
 */
function here(address) {
  return new URL(`..${address}`, import.meta.url).href;
}

/**
 * @param {string} address
 * @param {Record<string, string | number | boolean | null | undefined>} [query]
 */
function url(address, query = {}) {
  // Empty `set.` parameters are kept, because they remove an override.
  const pairs = Object.entries(query)
    .filter(([name, value]) => value !== null && value !== undefined && (value !== "" || name.startsWith("set.")));
  const all = new URLSearchParams(pairs.map(([name, value]) => [name, String(value)])).toString();
  return here(all ? `${address}?${all}` : address);
}

/**
 * Returns the response if it is successful, and throws `Refused` otherwise.
 *
 * @param {Response} response
 * @returns {Promise<Response>}
 */
async function good(response) {
  if (response.ok) return response;
  /** @type {Problem} */
  let problem = { error: `cannot complete the request: ${response.status} ${response.statusText}` };
  try {
    problem = await response.json();
  } catch {
    // The response is not JSON, so it comes from a proxy and not from woodward.
  }
  throw new Refused(problem, response.status);
}

/**
 * Sends a GET request and returns the parsed JSON.
 *
 * @param {string} address
 * @param {Record<string, string | number | boolean | null | undefined>} [query]
 * @returns {Promise<any>}
 */
export async function get(address, query) {
  const response = await good(await fetch(url(address, query)));
  return response.json();
}

/**
 * Posts a login or logout request.
 *
 * @param {string} address
 * @param {unknown} body
 */
export async function send(address, body) {
  const headers = { "content-type": "application/json" };
  await good(await fetch(here(address), { method: "POST", headers, body: JSON.stringify(body) }));
}

/**
 * Sends a command, and calls `told` with each step as it happens. Returns the final problem, or `null` on
 * success.
 *
 * @param {string} verb
 * @param {Record<string, string | number | boolean | null | undefined>} query
 * @param {(step: Step) => void} [told]
 * @returns {Promise<Problem | null>}
 */
export async function change(verb, query, told = () => {}) {
  const ask = () => fetch(url(`/v1/${verb}`, query),
    { method: "POST", headers: { "x-woodward-token": session?.token ?? "" } });
  let answer = await ask();
  // After a restart of the console, the old token is invalid, but a user behind a proxy is still logged in.
  if (answer.status === 403 && await isRenewed()) answer = await ask();
  const response = await good(answer);
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  /** @type {Problem | null} */
  let problem = null;
  let rest = "";
  for (;;) {
    const { done, value } = (await reader?.read()) ?? { done: true, value: "" };
    if (done) return problem;
    const lines = (rest + value).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines.filter((one) => one !== "" && one !== "null")) {
      const step = /** @type {Step} */ (JSON.parse(line));
      if (step.what === "outcome") problem = step.problem ?? problem;
      told(step);
    }
  }
}

/**
 * Subscribes to the live stream, with the details of the child `path`. The browser reconnects automatically.
 * The stream is closed while the page is hidden, because browsers allow only a few connections per host.
 *
 * @param {string} path
 * @param {Record<string, (data: any) => void>} told handlers for state, rows, fact, away, lines, samples and
 * `broken`
 * @returns {() => void} a function that unsubscribes
 */
export function follow(path, told) {
  /** @type {EventSource | null} */
  let source = null;
  const open = () => {
    if (document.hidden || source) return;
    const opened = new EventSource(url("/live", { path }));
    source = opened;
    for (const [event, tell] of Object.entries(told)) {
      opened.addEventListener(event, (message) => tell(JSON.parse(message.data)));
    }
    opened.addEventListener("error", () => told.broken?.(opened.readyState === EventSource.CLOSED));
  };
  const close = () => {
    source?.close();
    source = null;
  };
  const turn = () => (document.hidden ? close() : open());
  document.addEventListener("visibilitychange", turn);
  open();
  return () => {
    document.removeEventListener("visibilitychange", turn);
    close();
  };
}
