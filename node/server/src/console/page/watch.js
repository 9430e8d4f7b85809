// Follows the changes under a prefix, with a limit on how much data the page reads.

import { ApiError, Code, home, post } from './api.js';
import { repeat, sleep } from './async.js';
import { prefixRange } from './bytes.js';

/** @import {Bytes, Header, WatchEvent} from './types.js' */

/** @typedef {'busy' | 'compacted'} Gap Why changes are skipped. */

/**
 * @typedef {object} Listener
 * @property {(revision: bigint) => void} opened Called whenever the watch starts or resumes.
 * @property {(events: WatchEvent[]) => void} changed
 * @property {(reason: Gap) => void} skipped Called if some changes will not be reported.
 * @property {(error: ApiError) => void} failed Called before the watch is retried.
 */

/**
 * @typedef {object} Message
 * @property {{code: number, message: string}} [error]
 * @property {{header: Header, events?: WatchEvent[], created?: boolean, canceled?: boolean, fragment?: boolean,
 *   cancel_reason?: string, compact_revision?: string}} [result]
 */

/**
 * A watch that receives more than this many bytes within `WINDOW_MS` is closed, and later reopened at the current
 * revision. A watch cannot omit values, so reading everything from a busy cluster would freeze the page. The limit has
 * room for one value of the default maximum size.
 */
const WINDOW_BYTES_MAX = 2.5 * 2 ** 20;
const WINDOW_MS = 2000;
const RETRY_MS = 1000;
/** An additional delay after the member has refused the watch, because a permission rarely changes. */
const DENIED_MS = 10_000;

/**
 * Reports changes under `prefix` until `signal` fires. After a failure, it resumes where it stopped.
 * @param {Bytes} prefix
 * @param {Listener} listener
 * @param {AbortSignal} signal
 * @returns {() => void} A function that replaces the connection.
 */
export function watch(prefix, listener, signal) {
  const { start, end } = prefixRange(prefix);
  /** The next revision to report, or 0 for the current one. */
  let next = 0n;
  const skip = (/** @type {Gap} */ reason) => {
    next = 0n;
    listener.skipped(reason);
  };

  /** @param {AbortSignal} closed */
  async function follow(closed) {
    const create = { key: btoa(start), range_end: btoa(end), start_revision: String(next), fragment: true };
    const response = await post(home.base, 'watch', { create_request: create }, closed);
    for await (const line of lines(response)) {
      if (line === undefined) return skip('busy');
      const { result, error } = /** @type {Message} */ (JSON.parse(line));
      if (!result) throw new ApiError(error?.code ?? Code.unknown, error?.message ?? 'invalid reply');
      if (result.compact_revision) return skip('compacted');
      if (result.canceled) {
        throw new ApiError(Code.unknown, result.cancel_reason?.replace(/^.*desc = /, '') ?? 'canceled');
      }
      if (result.created) {
        const revision = BigInt(result.header.revision ?? 0);
        next ||= revision + 1n;
        listener.opened(revision);
      }
      if (result.events?.length) {
        // If the stream breaks between fragments, the last revision is incomplete and is requested again.
        next = BigInt(result.events[result.events.length - 1].kv.mod_revision) + (result.fragment ? 0n : 1n);
        listener.changed(result.events);
      }
    }
  }

  let attempt = new AbortController();
  void repeat(RETRY_MS, signal, async () => {
    attempt = new AbortController();
    // Browsers allow only six HTTP/1.1 connections per server, so a hidden tab must not hold one.
    document.addEventListener('visibilitychange', () => attempt.abort(), { signal: attempt.signal });
    const closed = AbortSignal.any([signal, attempt.signal, home.switched.signal]);
    try {
      await follow(closed);
    } catch (thrown) {
      if (closed.aborted) return;
      const error = ApiError.from(thrown);
      listener.failed(error);
      if (error.message === 'permission denied') await sleep(DENIED_MS, closed);
    } finally {
      attempt.abort();
    }
  });
  return () => attempt.abort();
}

/**
 * Yields the lines of a response. It yields `undefined` and ends if they arrive too fast.
 * @param {Response} response
 * @returns {AsyncGenerator<string | undefined, void, void>}
 */
export async function* lines(response) {
  const [reader, decoder] = [response.body?.getReader(), new TextDecoder()];
  let [partial, windowStart, windowBytes] = ['', performance.now(), 0];
  for (;;) {
    const chunk = (await reader?.read())?.value;
    if (!chunk) return;
    // The window does not restart within a line, so it also limits the length of a line.
    if (!partial && performance.now() - windowStart > WINDOW_MS) [windowStart, windowBytes] = [performance.now(), 0];
    windowBytes += chunk.length;
    if (windowBytes > WINDOW_BYTES_MAX) return yield undefined;
    const parts = decoder.decode(chunk, { stream: true }).split('\n');
    parts[0] = partial + parts[0];
    partial = parts.pop() ?? '';
    yield* parts;
  }
}
