// Shows a value decoded, as text, as a hex dump, in base64, or as a diff from another version.

import { ApiError, Code } from './api.js';
import { hexDump, toArray, toText } from './bytes.js';
import { decode } from './decode.js';
import { TONES, compareValues, exactRows, versionName } from './diff-view.js';
import { h, patch } from './dom.js';
import { size } from './format.js';
import { readKey } from './key-history.js';
import { button, choice, toggle } from './widgets.js';

/** @import {Decoded} from './decode.js' */
/** @import {Child} from './dom.js' */
/** @import {Version} from './key-history.js' */
/** @import {Bytes, KeyValue} from './types.js' */
/** @typedef {'YAML' | 'JSON' | 'Text' | 'Hex' | 'Base64' | 'Diff'} Mode */
/** @typedef {{caption: string, rows: Child[], isExact: boolean}} Diff */

/** Longer values are cut, because laying out megabytes of text blocks the page. */
const TEXT_LENGTH_MAX = 64 * 1024;
const HEX_BYTES_MAX = 8 * 1024;

/** @param {AbortSignal} signal */
export function createValueView(signal) {
  const [body, managed] = [h('div', { class: 'value' }), h('div', { class: 'managed', hidden: true })];
  /** @type {Mode | undefined} The mode that the user has selected. */
  let preferred;
  let showsManagedFields = false;
  /** @type {KeyValue | undefined} */
  let shown;
  let loading = new AbortController();
  /** @type {Version[]} The versions that the shown one can be compared with. The newest is first. */
  let others = [];
  let wantsExact = false;
  /** @type {{decoded?: Decoded, diff?: Diff, problem?: string}} */
  let result = {};
  const other = h('select', { onchange: () => void load() });
  const exact = toggle('Exact bytes', false, (isOn) => {
    wantsExact = isOn;
    void load();
  });
  const diffTools = h(
    'div',
    { class: 'managed toolbar' },
    h('label', { class: 'check' }, 'Compare with', other),
    exact,
  );

  /**
   * Compares `kv` with the selected version. It compares the exact bytes if the diff of the decoded texts is empty
   * or incomplete.
   * @param {KeyValue} kv
   * @param {Decoded} decoded
   * @param {AbortSignal} closed
   * @returns {Promise<Diff>}
   */
  async function compare(kv, decoded, closed) {
    const revision = other.value ? BigInt(other.value) : BigInt(kv.mod_revision) - 1n;
    const selected = await readKey(atob(kv.key), { revision, signal: closed });
    if (!selected) throw new ApiError(Code.unknown, `the key did not exist at revision ${revision}`);
    const pair = revision < BigInt(kv.mod_revision) ? [selected, kv] : [kv, selected];
    const [before, value] = pair.map((it) => it.value ?? '');
    const caption = `From ${pair.map((it) => versionName(it.version, it.mod_revision)).join(' to ')}`;
    if (formatOf(decoded) && !wantsExact) {
      const { diff, is_cut } = await decode({ value, before, managed_fields: showsManagedFields }, closed);
      const rows = diff?.map(([mark, text]) => h('span', { class: TONES[mark] }, `${mark}${text}\n`));
      if (rows?.length && !is_cut) return { caption: `${caption}, decoded`, rows, isExact: false };
    }
    return { caption, rows: exactRows(await compareValues(before, value, closed)), isExact: true };
  }

  /** Decodes the shown version, and renders it when the reply arrives. */
  async function load() {
    const kv = shown;
    if (!kv) return;
    loading.abort();
    loading = new AbortController();
    const closed = AbortSignal.any([signal, loading.signal]);
    /** @type {typeof result} */
    const loaded = {};
    // The previous diff must not appear under the new selection.
    result = { decoded: result.decoded };
    render(kv);
    try {
      loaded.decoded = await decode({ value: kv.value ?? '', managed_fields: showsManagedFields }, closed);
      if (preferred === 'Diff' && other.length) loaded.diff = await compare(kv, loaded.decoded, closed);
    } catch (thrown) {
      const { code, message } = ApiError.from(thrown);
      loaded.problem =
        code === Code.outOfRange
          ? `The ${other.value ? 'selected' : 'previous'} version has been compacted.`
          : `The value cannot be ${loaded.decoded ? 'compared' : 'decoded'}: ${message}.`;
    }
    if (closed.aborted) return;
    result = loaded;
    render(kv);
  }

  /** @param {KeyValue} kv */
  function render(kv) {
    const { decoded, diff, problem } = result;
    const bytes = atob(kv.value ?? '');
    const text = toText(bytes);
    const structured = formatOf(decoded);
    // The decoded format comes last, so that no button moves when the server's reply arrives.
    const modes = /** @type {Mode[]} */ (
      [text !== undefined && 'Text', 'Hex', 'Base64', other.length > 0 && 'Diff', structured].filter(Boolean)
    );
    const mode = preferred && modes.includes(preferred) ? preferred : structured || modes[0];
    const { content, isCut } =
      mode === 'Diff'
        ? {
            content: diff?.rows ?? h('span', { class: 'muted' }, problem ? 'There is no diff.' : 'Comparing…'),
            isCut: false,
          }
        : mode === structured
          ? { content: decoded?.text, isCut: decoded?.is_cut }
          : undecoded(mode, bytes, text ?? '');
    const select = (/** @type {Mode} */ selected) => {
      preferred = selected;
      if (selected === 'Diff' || problem) void load();
      else render(kv);
    };
    const note = problem ?? (decoded?.format === 'note' && decoded.text?.split('\n')[0].replace('# ', ''));
    managed.hidden = !decoded?.has_managed_fields || (mode !== 'YAML' && mode !== 'Diff');
    diffTools.hidden = mode !== 'Diff';
    exact.hidden = !structured;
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
      h('p', { class: 'caption', hidden: mode !== 'Diff' || !diff }, diff?.caption),
      h(
        'pre',
        {
          class: mode === 'Diff' && diff?.isExact ? 'exact' : mode.toLowerCase(),
          tabindex: 0,
          role: 'group',
          'aria-label': 'Value',
        },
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
    element: h('div', {}, body, diffTools, managed),
    /**
     * @param {KeyValue} kv
     * @param {Version[]} history
     */
    show(kv, history) {
      const isSame = kv.mod_revision === shown?.mod_revision && kv.value === shown.value;
      const listed = history.filter((it) => it.version && String(it.revision) !== kv.mod_revision);
      if (isSame && listed.length === others.length && listed.every((it, at) => it === others[at])) return;
      const [selected, couldCompare] = [other.value, other.length > 0];
      other.replaceChildren(
        ...(BigInt(kv.version ?? 1) > 1n ? [new Option('the previous version', '')] : []),
        ...listed.map((it) => new Option(versionName(it.version, it.revision), String(it.revision))),
      );
      if (isSame && listed.some((it) => String(it.revision) === selected)) other.value = selected;
      [shown, others] = [kv, listed];
      // The reply may be slow, and the previous value must not appear under the new revision.
      if (!isSame) result = {};
      if (!isSame || other.value !== selected || couldCompare !== other.length > 0) void load();
    },
  };
}

/** @param {Decoded | undefined} decoded */
function formatOf(decoded) {
  return decoded?.format === 'yaml' ? 'YAML' : decoded?.format === 'json' && 'JSON';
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

/** @param {Bytes} bytes */
function download(bytes) {
  const url = URL.createObjectURL(new Blob([toArray(bytes)], { type: 'application/octet-stream' }));
  h('a', { href: url, download: 'value' }).click();
  setTimeout(() => URL.revokeObjectURL(url), 10_000);
}
