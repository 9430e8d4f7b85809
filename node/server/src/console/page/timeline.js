// Draws the roles of the members and the results of the test writes over the last minute.

import { h, svg } from './dom.js';
import { TIMELINE_MS } from './journal.js';
import { ROLES } from './widgets.js';

/** @import {Journal} from './journal.js' */
/** @import {Tone} from './types.js' */
/** @import {Attempt} from './traffic.js' */

/**
 * @param {Journal} journal
 * @param {Attempt[]} attempts
 */
export function timeline(journal, attempts) {
  const start = Date.now() - TIMELINE_MS;
  /** @type {(name: string, spans: {from: number, to: number, tone: Tone, label: string}[]) => HTMLElement[]} */
  const lane = (name, spans) => {
    const bars = spans.map(({ from, to, tone, label }) =>
      svg('rect', { class: tone, x: from - start, width: to - from, height: 1 }, svg('title', {}, label)),
    );
    const attributes = { viewBox: `0 0 ${TIMELINE_MS} 1`, preserveAspectRatio: 'none', 'aria-hidden': 'true' };
    return [h('span', {}, name), h('div', { class: 'lane' }, svg('svg', attributes, bars))];
  };
  const members = [...journal.spans].flatMap(([name, spans]) =>
    lane(
      name,
      spans.map((it) => ({ ...it, ...ROLES[it.role] })),
    ),
  );
  const writes = lane(
    'Writes',
    attempts.map((it) => ({
      ...it,
      tone: it.isOk ? 'good' : 'bad',
      label: it.isOk ? 'Succeeded' : 'Failed, or took more than a second',
    })),
  );
  const times = h(
    'div',
    { class: 'times' },
    ['60 s ago', '45', '30', '15', 'now'].map((text) => h('span', {}, text)),
  );
  return h('div', { class: 'timeline' }, members, writes, times);
}

export function timelineLegend() {
  const roles = /** @type {const} */ (['leader', 'follower', 'leaderless', 'starting', 'paused', 'stopped']);
  return h(
    'ul',
    { class: 'swatches' },
    roles.map((role) => h('li', { class: ROLES[role].tone }, ROLES[role].label)),
  );
}
