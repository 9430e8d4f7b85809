// Shows a value as text, as indented JSON, as a hex dump or in base64.

import { hexDump, toArray, toText } from './bytes.js';
import { h, patch } from './dom.js';
import { size } from './format.js';
import { button, choice } from './widgets.js';

/** @import {Bytes} from './types.js' */
/** @typedef {'JSON' | 'Text' | 'Hex' | 'Base64'} Mode */

/** Longer values are cut, because laying out megabytes of text blocks the page. */
const TEXT_LENGTH_MAX = 64 * 1024;
const HEX_BYTES_MAX = 8 * 1024;

export function createValueView() {
  const element = h('div', { class: 'value' });
  /** @type {Mode | undefined} The mode that the user has selected. */
  let preferred;
  /** @type {string | undefined} */
  let shown;

  /** @param {string} base64 */
  function render(base64) {
    const bytes = atob(base64);
    const text = toText(bytes);
    const json = text && text.length <= TEXT_LENGTH_MAX ? indentJson(text) : undefined;
    const modes = /** @type {Mode[]} */ (
      [json && 'JSON', text !== undefined && 'Text', 'Hex', 'Base64'].filter(Boolean)
    );
    const mode = preferred && modes.includes(preferred) ? preferred : modes[0];
    const dump = () => hexDump(bytes.slice(0, HEX_BYTES_MAX), matchMedia('(width < 640px)').matches ? 8 : 16);
    const content = { JSON: json, Text: text, Base64: base64, Hex: mode === 'Hex' ? dump() : '' }[mode] ?? '';
    const isCut = mode === 'Hex' ? bytes.length > HEX_BYTES_MAX : content.length > TEXT_LENGTH_MAX;
    const select = (/** @type {Mode} */ selected) => {
      preferred = selected;
      render(base64);
    };
    patch(
      element,
      h(
        'div',
        { class: 'toolbar' },
        choice('Format', modes, mode, select),
        h('span', { class: 'muted' }, size(bytes.length), text === undefined && ', binary'),
        button('Download', () => download(bytes)),
      ),
      h(
        'pre',
        { class: mode.toLowerCase(), tabindex: 0, role: 'group', 'aria-label': 'Value' },
        content.slice(0, TEXT_LENGTH_MAX) || h('span', { class: 'muted' }, 'The value is empty.'),
      ),
      isCut && h('p', { class: 'muted' }, 'Only the start is shown. Download the value to see all of it.'),
    );
  }

  return {
    element,
    /** @param {string} base64 */
    show(base64 = '') {
      if (base64 !== shown) render((shown = base64));
    },
  };
}

/**
 * Indents a JSON object or array, or returns `undefined` for other text. It works on the tokens, because parsing and
 * printing would round large numbers and drop duplicate names.
 * @param {string} text
 */
export function indentJson(text) {
  try {
    if (!/^\s*[[{]/.test(text) || !JSON.parse(text)) return undefined;
  } catch {
    return undefined;
  }
  let depth = 0;
  const newline = () => `\n${'  '.repeat(Math.min(depth, 32))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/gs, (token) => {
    if (token === '{' || token === '[') depth++;
    if (token === '}' || token === ']') depth--;
    if (['{', '[', ','].includes(token)) return token + newline();
    if (['}', ']'].includes(token)) return newline() + token;
    return token === ':' ? ': ' : token.trim();
  });
}

/** @param {Bytes} bytes */
function download(bytes) {
  const url = URL.createObjectURL(new Blob([toArray(bytes)], { type: 'application/octet-stream' }));
  h('a', { href: url, download: 'value' }).click();
  setTimeout(() => URL.revokeObjectURL(url), 10_000);
}
