// The playground's test writes, which show when the cluster is available and make a stopped member fall behind.

import { call } from './api.js';
import { repeat } from './async.js';
import { TIMELINE_MS } from './journal.js';

/** @typedef {{from: number, to: number, isOk: boolean}} Attempt A period in which all writes had the same result. */

export const TRAFFIC_KEY = '/playground/counter';

/** The writes continue while the user looks at the other pages. */
export const traffic = {
  /** @type {Attempt[]} */
  attempts: [],
  /** @type {AbortController | undefined} Set while the writes are on. */
  running: undefined,
  count: 0,

  /** @param {boolean} isOn */
  set(isOn) {
    this.running?.abort();
    this.running = isOn ? new AbortController() : undefined;
    if (isOn) void repeat(100, this.running?.signal, () => this.write());
  },

  async write() {
    const [from, put] = [Date.now(), { key: btoa(TRAFFIC_KEY), value: btoa(String(++this.count)) }];
    const isOk = await call('kv/put', put, { timeout: 1000 }).then(
      () => true,
      () => false,
    );
    const [to, last] = [Date.now(), this.attempts.at(-1)];
    const isAdjacent = last && from - last.to < 500;
    if (isAdjacent && last.isOk === isOk) last.to = to;
    else this.attempts.push({ from: isAdjacent ? last.to : from, to, isOk });
    this.attempts = this.attempts.filter((it) => to - it.to < TIMELINE_MS);
  },
};
