// Formats durations, sizes and states for display.

/** @typedef {import("./server.js").Row} Row */

/** Formats a duration, such as 340 ms, 12 s, 4 min, 3 h 20 min or 5 d. @param {number} ms */
export function lasted(ms) {
  const s = Math.max(0, ms) / 1000;
  if (s < 1) return `${Math.round(s * 1000)} ms`;
  if (s < 90) return `${s < 10 ? Math.round(s * 10) / 10 : Math.round(s)} s`;
  const minutes = Math.round(s / 60);
  if (minutes < 90) return `${minutes} min`;
  const hours = Math.floor(minutes / 60);
  if (hours < 36) return minutes % 60 ? `${hours} h ${minutes % 60} min` : `${hours} h`;
  return `${Math.round(hours / 24)} d`;
}

/** @param {number} bytes */
export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  while (bytes >= 1024 && unit < units.length - 1) {
    bytes /= 1024;
    unit += 1;
  }
  return `${bytes < 10 && unit > 0 ? bytes.toFixed(1) : Math.round(bytes)} ${units[unit]}`;
}

/** Formats the local time of day. @param {number} at milliseconds since 1970 */
export function clock(at) {
  return new Date(at).toLocaleTimeString([], { hourCycle: "h23" });
}

/** Formats the time of day, with the date if it is not today. @param {number} at milliseconds since 1970 */
export function moment(at) {
  const day = new Date(at);
  const today = day.toDateString() === new Date().toDateString();
  return today ? clock(at) : `${day.toLocaleDateString()} ${clock(at)}`;
}

/** The conditions that need an operator, least urgent first. */
const URGENT = ["degraded", "unknown", "failed"];

/**
 * Returns how urgently a row needs an operator, or 0 if it does not. A running supervisor is left out, because the row of
 * the service that degrades it says more.
 *
 * @param {Row} row
 */
export function urgent(row) {
  if (row.condition === "degraded" && row.services && ["up", "starting"].includes(row.state)) return 0;
  return URGENT.indexOf(row.condition) + 1;
}

/**
 * Returns whether a row can be folded away because there is nothing to report about it.
 *
 * @param {Row} row
 */
export function isQuiet(row) {
  return row.condition === "healthy" || Boolean(row.manual);
}

/**
 * Describes the state of a row in one clause.
 *
 * @param {Row} row
 * @param {number} ahead how far the daemon's clock is ahead of the browser's, in ms
 */
export function clause(row, ahead) {
  const until = row.next ? lasted(Date.parse(row.next) - ahead - Date.now()) : "";
  const parts = [];
  const isJob = Boolean(row.waits_for?.startsWith("schedule: "));
  if (row.held) parts.push(`held by ${row.held.by}${row.held.text ? `: ${row.held.text}` : ""}`);
  if (row.condition !== "healthy") parts.push(`${row.condition}: ${row.condition_reason.replace(/^It/, "it").replace(/\.$/, "")}`);
  else if (isJob) parts.push(row.state === "up" ? "running" : (row.reason ?? ""));
  else if (row.state === "done") parts.push("done");
  else if (row.status_text) parts.push(row.status_text);
  if (until && isJob) parts.push(`next run in ${until}`);
  if (until && ["backoff", "parked"].includes(row.state)) parts.push(`next start in ${until}`);
  return parts.join("; ");
}

/** @param {string} path */
export function leaf(path) {
  return path.slice(path.lastIndexOf("/") + 1);
}

/**
 * Returns whether `path` equals `above` or is below it.
 *
 * @param {string} path
 * @param {string} above
 */
export function isWithin(path, above) {
  return path === above || path.startsWith(`${above}/`);
}

/** Removes terminal escape sequences and control characters from output. @param {string} text */
export function plain(text) {
  // eslint-disable-next-line no-control-regex -- these are what is looked for
  return text.replace(/\u001b\[[0-9;:?]*[A-Za-z]/g, "").replace(/[\u0000-\u0008\u000b-\u001f\u007f]/g, "");
}
