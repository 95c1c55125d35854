// Reads streamed responses within the browser's limit of six connections for all windows, and notices dead connections.
//
// Only a few streams of all windows may hold a connection. The console keeps the others, and the page polls them.

/** The number of streams that may hold a connection. The remaining connections serve short requests. */
const SLOTS = 3;
/** The console sends something every four seconds, so a connection that is silent for this many ms is dead. */
const MAX_SILENCE = 12_000;
/** The delay between two polls grows from the first to the second value while a stream is idle, in ms. */
const POLL_DELAYS = [200, 1000];

/** The error for a connection that has gone silent. */
export class SilenceError extends Error {
  constructor() {
    super(`no answer for ${MAX_SILENCE / 1000} seconds`);
  }
}

/**
 * Takes one of the slots that all windows share, and returns a function that frees it. Returns `null` if none is
 * free, or if the browser has no locks because the page is not served securely.
 *
 * @returns {Promise<(() => void) | null>}
 */
async function takeSlot() {
  for (let slot = 0; navigator.locks && slot < SLOTS; slot += 1) {
    const free = await new Promise((resolve) => {
      const hold = (/** @type {Lock | null} */ lock) => (lock ? new Promise(resolve) : resolve(null));
      navigator.locks.request(`woodward stream ${slot}`, { ifAvailable: true }, hold).catch(() => resolve(null));
    });
    if (free) return free;
  }
  return null;
}

/**
 * Sends a request, and calls `onLine` for each line of the response until it ends. Throws a `SilenceError` if the
 * connection goes silent.
 *
 * @param {(headers: Record<string, string>, signal: AbortSignal) => Promise<Response>} open sends the request
 * @param {(id: string, options: RequestInit) => Promise<Response>} poll sends a request about a polled stream
 * @param {(line: string) => void} onLine
 * @param {AbortSignal} [signal]
 */
export async function readLines(open, poll, onLine, signal) {
  const connection = new AbortController();
  const abort = () => connection.abort(signal?.reason);
  const decoder = new TextDecoder();
  let [partial, id] = ["", ""];

  /**
   * @template T
   * @param {Promise<T>} answer
   */
  async function inTime(answer) {
    const timer = window.setTimeout(() => connection.abort(new SilenceError()), MAX_SILENCE);
    return answer.finally(() => window.clearTimeout(timer));
  }

  /** Reads a body to its end, and returns whether it had any bytes. @param {Response} response */
  async function readBody(response) {
    const reader = response.body?.getReader();
    for (let hasBytes = false; ; hasBytes = true) {
      const chunk = reader && (await inTime(reader.read()));
      if (!chunk || chunk.done) return hasBytes;
      const lines = (partial + decoder.decode(chunk.value, { stream: true })).split("\n");
      partial = lines.pop() ?? "";
      for (const line of lines) if (!connection.signal.aborted) onLine(line);
    }
  }

  const freeSlot = await takeSlot();
  signal?.addEventListener("abort", abort);
  try {
    signal?.throwIfAborted();
    const response = await inTime(open(freeSlot ? {} : { "x-woodward-poll": "1" }, connection.signal));
    if (response.status !== 202) return void (await readBody(response));
    ({ poll: id } = await inTime(response.json()));
    for (let delay = 0; ;) {
      const next = await inTime(poll(id, { signal: connection.signal }));
      if (next.status === 204) return void (id = "");
      delay = (await readBody(next)) ? POLL_DELAYS[0] : Math.min(POLL_DELAYS[1], Math.max(POLL_DELAYS[0], delay * 2));
      await new Promise((resolve) => window.setTimeout(resolve, delay));
    }
  } catch (error) {
    throw connection.signal.aborted ? connection.signal.reason : error;
  } finally {
    signal?.removeEventListener("abort", abort);
    connection.abort();
    freeSlot?.();
    // If this request is lost, the console drops the stream a little later.
    if (id) poll(id, { method: "DELETE", signal: AbortSignal.timeout(MAX_SILENCE) }).catch(() => {});
  }
}
