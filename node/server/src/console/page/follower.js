// Keeps a part of a page up to date, and marks it as old whenever that does not succeed.

import { ApiError, Code } from './api.js';
import { repeat } from './async.js';
import { contact } from './contact.js';
import { h, patch } from './dom.js';
import { clock } from './format.js';
import { badge } from './widgets.js';

const TICK_MS = 200;
/** The shortest pause between two automatic reads. */
const PAUSE_MS_MIN = 1000;
const RETRY_MS = 2000;
/** Data is marked once it is this old, for example because reading it is slow. */
const OLD_MS = 10_000;

/**
 * @template Value
 * @typedef {object} Options
 * @property {(signal: AbortSignal) => Promise<Value>} read
 * @property {() => void} render Called after each read.
 * @property {number} [intervalMs] The pause between reads. Omit it for users and roles, which are then read only after
 *   they have changed, because each such read leaves an audit record.
 * @property {number} [restFactor] A pause is at least this many times as long as a read, which limits the load.
 * @property {() => boolean} [isOutdated] Whether a change is known, so that the next read should not wait.
 * @property {() => boolean} [isPaused] Whether the user has stopped the updates.
 */

/** @template Value */
export class Follower {
  /** @type {Value | undefined} The last result. It stays after a failure, unless the user may no longer read it. */
  value;
  /** @type {ApiError | undefined} Why the last read failed. */
  error;
  /** Has a badge while `value` may be old. */
  mark = h('span', { class: 'age' });
  #options;
  #signal;
  /** @type {AbortController | undefined} Set while a read is running. */
  #reading;
  /** @type {number | undefined} The last time at which `value` was known to be current. */
  #currentTime;
  /** Whether the home member has been in doubt since the last read began. */
  #wasInDoubt = false;
  #accessVersion = '';
  /** The end and the duration of the last read, and the shortest pause after it. */
  #last = { end: 0, duration: 0, pause: 0 };

  /**
   * Starts to read, and continues until `signal` fires.
   * @param {Options<Value>} options
   * @param {AbortSignal} signal
   */
  constructor(options, signal) {
    this.#options = options;
    this.#signal = signal;
    // The callbacks may use the follower, so they must not run before it is constructed.
    queueMicrotask(() => {
      void this.reload();
      void repeat(TICK_MS, signal, () => this.#tick());
    });
  }

  /** Reads now, instead of any read that is running. */
  async reload() {
    this.#reading?.abort();
    this.#reading = new AbortController();
    const signal = AbortSignal.any([this.#signal, this.#reading.signal]);
    const [time, began] = [Date.now(), performance.now()];
    this.#wasInDoubt = !!contact.doubt;
    this.#accessVersion = contact.accessVersion;
    const result = await this.#options.read(signal).catch(ApiError.from);
    if (signal.aborted) return;
    this.#reading = undefined;
    if (result instanceof ApiError) {
      this.error = result;
      if (result.code === Code.denied) this.value = undefined;
    } else {
      [this.value, this.error] = [result, undefined];
      if (!this.#wasInDoubt) this.#currentTime = time;
    }
    const end = performance.now();
    // One slow read may have only waited for an election, so it takes two to lengthen the pause.
    const cost = Math.min(end - began, this.#last.duration);
    const pause = Math.max(PAUSE_MS_MIN, (this.#options.restFactor ?? 10) * cost);
    this.#last = { end, duration: end - began, pause };
    this.#renderMark();
    this.#options.render();
  }

  #tick() {
    if (contact.doubt) this.#wasInDoubt = true;
    if (!this.#reading && this.#isDue()) void this.reload();
    // The version of the users and roles shows that they are current without a read.
    const isUnchanged = !this.#options.intervalMs && !this.#reading && !this.error && !this.#wasInDoubt;
    if (isUnchanged) this.#currentTime = Date.now();
    this.#renderMark();
  }

  #isDue() {
    const { intervalMs, isOutdated, isPaused } = this.#options;
    if (isPaused?.() && !this.error) return false;
    if (this.#wasInDoubt && !contact.doubt) return true;
    const idleMs = performance.now() - this.#last.end;
    const hasAccessChanged = this.#accessVersion !== contact.accessVersion;
    // Each refusal leaves an audit record, so a refused read is repeated only if it may now succeed.
    if (this.error?.code === Code.denied) return hasAccessChanged;
    if (idleMs < this.#last.pause) return false;
    if (this.error) return idleMs >= RETRY_MS;
    return intervalMs ? idleMs >= intervalMs || !!isOutdated?.() : hasAccessChanged;
  }

  #renderMark() {
    const time = this.#currentTime;
    const isOld = !time || !!this.error || this.#wasInDoubt || Date.now() - time > OLD_MS;
    const label = time ? `May be old · as of ${clock(time)}` : 'May be old';
    patch(this.mark, this.value !== undefined && isOld && badge({ label, tone: 'warn' }));
  }
}
