// The client for the console's HTTP API: queries, commands and event streams.

import { readLines, SilenceError } from "./stream.js";

/**
 * @typedef {"healthy" | "starting" | "degraded" | "failed" | "stopped" | "unknown"} Condition
 * @typedef {{ used: number, intensity: number, period: number }} Budget
 * @typedef {{ good: number, asked: number, failing?: number, not_run?: number, last_failure: { at: string, text: string } | null,
 *   starved: string | null, waits_for: string | null }} Health
 * @typedef {{ path: string, kind: string, state: string, pid: number | null, generation: number, restarts: number,
 *   since: string, reason: string | null, held: { by: string, text: string | null, until: string | null } | null,
 *   next: string | null, exit: string | null, strategy: string | null, order?: string, limit: Budget | null,
 *   waits_for: string | null, dropped_lines: number, status_text: string | null, manual?: boolean,
 *   condition: Condition, condition_reason: string, cause?: { kind: string } | null, root_cause?: { path: string } | null, services?: { up: number, total: number },
 *   health: Health | null, runbook?: string, job?: object, busy?: boolean, protection?: { drained?: boolean, never_busy?: boolean }, waits?: Wait[] }} Row
 * @typedef {{ id: string, path: string, operation: string, since: string, can_cancel: boolean,
 *   services: { path: string, host?: string | null, reason: string, until?: string | null }[] }} Wait
 * @typedef {{ seq: number, at: number, incident: number, path: string, generation: number, kind: string,
 *   text: string, fields?: Record<string, unknown> }} TreeEvent
 * @typedef {{ seq: number, at: number, path: string, generation: number, text: string,
 *   stream: string | null }} Line
 * @typedef {{ woodward: string, pid: number, host: string, started: string, trees: string[] }} Daemon
 * @typedef {{ error: string, hint?: string | null, code?: number }} Problem
 * @typedef {{ path: string, tree: string, by: string, text: string | null, since: number, until: number }} Silence
 * @typedef {{ path: string, tree: string, kind: string, severity: "warning" | "critical", summary: string, root: string,
 *   cause: string, affected: string[], still_running?: string[], since: number, failures: number, next_step: string, runbook: string | null,
 *   escalation?: { path: string, limit: { intensity: number, period: number } | null }[], last_lines?: string[],
 *   recovering: boolean, silence: Omit<Silence, "tree"> | null }} OpenProblem
 * @typedef {{ problems: OpenProblem[], silences: Silence[] }} ProblemList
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

/**
 * The name under which the session's token is stored. Unlike cookies, the storage is separate for each port, and all windows of
 * the console share it. A proxy may serve several consoles under one origin.
 */
const TOKEN_KEY = `woodward-token ${new URL("..", import.meta.url).pathname}`;

/**
 * Returns the headers of every request. `x-requested-with` keeps the server from making the browser prompt for a password.
 *
 * @param {string} [token] the default is the token of the latest login in any window
 */
function pageHeaders(token = localStorage.getItem(TOKEN_KEY) ?? "") {
  return { "x-requested-with": "woodward", "x-woodward-token": token };
}

/** The delay before a stream is opened again, in ms. */
const RETRY_DELAY = 1000;

/** Aborts the queries in progress, which would otherwise occupy dead connections for minutes. */
let queries = new AbortController();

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

/**
 * Converts an exception into a problem that can be displayed.
 *
 * @param {unknown} error
 * @returns {Problem}
 */
export function toProblem(error) {
  if (!(error instanceof ApiError)) return { error: `cannot reach the console: ${error instanceof Error ? error.message : String(error)}` };
  return error.problem;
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
  // A user whom a proxy names has no other way to get the token.
  localStorage.setItem(TOKEN_KEY, session.token);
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
  // The browser's cache would make identical queries of several windows wait for each other.
  const response = await fetch(url(endpoint, query), { cache: "no-store", headers: pageHeaders(), signal: queries.signal });
  return (await checked(response)).json();
}

/** Begins a session. @param {{ key: string } | { name: string, password: string }} credentials */
export async function logIn(credentials) {
  const headers = { ...pageHeaders(), "content-type": "application/json" };
  const response = await checked(await fetch(url("/login"), { method: "POST", headers, body: JSON.stringify(credentials) }));
  localStorage.setItem(TOKEN_KEY, (await response.json()).token);
}

/** Ends the session in all windows. */
export async function logOut() {
  await checked(await fetch(url("/logout"), { method: "POST", headers: pageHeaders() }));
  localStorage.removeItem(TOKEN_KEY);
}

/**
 * @param {string} id
 * @param {RequestInit} options
 */
async function poll(id, options) {
  return checked(await fetch(url(`/poll/${id}`), { ...options, headers: pageHeaders() }));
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
  /** @type {Parameters<typeof readLines>[0]} */
  const open = async (headers, signal) => {
    // The token is this window's own, so that no command runs as another user who has logged in since.
    const send = () => fetch(url(`/v1/${name}`, query), { method: "POST", signal, headers: { ...pageHeaders(session?.token ?? ""), ...headers } });
    const response = await send();
    // When a session has ended, the user may have logged in again in another window, or a proxy may still name the user.
    return checked([401, 403].includes(response.status) && (await renewSession()) ? await send() : response);
  };
  /** @type {Problem | null} */
  let problem = null;
  // Cluster commands, waits, silences and previews need not end with an outcome.
  let isComplete = /^(cluster|waits)\//.test(name) || ["silence", "unsilence"].includes(name) || Boolean(query.dry_run);
  try {
    await readLines(open, poll, (line) => {
      const step = /** @type {Step | null} */ (JSON.parse(line.trim() || "null"));
      if (step?.what === "outcome") [problem, isComplete] = [step.problem ?? problem, true];
      if (step) onStep(step);
    });
  } catch (error) {
    const isRefused = error instanceof ApiError && error.status < 500;
    return { ...(!isRefused && { hint: "the command may still take effect; check the status before you try again" }), ...toProblem(error) };
  }
  if (isComplete) return problem;
  return { error: `cannot confirm the ${name}: the connection closed early`, hint: "check the status before you try again" };
}

/**
 * Subscribes to a stream of server-sent events, and returns a function that unsubscribes. The stream is
 * opened again when it ends, fails or goes silent, unless the user is no longer logged in.
 *
 * @param {string} endpoint
 * @param {Query} query
 * @param {Record<string, (data: any) => void>} handlers
 * @param {(isRefused: boolean, lastHeard: number, error: unknown) => void} onError `error` is undefined if the stream has ended normally
 */
export function subscribe(endpoint, query, handlers, onError) {
  const lifetime = new AbortController();
  let [event, lastHeard] = ["", Date.now()];
  /** @type {Parameters<typeof readLines>[0]} */
  const open = async (headers, signal) =>
    checked(await fetch(url(endpoint, query), { signal, cache: "no-store", headers: { ...pageHeaders(), ...headers } }));
  const onLine = (/** @type {string} */ line) => {
    lastHeard = Date.now();
    if (line.startsWith("event: ")) event = line.slice("event: ".length);
    else if (line.startsWith("data: ")) handlers[event]?.(JSON.parse(line.slice("data: ".length)));
  };
  void (async () => {
    while (!lifetime.signal.aborted) {
      const error = await readLines(open, poll, onLine, lifetime.signal).catch((/** @type {unknown} */ failure) => failure);
      if (lifetime.signal.aborted) return;
      if (error instanceof SilenceError) {
        queries.abort(error);
        queries = new AbortController();
      }
      const isRefused = error instanceof ApiError && [401, 403].includes(error.status);
      onError(isRefused, lastHeard, error);
      if (isRefused) return;
      await new Promise((resolve) => window.setTimeout(resolve, RETRY_DELAY));
    }
  })();
  return () => lifetime.abort();
}
