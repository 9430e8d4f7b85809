// Small elements that several views use.

import { byId, h, svg } from './dom.js';

/** @import {Attributes, Child} from './dom.js' */
/** @import {Role, Tone} from './types.js' */

/** Outlines on a grid of 16 by 16. */
const ICONS = {
  cluster: 'M6 2h4v4H6zM1.5 10h4v4h-4zM10.5 10h4v4h-4zM8 6v2M3.5 10V8h9v2',
  key: 'M7.5 8.5a3.2 3.2 0 1 0-4.5 4.5 3.2 3.2 0 0 0 4.5-4.5L13.5 2.5M11.5 4.5l2 2',
  folder: 'M2 3.5h4l1.5 2H14v7.5H2z',
  clock: 'M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2zM8 5v3.2l2 1.3',
  user: 'M8 2a2.8 2.8 0 1 0 0 5.6A2.8 2.8 0 0 0 8 2zM2.5 14a5.6 5.6 0 0 1 11 0z',
  playground: 'M9 1.5 3 9h4.5L7 14.5 13 7H8.5z',
  theme: 'M8 2a6 6 0 1 0 6 6.5A4.5 4.5 0 0 1 8 2z',
  plus: 'M8 3v10M3 8h10',
  close: 'M4 4l8 8M12 4l-8 8',
};

/** @type {Record<Role, {label: string, tone: Tone}>} */
export const ROLES = {
  leader: { label: 'Leader', tone: 'accent' },
  follower: { label: 'Follower', tone: 'good' },
  learner: { label: 'Learner', tone: 'info' },
  leaderless: { label: 'No leader', tone: 'warn' },
  starting: { label: 'Starting', tone: 'info' },
  paused: { label: 'Paused', tone: 'plain' },
  stopped: { label: 'Stopped', tone: 'bad' },
  unreachable: { label: 'Unreachable', tone: 'bad' },
  unobserved: { label: 'No data', tone: 'plain' },
};

/** @param {keyof typeof ICONS} name */
export function icon(name) {
  return svg('svg', { class: 'icon', viewBox: '0 0 16 16', 'aria-hidden': 'true' }, svg('path', { d: ICONS[name] }));
}

/** @param {{label: string, tone: Tone}} content */
export function badge({ label, tone }) {
  return h('span', { class: `badge ${tone}` }, label);
}

/**
 * Creates a button. Unlike a disabled button, one that is `unavailable` keeps the keyboard focus.
 * @param {Child | Child[]} label
 * @param {() => unknown} action
 * @param {Attributes & {unavailable?: boolean}} attributes
 */
export function button(label, action, { unavailable, ...attributes } = {}) {
  const state = unavailable ? { 'aria-disabled': 'true' } : { onclick: action };
  return h('button', { type: 'button', ...state, ...attributes }, label);
}

/**
 * Creates a labelled switch.
 * @param {string} label
 * @param {boolean} isOn
 * @param {(isOn: boolean) => void} changed
 */
export function toggle(label, isOn, changed) {
  const input = h('input', { type: 'checkbox', role: 'switch', checked: isOn });
  input.onchange = () => changed(input.checked);
  return h('label', { class: 'toggle' }, input, label);
}

/**
 * Creates a group of buttons of which one is selected.
 * @template {string} Option
 * @param {string} label
 * @param {Option[]} options
 * @param {Option} selected
 * @param {(option: Option) => void} select
 */
export function choice(label, options, selected, select) {
  const buttons = options.map((it) => button(it, () => select(it), { 'aria-pressed': String(it === selected) }));
  return h('div', { class: 'choice', role: 'group', 'aria-label': label }, buttons);
}

/**
 * Creates a box with a heading. `extra` appears beside the heading.
 * @param {string} title
 * @param {Child | Child[]} extra
 * @param {(Child | Child[])[]} content
 */
export function card(title, extra, ...content) {
  return h('section', { class: 'card', 'aria-label': title }, h('header', {}, h('h2', {}, title), extra), ...content);
}

/**
 * @param {Tone} tone
 * @param {(Child | Child[])[]} content
 */
export function notice(tone, ...content) {
  return h('p', { class: `notice ${tone}` }, ...content);
}

/**
 * Reports a failed read: above the earlier result if there is one, and otherwise in its place. The element exists
 * even without an error, so that the elements after it keep their positions.
 * @param {string} subject For example "The quotas".
 * @param {{value?: unknown, error?: Error}} result
 */
export function failure(subject, { value, error }) {
  if (!error) return h('div');
  if (value === undefined) return empty('Not available', error.message);
  return h('div', {}, notice('bad', `${subject} cannot be updated: ${error.message}.`));
}

/**
 * Creates the placeholder for a list without entries.
 * @param {string} title
 * @param {(Child | Child[])[]} content
 */
export function empty(title, ...content) {
  return h('div', { class: 'empty' }, h('strong', {}, title), ...content);
}

let toastTimer = 0;

/**
 * Shows the result of an action for a few seconds, and announces it to screen readers.
 * @param {string} text
 * @param {Tone} tone
 */
export function toast(text, tone = 'good') {
  byId('toast').replaceChildren(h('p', { class: tone }, text));
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => byId('toast').replaceChildren(), tone === 'bad' ? 10_000 : 4000);
}
