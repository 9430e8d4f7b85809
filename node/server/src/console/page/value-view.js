// Shows a value decoded, as text, as a hex dump, in base64, or as a line diff from its previous version.

import { ApiError, Code } from './api.js';
import { hexDump, toArray, toText } from './bytes.js';
import { decode } from './decode.js';
import { h, patch } from './dom.js';
import { size } from './format.js';
import { readKey } from './key-history.js';
import { button, choice, toggle } from './widgets.js';

/** @import {Decoded} from './decode.js' */
/** @import {Bytes, KeyValue} from './types.js' */
/** @typedef {'YAML' | 'JSON' | 'Text' | 'Hex' | 'Base64' | 'Diff'} Mode */

/** Longer values are cut, because laying out megabytes of text blocks the page. */
const TEXT_LENGTH_MAX = 64 * 1024;
const HEX_BYTES_MAX = 8 * 1024;
const TONES = { '-': 'bad', '+': 'good', '@': 'info', ' ': undefined };

/** @param {AbortSignal} signal */
export function createValueView(signal) {
  const [body, managed] = [h('div', { class: 'value' }), h('div', { class: 'managed', hidden: true })];
  /** @type {Mode | undefined} The mode that the user has selected. */
  let preferred;
  let showsManagedFields = false;
  /** @type {KeyValue | undefined} */
  let shown;
  let loading = new AbortController();

  /** Decodes the shown version, and renders it when the reply arrives. */
  async function load() {
    const kv = shown;
    if (!kv) return;
    loading.abort();
    loading = new AbortController();
    const closed = AbortSignal.any([signal, loading.signal]);
    const request = { value: kv.value ?? '', managed_fields: showsManagedFields };
    /** @type {Parameters<typeof render>[1]} */
    const result = {};
    try {
      result.decoded = await decode(request, closed);
      if (preferred === 'Diff' && hasPrevious(kv)) {
        const before = await readKey(atob(kv.key), { revision: BigInt(kv.mod_revision) - 1n, signal: closed });
        result.compared = await decode({ ...request, before: before?.value ?? '' }, closed);
      }
    } catch (thrown) {
      const { code, message } = ApiError.from(thrown);
      result.problem =
        code === Code.outOfRange
          ? 'The previous version has been compacted.'
          : `The value cannot be ${result.decoded ? 'compared' : 'decoded'}: ${message}.`;
    }
    if (!closed.aborted) render(kv, result);
  }

  /**
   * @param {KeyValue} kv
   * @param {{decoded?: Decoded, compared?: Decoded, problem?: string}} result
   */
  function render(kv, result) {
    const { decoded, compared, problem } = result;
    const bytes = atob(kv.value ?? '');
    const text = toText(bytes);
    const structured = decoded?.format === 'yaml' ? 'YAML' : decoded?.format === 'json' && 'JSON';
    // The decoded format comes last, so that no button moves when the server's reply arrives.
    const modes = /** @type {Mode[]} */ (
      [text !== undefined && 'Text', 'Hex', 'Base64', hasPrevious(kv) && 'Diff', structured].filter(Boolean)
    );
    const mode = preferred && modes.includes(preferred) ? preferred : structured || modes[0];
    const { content, isCut } =
      mode === 'Diff'
        ? { content: diffLines(compared, problem), isCut: compared?.is_cut }
        : mode === structured
          ? { content: decoded?.text, isCut: decoded?.is_cut }
          : undecoded(mode, bytes, text ?? '');
    const select = (/** @type {Mode} */ selected) => {
      preferred = selected;
      if (selected === 'Diff' || problem) void load();
      else render(kv, result);
    };
    const note = problem ?? (decoded?.format === 'note' && decoded.text?.split('\n')[0].replace('# ', ''));
    managed.hidden = !decoded?.has_managed_fields || (mode !== 'YAML' && mode !== 'Diff');
    patch(
      body,
      h(
        'div',
        { class: 'toolbar' },
        choice('Format', modes, mode, select),
        h('span', { class: 'muted' }, size(bytes.length), text === undefined && ', binary'),
        button('Download', () => download(bytes)),
      ),
      h('p', { class: 'title', hidden: !decoded?.title }, decoded?.title ?? ''),
      h('p', { class: 'note', hidden: !note }, note),
      h(
        'pre',
        { class: mode.toLowerCase(), tabindex: 0, role: 'group', 'aria-label': 'Value' },
        content || h('span', { class: 'muted' }, 'The value is empty.'),
      ),
      isCut && h('p', { class: 'muted' }, 'Only the start is shown. Download the value to see all of it.'),
    );
  }

  managed.append(
    toggle('Show managed fields', false, (isOn) => {
      showsManagedFields = isOn;
      void load();
    }),
  );
  return {
    element: h('div', {}, body, managed),
    /** @param {KeyValue} kv */
    show(kv) {
      if (kv.mod_revision === shown?.mod_revision) return;
      shown = kv;
      // The reply may be slow, and the previous value must not appear under the new revision.
      render(kv, {});
      void load();
    },
  };
}

/** @param {KeyValue} kv */
function hasPrevious(kv) {
  return BigInt(kv.version ?? 1) > 1n;
}

/**
 * @param {Mode} mode
 * @param {Bytes} bytes
 * @param {string} text
 */
function undecoded(mode, bytes, text) {
  if (mode === 'Hex') {
    const content = hexDump(bytes.slice(0, HEX_BYTES_MAX), matchMedia('(width < 640px)').matches ? 8 : 16);
    return { content, isCut: bytes.length > HEX_BYTES_MAX };
  }
  const whole = mode === 'Text' ? text : btoa(bytes);
  return { content: whole.slice(0, TEXT_LENGTH_MAX), isCut: whole.length > TEXT_LENGTH_MAX };
}

/**
 * @param {Decoded | undefined} compared
 * @param {string | undefined} problem
 */
function diffLines(compared, problem) {
  const lines = compared?.diff?.map(([mark, text]) => h('span', { class: TONES[mark] }, `${mark}${text}\n`));
  if (lines?.length) return lines;
  if (!lines) return h('span', { class: 'muted' }, problem ? 'There is no diff.' : 'Comparing…');
  const scope = compared?.is_cut ? ' in the first 1 MiB' : '';
  return h('span', { class: 'muted' }, `No line${scope} differs from the previous version.`);
}

/** @param {Bytes} bytes */
function download(bytes) {
  const url = URL.createObjectURL(new Blob([toArray(bytes)], { type: 'application/octet-stream' }));
  h('a', { href: url, download: 'value' }).click();
  setTimeout(() => URL.revokeObjectURL(url), 10_000);
}
