// Formats times, sizes and paths for display.

const TIME = new Intl.DateTimeFormat([], { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" });
const DATE = new Intl.DateTimeFormat([], { month: "short", day: "numeric" });

export const MINUTE = 60_000;
export const HOUR = 60 * MINUTE;
export const DAY = 24 * HOUR;

/** Formats a duration, such as 340 ms, 12 s, 4 min, 3 h 20 min or 5 d. @param {number} ms */
export function duration(ms) {
  const seconds = Math.max(0, ms) / 1000;
  if (seconds < 1) return `${Math.round(seconds * 1000)} ms`;
  if (seconds < 90) return `${seconds < 10 ? Math.round(seconds * 10) / 10 : Math.round(seconds)} s`;
  const minutes = Math.round(seconds / 60);
  if (minutes < 90 && minutes !== 60) return `${minutes} min`;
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

/** @param {number} fraction */
export function percent(fraction) {
  return `${fraction >= 0.0005 && fraction < 0.1 ? (fraction * 100).toFixed(1) : Math.round(fraction * 100)} %`;
}

/** Formats an availability. It is rounded down, so that an outage never reads as 100 %. @param {number} ratio */
export function availability(ratio) {
  return ratio === 1 ? "100 %" : `${(Math.floor(ratio * 10_000) / 100).toFixed(2)} %`;
}

/**
 * @param {number} count
 * @param {string} noun
 */
export function plural(count, noun) {
  return `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;
}

/** Formats the local time of day. @param {number} at milliseconds since 1970 */
export function time(at) {
  return TIME.format(at);
}

/** Formats the local month and day. @param {number} at milliseconds since 1970 */
export function date(at) {
  return DATE.format(at);
}

/** Formats the time of day, with the date if it is not today. @param {number} at milliseconds since 1970 */
export function dateTime(at) {
  const isToday = new Date(at).toDateString() === new Date().toDateString();
  return isToday ? time(at) : `${date(at)} ${time(at)}`;
}

/** Returns the name of the browser's time zone, such as CET or GMT+2. */
export function zoneName() {
  return new Intl.DateTimeFormat([], { timeZoneName: "short" }).formatToParts().find((part) => part.type === "timeZoneName")?.value ?? "";
}

/** Rewrites the RFC 3339 timestamps in a text from the daemon as local times. @param {string} text */
export function localTimes(text) {
  return text.replace(/\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)/g, (stamp) => (Date.parse(stamp) ? dateTime(Date.parse(stamp)) : stamp));
}

/** Joins the words of a command so that a shell would split them in the same way. @param {string[]} words */
export function shellQuote(words) {
  return words.map((word) => (/^[\w./:=@,+%-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`)).join(" ");
}

/** Returns the last component of a path. @param {string} path */
export function basename(path) {
  return path.slice(path.lastIndexOf("/") + 1);
}

/**
 * Returns whether `path` equals `ancestor` or is below it.
 *
 * @param {string} path
 * @param {string} ancestor
 */
export function isWithin(path, ancestor) {
  return path === ancestor || path.startsWith(`${ancestor}/`);
}

/**
 * Returns the link to a view.
 *
 * @param {string} view
 * @param {Record<string, string | number | undefined>} [parameters]
 */
export function viewLink(view, parameters = {}) {
  const pairs = Object.entries(parameters).filter(([, value]) => value);
  const encode = (/** @type {unknown} */ value) => encodeURIComponent(String(value)).replace(/%2F|%2C|%3A/g, decodeURIComponent);
  return [`#?${view}`, ...pairs.map(([name, value]) => `${name}=${encode(value)}`)].join("&");
}
