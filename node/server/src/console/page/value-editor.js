// The field in which a value is edited, as text or in base64. The server converts between a value and its text, with
// the same code as `quoratectl edit`.

import { ApiError } from './api.js';
import { compute } from './decode.js';
import { h, patch } from './dom.js';
import { noteEdit } from './drafts.js';
import { notice } from './widgets.js';
import { explain } from './writes.js';

/** @import {Draft} from './drafts.js' */

/**
 * The content of the field.
 * @typedef {object} Entry
 * @property {string} text
 * @property {{is_escaped: boolean, has_crlf: boolean}} [notation] How the text stands for a value. Base64 has none.
 */

/** These attributes keep the browser from changing, storing or sending what the user types. */
export const VERBATIM = { spellcheck: 'false', autocomplete: 'off', autocapitalize: 'off', autocorrect: 'off' };

/**
 * Returns the text for a value.
 * @param {string} value In base64.
 * @param {AbortSignal} signal
 * @returns {Promise<Entry>}
 */
export async function openValue(value, signal) {
  if (!value) return { text: '', notation: { is_escaped: false, has_crlf: false } };
  const { text, ...notation } = await compute('draft', { open: { value } }, signal);
  return { text, notation };
}

/**
 * Returns the value that an entry stands for, in base64.
 * @param {Entry} entry
 * @param {AbortSignal} signal
 * @returns {Promise<string>}
 */
async function saveValue({ text, notation }, signal) {
  if (notation) return (await compute('draft', { save: { text, ...notation } }, signal)).value;
  try {
    return btoa(atob(text));
  } catch (error) {
    throw new Error('The value is not valid base64.', { cause: error });
  }
}

/**
 * Creates the field. It keeps `draft` up to date.
 * @param {Draft} draft
 * @param {AbortSignal} signal
 */
export function valueEditor(draft, signal) {
  const field = h('textarea', { ...VERBATIM, rows: 12 });
  const [isBase64, hasCrlf] = [h('input', { type: 'checkbox' }), h('input', { type: 'checkbox' })];
  const crlfLabel = h('label', { class: 'check' }, hasCrlf, 'Lines end with CRLF');
  const hint = h('p', { class: 'muted' }, 'In this text, \\xNN stands for a byte, and \\\\ for a backslash.');
  const problem = h('div', { role: 'alert' });
  let converting = Promise.resolve();

  function render() {
    const { text, notation } = draft.entry;
    field.value = text;
    isBase64.checked = !notation;
    hasCrlf.checked = !!notation?.has_crlf;
    crlfLabel.hidden = !notation;
    hint.hidden = !notation?.is_escaped;
  }

  async function convert() {
    field.readOnly = true;
    patch(problem);
    try {
      const value = await saveValue(draft.entry, signal);
      draft.entry = draft.entry.notation ? { text: value } : await openValue(value, signal);
    } catch (error) {
      patch(problem, notice('bad', describe(error).message));
    }
    field.readOnly = false;
    render();
  }

  field.oninput = () => {
    draft.entry.text = field.value;
    noteEdit(draft);
  };
  hasCrlf.onchange = () => {
    if (draft.entry.notation) draft.entry.notation.has_crlf = hasCrlf.checked;
    noteEdit(draft);
  };
  isBase64.onclick = hasCrlf.onclick = () => !field.readOnly;
  isBase64.onchange = () => (converting = convert());
  render();
  const options = h('div', { class: 'toolbar' }, h('label', { class: 'check' }, isBase64, 'Edit in base64'), crlfLabel);
  return {
    field,
    elements: [h('label', { class: 'field' }, 'Value', field), hint, options, problem],
    /** Resolves to the value in base64. */
    async value() {
      await converting;
      return saveValue(draft.entry, signal).catch((error) => Promise.reject(describe(error)));
    },
  };
}

/** @param {unknown} error A failure of a conversion. */
function describe(error) {
  if (!(error instanceof ApiError)) return /** @type {Error} */ (error);
  return new Error(`The member cannot convert the value: ${explain(error)}.`, { cause: error });
}
