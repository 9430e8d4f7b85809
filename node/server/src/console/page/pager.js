// Divides a list that is in memory into pages.

import { h } from './dom.js';
import { integer } from './format.js';
import { button } from './widgets.js';

/** Each row takes one call, so a page is short. */
const ROWS = 20;

export class Pager {
  #start = 0;

  /** @param {() => unknown} turned Called after the user has turned the page. */
  constructor(turned) {
    this.turned = turned;
  }

  /**
   * Returns the items of the current page.
   * @template Item
   * @param {Item[]} items
   */
  of(items) {
    this.#start = Math.max(0, Math.min(this.#start, ROWS * (Math.ceil(items.length / ROWS) - 1)));
    return items.slice(this.#start, this.#start + ROWS);
  }

  /**
   * Creates the buttons, unless `count` items fit on one page.
   * @param {number} count
   */
  footer(count) {
    const end = Math.min(count, this.#start + ROWS);
    const turn = (/** @type {number} */ pages) => () => {
      this.#start += pages * ROWS;
      this.turned();
    };
    return (
      count > ROWS &&
      h(
        'footer',
        {},
        h('span', { class: 'muted' }, `${integer(this.#start + 1)}–${integer(end)} of ${integer(count)}`),
        button('Previous', turn(-1), { unavailable: !this.#start }),
        button('Next', turn(1), { unavailable: end === count }),
      )
    );
  }
}
