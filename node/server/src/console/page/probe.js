// Polls the status and the metrics of one member.

import { ApiError, call, request } from './api.js';
import { hexId } from './format.js';
import { parseMetrics } from './metrics.js';
import { session } from './session.js';

/** @import {Reading} from './metrics.js' */
/** @import {Status} from './types.js' */

const TIMEOUT_MS = 2000;

export class Probe {
  /** @type {Status | undefined} */
  status;
  /** @type {ApiError | undefined} Why the last poll failed. */
  error;
  /** The login that `status` and `error` belong to. */
  login = session.login;
  /** @type {Reading | undefined} */
  reading;
  /** @type {Reading | undefined} The reading before `reading`, if there was no failure between them. */
  previous;
  /** @type {AbortController | undefined} Set while a poll is running. */
  #polling;
  #failures = 0;

  /**
   * Polls the member, unless the previous poll is still running.
   * @param {string[]} bases The URLs of the member. After a failure, the next one is tried.
   * @param {boolean} wantsMetrics
   * @param {string} [id] If given, the user's token is sent only to a server that reports this ID in its metrics. An
   *   advertised URL such as `localhost:2379` can lead to an unrelated server when the browser is on another machine.
   */
  async poll(bases, wantsMetrics, id) {
    if (this.#polling) return;
    const { signal } = (this.#polling = new AbortController());
    const login = session.login;
    const base = bases[this.#failures % bases.length];
    const needsCheck = !!id && !this.reading;
    try {
      if (needsCheck) await this.#readMetrics(base, id, signal);
      this.status = await call('maintenance/status', {}, { base, timeout: TIMEOUT_MS, signal });
      this.error = undefined;
    } catch (thrown) {
      this.status = undefined;
      this.error = ApiError.from(thrown);
    }
    this.login = login;
    const discard = () => (this.reading = this.previous = undefined);
    if (this.error && !this.error.needsLogin) {
      discard();
      this.#failures++;
    } else if (!needsCheck && (wantsMetrics || !this.reading)) {
      // A busy member can be slow to report its metrics. That leaves a gap in the charts, but does not change its role.
      await this.#readMetrics(base, id, signal).catch(discard);
    }
    this.#polling = undefined;
  }

  /**
   * @param {string} base
   * @param {string | undefined} id The ID that the metrics must contain.
   * @param {AbortSignal} signal
   */
  async #readMetrics(base, id, signal) {
    const response = await request(`${base}/metrics`, {
      signal: AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]),
    });
    const reading = parseMetrics(await response.text());
    if (id && reading.id !== hexId(id)) throw new ApiError(0, 'another server answers at this URL');
    [this.previous, this.reading] = [this.reading, reading];
  }

  /** Cancels the current poll and discards all results. */
  clear() {
    this.#polling?.abort();
    this.status = this.error = this.reading = this.previous = undefined;
  }
}
