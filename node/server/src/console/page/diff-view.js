// Shows the exact difference between two values. The server compares them, and omits the middle of long texts.

import { compute } from './decode.js';
import { h } from './dom.js';
import { integer, plural } from './format.js';

/** @import {Child} from './dom.js' */

/**
 * @typedef {[isChanged: boolean, start: string, omittedCharacters: number, omittedLines: number, end: string]} Part
 * @typedef {{mark: '-' | '+' | ' ', parts: Part[]}} Block Consecutive whole lines.
 * @typedef {{blocks: Block[], is_escaped: boolean}} Comparison
 */

export const TONES = { '-': 'bad', '+': 'good', '@': 'info', ' ': undefined };

/**
 * Compares two values, which are in base64.
 * @param {string} before
 * @param {string} after
 * @param {AbortSignal} signal
 * @returns {Promise<Comparison>}
 */
export function compareValues(before, after, signal) {
  return compute('draft', { compare: { before, after } }, signal);
}

/**
 * Returns the rows of a comparison, for a `pre` of the class `exact`.
 * @param {Comparison} comparison
 */
export function exactRows({ blocks, is_escaped }) {
  if (blocks.every(({ mark }) => mark === ' ')) return [h('span', { class: 'muted' }, 'The values are identical.')];
  const next = { old: 1, new: 1 };
  const all = blocks.flatMap((block) => {
    const { rows, lines } = blockRows(block, block.mark === '-' ? next.old : next.new);
    if (block.mark !== '+') next.old += lines;
    if (block.mark !== '-') next.new += lines;
    return rows;
  });
  if (is_escaped) all.push(h('span', { class: 'omitted' }, '\\xNN stands for a byte, and \\\\ for a backslash.'));
  return all;
}

/**
 * Returns the rows of a block, and the number of its line feeds.
 * @param {Block} block
 * @param {number} first The number of the block's first line.
 */
function blockRows({ mark, parts }, first) {
  /** @type {HTMLElement[]} */
  const rows = [];
  /** @type {Child[]} */
  let content = [];
  let lines = 0;
  const endRow = () => {
    const gutter = h('span', { class: 'gutter' }, `${first + lines} ${mark}`);
    rows.push(h('span', { class: TONES[mark] }, gutter, h('span', {}, content)));
    content = [];
  };
  /** @type {(text: string, isChanged: boolean) => void} */
  const addText = (text, isChanged) => {
    for (const line of text.match(/[^\n]*\n|[^\n]+/g) ?? []) {
      content.push(isChanged ? h('mark', {}, reveal(line)) : line.replace('\n', ''));
      if (!line.endsWith('\n')) continue;
      endRow();
      lines++;
    }
  };
  for (const [isChanged, start, omittedCharacters, omittedLines, end] of parts) {
    addText(start, isChanged);
    const kind = isChanged ? 'changed' : 'unchanged';
    if (omittedLines) {
      if (content.length) endRow();
      rows.push(h('span', { class: 'omitted' }, `… ${plural(omittedLines, `${kind} line`)} …`));
      lines += omittedLines;
    } else if (omittedCharacters) {
      content.push(h('span', { class: 'omitted' }, ` … ${plural(omittedCharacters, `${kind} character`)} … `));
    }
    addText(end, isChanged);
  }
  if (content.length) endRow();
  return { rows, lines };
}

/**
 * Makes a changed line feed visible, and also white space if nothing else has changed.
 * @param {string} line
 */
function reveal(line) {
  const shown = line.trim() ? line : line.replaceAll(' ', '·').replaceAll('\t', '→');
  return shown.replace('\n', '↵');
}

/**
 * Names a version of a key, as in `v2 (rev 41)`.
 * @param {string | bigint | undefined} version
 * @param {string | bigint} revision
 */
export function versionName(version, revision) {
  return `v${version ?? 1} (rev ${integer(revision)})`;
}
