// The run's data, the state of the controls, and helpers. The page joins its scripts into one, so they share their names.

/* exported data, view, element, add, seconds, duration, CONDITIONS, matches, showsAny, countUpTo */

'use strict';

/**
 * The types mirror those in `explain/view`, which documents them. All times are in microseconds.
 * @typedef {keyof typeof CONDITIONS} Condition
 * @typedef {{ t: number, until: number, role: string, term: number, condition: Condition, reason: string | null }} Span
 * @typedef {{ t: number, until: number, text: string, members: number, isTrial: boolean }} Fault
 * @typedef {{ t: number, client: number, member: number, text: string, end: number | null, outcome: string,
 *   isMarked: boolean }} ClientRequest
 * @typedef {{ from: number, to: number, arrives: number | null }} Arrow
 * @typedef {{ t: number, kind: string, who: string, text: string, members: number, mark?: string, arrow?: Arrow }} RunEvent
 * @typedef {RunEvent & { moment: number, omitted?: number }} Step
 * @typedef {{ name: string, condition: Condition, role: string, vote: string, isVoteSynced: boolean, synced: number,
 *   committed: number, applied: number, state: string, reason: string | null, loss: string | null,
 *   isMarked: boolean }} Card
 * @typedef {{ index: number, differs: boolean, isMarked: boolean, cells: (number | null)[] }} Row
 * @typedef {{ stage: string, term: number, text: string, isSynced: boolean, differs: boolean, isMarked: boolean }} Cell
 * @typedef {{ t: number, oracle: string, text: string, promise: string, class: string, meaning: string }} Violation
 */

/** @param {string} id */
function element(id) {
  const found = document.getElementById(id);
  if (!found) throw new Error(`the page has no element ${id}`);
  return found;
}

/**
 * A moment lists the positions of its cards and rows, and its active faults.
 * @type {{ title: string, settings: string, requestCount: number,
 *   violation: Violation | null, lanes: string[], end: number, opening: number, spans: Span[][], faults: Fault[],
 *   requests: ClientRequest[], keyEvents: RunEvent[], events: Step[], moments: [number[], number[], string[]][],
 *   cards: Card[], rows: Row[], cells: Cell[] }}
 */
const data = JSON.parse(element('data').textContent);

/** What the user has chosen. */
const view = {
  /** The times that the timeline shows. */
  from: 0,
  to: data.end,
  /** The time of the cursor. It is always that of an event, because only those have a moment. */
  cursor: 0,
  /** The machines that are shown. A spare one that never gets a member is not. */
  members: new Set([...data.lanes.keys()].filter((lane) => data.spans[lane].some((it) => it.condition !== 'absent'))),
  filter: '',
  showsMessages: true,
  isBrief: data.events.some((event) => event.kind === 'log'),
};

/** The tone of each condition of a member. */
const CONDITIONS = {
  healthy: 'good',
  starting: 'info',
  stopping: 'info',
  stuck: 'bad',
  diverged: 'bad',
  recovering: 'violet',
  aside: 'orange',
  paused: 'warn',
  guest: 'plain',
  down: 'plain',
  absent: 'plain',
};

/**
 * Appends an element. Its content is always text, never markup.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Element} parent
 * @param {Tag} tag
 */
function add(parent, tag, textContent = '', className = '') {
  return Object.assign(parent.appendChild(document.createElement(tag)), { textContent, className });
}

/** @param {number} time */
function seconds(time) {
  return (time / 1e6).toFixed(6);
}

/** @param {number} span */
function duration(span) {
  return span < 1e6 ? `${Math.ceil(span / 1e3)} ms` : `${(span / 1e6).toFixed(1)} s`;
}

/** @param {string} text */
function matches(text) {
  return text.toLowerCase().includes(view.filter);
}

/**
 * Whether something that concerns these members is shown.
 * @param {number} members A bit mask. 0 stands for the whole cluster.
 */
function showsAny(members) {
  return members === 0 || [...view.members].some((member) => (members >> member) & 1);
}

/**
 * Returns the number of events that are not later than `time`.
 * @param {RunEvent[]} events Ascending by time.
 * @param {number} time
 */
function countUpTo(events, time) {
  return events.findLastIndex((event) => event.t <= time) + 1;
}
