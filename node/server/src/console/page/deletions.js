// Finds the deletion of a key. A read cannot see past a deletion, so this replays the key's changes with a watch.

import { ApiError, Code, home, post } from './api.js';
import { lines } from './watch.js';

/** @import {Bytes} from './types.js' */
/** @import {Message} from './watch.js' */
/**
 * @typedef {object} Found
 * @property {bigint} [revision] The revision of the deletion.
 * @property {boolean} isCompacted Whether older changes are unknown.
 * @property {boolean} [isTimedOut] Whether the search has stopped without a sign that it was complete.
 */

const TIMEOUT_MS = 10_000;
/** A watch without a known last event is stopped after this long without a message. */
const QUIET_MS = 1500;

/**
 * Returns the last deletion of `key` from the revision `from` on. `created` is the revision of a put that ends the search.
 * @param {Bytes} key
 * @param {{from: bigint, created?: bigint}} span
 * @param {AbortSignal} signal
 * @returns {Promise<Found>}
 */
export async function findDeletion(key, { from, created }, signal) {
  const deadline = AbortSignal.any([signal, home.switched.signal, AbortSignal.timeout(TIMEOUT_MS)]);
  let [start, hasPuts] = [from, created !== undefined];
  while (created === undefined || start < created) {
    const { revision, compacted, isTooLarge, isTimedOut } = await replay(key, { start, created, hasPuts }, deadline);
    if (compacted && compacted > start) start = compacted;
    else if (isTooLarge && hasPuts) hasPuts = false;
    else if (compacted || isTooLarge) throw new ApiError(Code.unknown, 'its history cannot be replayed');
    else return { revision, isCompacted: start > from, isTimedOut };
  }
  return { isCompacted: true };
}

/**
 * Watches from `start`. With `hasPuts`, the put at `created` shows that no earlier event is missing. A progress report
 * shows that too, but the server ignores the request while the watch catches up, and `fetch` cannot send it later.
 * @param {Bytes} key
 * @param {{start: bigint, created?: bigint, hasPuts: boolean}} options
 * @param {AbortSignal} deadline
 * @returns {Promise<{revision?: bigint, compacted?: bigint, isTooLarge?: boolean, isTimedOut?: boolean}>}
 */
async function replay(key, { start, created, hasPuts }, deadline) {
  const done = new AbortController();
  const create = { key: btoa(key), start_revision: String(start), filters: hasPuts ? [] : ['NOPUT'] };
  const messages = [{ create_request: create }, { progress_request: {} }];
  /** @type {bigint | undefined} */
  let revision;
  let timer = 0;
  try {
    const response = await post(home.base, 'watch', messages, AbortSignal.any([deadline, done.signal]));
    for await (const line of lines(response)) {
      if (line === undefined) return { isTooLarge: true };
      const { result, error } = /** @type {Message} */ (JSON.parse(line));
      if (!result) throw new ApiError(error?.code ?? Code.unknown, error?.message ?? 'invalid reply');
      if (result.compact_revision) return { compacted: BigInt(result.compact_revision) };
      if (result.canceled) throw new ApiError(Code.unknown, result.cancel_reason ?? 'canceled');
      if (!result.created && !result.events) return { revision };
      for (const { type, kv } of result.events ?? []) {
        if (created !== undefined && BigInt(kv.mod_revision) >= created) return { revision };
        if (type === 'DELETE') revision = BigInt(kv.mod_revision);
      }
      clearTimeout(timer);
      if (!hasPuts) timer = setTimeout(() => done.abort(), QUIET_MS);
    }
    throw new ApiError(Code.unavailable, 'the watch has ended');
  } catch (error) {
    if (done.signal.aborted) return { revision, isTimedOut: true };
    if (deadline.reason?.name === 'TimeoutError') return { isTimedOut: true };
    throw error;
  } finally {
    clearTimeout(timer);
    done.abort();
  }
}
