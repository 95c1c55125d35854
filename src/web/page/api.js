// The client for the console's HTTP API: queries, commands and event streams.

/**
 * @typedef {"healthy" | "starting" | "degraded" | "failed" | "stopped" | "unknown"} Condition
 * @typedef {{ used: number, intensity: number, period: number }} Budget
 * @typedef {{ good: number, asked: number, failing?: number, not_run?: number, last_failure: { at: string, text: string } | null,
 *   starved: string | null, waits_for: string | null }} Health
 * @typedef {{ path: string, kind: string, state: string, pid: number | null, generation: number, restarts: number,
 *   since: string, reason: string | null, held: { by: string, text: string | null, until: string | null } | null,
 *   next: string | null, exit: string | null, strategy: string | null, order?: string, limit: Budget | null,
 *   waits_for: string | null, dropped_lines: number, status_text: string | null, manual?: boolean,
 *   condition: Condition, condition_reason: string, services?: { up: number, total: number },
 *   health: Health | null }} Row
 * @typedef {{ seq: number, at: number, incident: number, path: string, generation: number, kind: string,
 *   text: string, fields?: Record<string, unknown> }} TreeEvent
 * @typedef {{ seq: number, at: number, path: string, generation: number, text: string,
 *   stream: string | null }} Line
 * @typedef {{ woodward: string, pid: number, host: string, started: string, trees: string[] }} Daemon
 * @typedef {{ error: string, hint?: string | null, code?: number }} Problem
 * @typedef {{ name: string, role: "viewer" | "operator" | "admin", token: string, accounts: boolean,
 *   remote: boolean, woodward: string }} Session
 * @typedef {{ cpu_us: number, io_us: number, memory_us: number }} Pressure
 * @typedef {{ at: number, generation: number, cpu_us: number | null, memory: number | null,
 *   pressure: Pressure | null }} Sample
 * @typedef {{ samples: Sample[], limits: { cpu_max?: number | null, memory_max?: number | null } }} Samples
 * @typedef {{ what: "plan" }
 *   | ({ what: "fact" } & TreeEvent)
 *   | ({ what: "forecast" } & import("./changes.js").Forecast)
 *   | { what: "outcome", path: string, problem: Problem | null, lines: Line[] }} Step
 * @typedef {Record<string, string | number | boolean | null | undefined>} Query
 */

/** Marks the page's requests, so that the server does not make the browser prompt for a password. */
const HEADERS = { "x-requested-with": "woodward" };

/** An error response from the server. */
export class ApiError extends Error {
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

/** How a daemon of release 0.1 refuses an endpoint or a parameter that was added later. */
const TOO_OLD = /^cannot answer.*: (wrong method|no such address|unknown `\w+=` in the query)$/;

/**
 * Converts an exception into a problem that can be displayed.
 *
 * @param {unknown} error
 * @returns {Problem}
 */
export function toProblem(error) {
  if (!(error instanceof ApiError)) return { error: `cannot reach the console: ${String(error)}` };
  if (!TOO_OLD.test(error.problem.error)) return error.problem;
  return { error: "cannot complete the request: the running daemon is older than this console", hint: "run `woodward upgrade`; services keep running" };
}

/** @type {Session | null} */
let session = null;

/** Loads and returns the current session, or `null` if the user is not logged in. */
export async function loadSession() {
  try {
    session = /** @type {Session} */ (await get("/session"));
  } catch (error) {
    if (error instanceof ApiError && error.status === 401) return null;
    throw error;
  }
  return session;
}

/** Reloads the session, and returns whether the same user now has a new one. */
async function renewSession() {
  const before = session;
  const now = await loadSession().catch(() => null);
  if (now?.name !== before?.name) session = before;
  return session?.token !== before?.token;
}

/** Returns whether the user has at least this role. @param {Session["role"]} role */
export function hasRole(role) {
  const roles = ["viewer", "operator", "admin"];
  return roles.indexOf(session?.role ?? "") >= roles.indexOf(role);
}

/** Returns the host of a path such as `dv01:acs/mount`, or "" if the console shows only its own host. @param {string} path */
export function hostOf(path) {
  if (!session?.remote) return "";
  // The host may be an IPv6 address, and the ID of the tree may contain colons too.
  const [tree] = path.split("/");
  return tree.slice(0, Math.max(0, /::|(:[0-9a-f]+){7}:/i.test(tree) ? tree.lastIndexOf(":") : tree.indexOf(":")));
}

/**
 * Returns the full URL of an endpoint. A proxy may serve the console under a path prefix.
 *
 * @param {string} endpoint
 * @param {Query} [query]
 */
export function url(endpoint, query = {}) {
  const result = new URL(`..${endpoint}`, import.meta.url);
  for (const [name, value] of Object.entries(query)) {
    // Empty `set.` parameters are kept, because they remove an override.
    const isSet = value !== null && value !== undefined && (value !== "" || name.startsWith("set."));
    if (isSet) result.searchParams.append(name, String(value));
  }
  return result.href;
}

/** Returns the response if it is successful, and throws an `ApiError` otherwise. @param {Response} response */
async function checked(response) {
  if (response.ok) return response;
  // A response that is not JSON comes from a proxy.
  const fallback = { error: `cannot complete the request: ${response.status} ${response.statusText}` };
  throw new ApiError(await response.json().catch(() => fallback), response.status);
}

/**
 * Sends a GET request and returns the parsed JSON.
 *
 * @param {string} endpoint
 * @param {Query} [query]
 * @returns {Promise<any>}
 */
export async function get(endpoint, query) {
  return (await checked(await fetch(url(endpoint, query), { headers: HEADERS }))).json();
}

/**
 * Posts a login or logout request.
 *
 * @param {string} endpoint
 * @param {unknown} body
 */
export async function post(endpoint, body) {
  const headers = { ...HEADERS, "content-type": "application/json" };
  await checked(await fetch(url(endpoint), { method: "POST", headers, body: JSON.stringify(body) }));
}

/**
 * Sends a command and reports its steps as they happen. Returns the problem, or `null` on success.
 *
 * @param {string} name
 * @param {Query} query
 * @param {(step: Step) => void} [onStep]
 * @returns {Promise<Problem | null>}
 */
export async function command(name, query, onStep = () => {}) {
  const send = () =>
    fetch(url(`/v1/${name}`, query), { method: "POST", headers: { ...HEADERS, "x-woodward-token": session?.token ?? "" } });
  /** @type {Problem | null} */
  let problem = null;
  // Cluster commands and previews need not end with an outcome.
  let isComplete = name.startsWith("cluster/") || Boolean(query.dry_run);
  try {
    let response = await send();
    // After a restart of the console, the old token is invalid, but a user behind a proxy is still logged in.
    if (response.status === 403 && (await renewSession())) response = await send();
    const reader = (await checked(response)).body?.pipeThrough(new TextDecoderStream()).getReader();
    let partial = "";
    for (let chunk = await reader?.read(); chunk && !chunk.done; chunk = await reader?.read()) {
      const lines = (partial + chunk.value).split("\n");
      partial = lines.pop() ?? "";
      for (const line of lines.filter((text) => text !== "" && text !== "null")) {
        const step = /** @type {Step} */ (JSON.parse(line));
        if (step.what === "outcome") [problem, isComplete] = [step.problem ?? problem, true];
        onStep(step);
      }
    }
  } catch (error) {
    return toProblem(error);
  }
  if (isComplete) return problem;
  return { error: `cannot confirm the ${name}: the connection closed early`, hint: "check the status before you try again" };
}

/**
 * Subscribes to a stream of server-sent events, and returns a function that unsubscribes. The browser
 * reconnects by itself, unless the server refuses the request.
 *
 * @param {string} endpoint
 * @param {Query} query
 * @param {Record<string, (data: any) => void>} handlers
 * @param {(isRefused: boolean) => void} onError
 */
export function subscribe(endpoint, query, handlers, onError) {
  const source = new EventSource(url(endpoint, query));
  for (const [event, handle] of Object.entries(handlers)) {
    source.addEventListener(event, (message) => handle(JSON.parse(message.data)));
  }
  source.addEventListener("error", () => onError(source.readyState === EventSource.CLOSED));
  return () => source.close();
}
