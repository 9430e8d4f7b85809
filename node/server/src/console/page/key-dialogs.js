// The dialogs that put and delete a key. A write applies only to the version of the key that its dialog has shown.

import { ApiError, Code, call } from './api.js';
import { escapeKey, parseKey, preview } from './bytes.js';
import { showDialog } from './dialog.js';
import { compareValues, exactRows, versionName } from './diff-view.js';
import { h, patch } from './dom.js';
import { drafts, noteEdit } from './drafts.js';
import { integer, size } from './format.js';
import { readKey } from './key-history.js';
import { VERBATIM, openValue, valueEditor } from './value-editor.js';
import { createValueView } from './value-view.js';
import { notice, toast } from './widgets.js';
import { Writer, explain } from './writes.js';

/** @import {Draft} from './drafts.js' */
/** @import {Bytes, KeyValue} from './types.js' */
/** @typedef {KeyValue | 'absent' | 'unreadable'} State The state of a key. */
/** @typedef {{draft: Draft, edits: number, value: string}} Reviewed A draft's value in base64, after this many edits. */

const EARLIER_ATTEMPT = 'Your earlier attempt may have been applied before that.';

/**
 * Returns the unsaved draft of a key, or else starts one.
 * @param {Bytes} key The key to edit, or the start of a new key's name.
 * @param {KeyValue | undefined} opened The version to edit.
 * @param {AbortSignal} signal
 * @returns {Promise<Draft>}
 */
export async function findDraft(key, opened, signal) {
  const kept = opened && [...drafts].find((draft) => draft.opened?.key === opened.key);
  if (kept) return kept;
  const value = opened?.value ?? '';
  const entry = await openValue(value, signal).catch((error) => {
    if (!signal.aborted) toast(`The value opens in base64, because it cannot be converted: ${explain(error)}.`, 'bad');
    return { text: value };
  });
  return { key, opened, entry, edits: 0, writer: new Writer() };
}

/**
 * Lets the user edit a draft and confirm the put. Resolves to whether it was saved. An edited draft stays in `drafts`
 * until then, however the dialog closes.
 * @param {Draft} draft
 * @param {AbortSignal} pageSignal
 */
export async function editDraft(draft, pageSignal) {
  const { opened } = draft;
  // A conversion must end with its editor. Otherwise it could change the notation of a draft that has been reopened.
  const closed = new AbortController();
  const signal = AbortSignal.any([pageSignal, closed.signal]);
  const name = h('input', { ...VERBATIM, value: escapeKey(draft.key), required: true, readonly: !!opened });
  name.setSelectionRange(name.value.length, name.value.length);
  name.oninput = () => {
    draft.key = parseKey(name.value);
    noteEdit(draft);
  };
  const editor = valueEditor(draft, signal);
  (opened ? editor.field : name).autofocus = true;
  editor.field.setSelectionRange(0, 0);
  const [news, theirs] = [h('div', { hidden: true }), createValueView(signal)];

  /** @param {State} state */
  function showNews(state) {
    news.hidden = false;
    news.replaceChildren(notice('warn', describeChange(state, !opened), ' Your draft is kept.'));
    if (typeof state !== 'object') return;
    theirs.show(state, []);
    news.append(theirs.element);
  }

  async function submit() {
    const reviewed = { draft, edits: draft.edits, value: await editor.value() };
    let state = await lookUp(draft.key);
    let isConflict = !!opened && state !== 'unreadable' && revisionOf(state) !== opened.mod_revision;
    if (draft.writer.mayHaveWritten && (isConflict || !opened) && reportIfHeld(reviewed, state)) return true;
    news.hidden = true;
    for (;;) {
      if (isConflict) showNews(state);
      const result = await confirmPut(reviewed, { state, isConflict }, signal);
      if (typeof result === 'boolean') return result;
      [state, isConflict] = [result, true];
    }
  }

  const content = [
    drafts.has(draft) && notice('info', 'This is your unsaved draft.'),
    h('label', { class: 'field' }, 'Key', name),
    news,
    ...editor.elements,
  ];
  const title = opened ? 'Edit key' : 'New key';
  const isSaved = await showDialog({ title, content, action: 'Review', dismissal: 'Close', isWide: true, submit });
  closed.abort();
  return isSaved;
}

/**
 * Shows what a put would change, and sends it. Resolves to whether it was saved, or to the key's new state after a
 * conflict.
 * @param {Reviewed} reviewed
 * @param {{state: State, isConflict: boolean}} known
 * @param {AbortSignal} signal
 * @returns {Promise<boolean | State>}
 */
async function confirmPut(reviewed, { state, isConflict }, signal) {
  const { draft, value } = reviewed;
  const { key, opened, writer } = draft;
  const existing = typeof state === 'object' ? state : undefined;
  const isTaken = !opened && !!existing;
  const put = { key: btoa(key), value, ignore_lease: !!existing?.lease };
  const [before, after] = [existing?.value, value].map((it) => size(preview(it).size));
  const content = [
    (isConflict || isTaken) &&
      notice('warn', describeChange(state, !opened), writer.mayHaveWritten && ` ${EARLIER_ATTEMPT}`),
    summary([
      ['Key', escapeKey(key)],
      ['Size', existing ? `${before} → ${after}` : after],
    ]),
    isConflict &&
      opened &&
      existing &&
      difference(`The other change, from ${nameOf(opened)} to ${nameOf(existing)}`, opened, existing, signal),
    difference(existing ? `From ${nameOf(existing)} to your value` : 'Your value', existing, { value }, signal),
    put.ignore_lease && h('p', {}, 'The key keeps its lease.'),
    !existing && !!opened?.lease && h('p', {}, 'The new key has no lease.'),
    state === 'unreadable' && h('p', {}, 'You may not read this key, so it may already have a value.'),
  ];
  /** @type {State | undefined} */
  let changed;
  const submit = async () => {
    if (state === 'unreadable') {
      const { header } = await writer.attempt(() => call('kv/put', put));
      return finish(reviewed, `Saved at revision ${integer(header.revision)}.`);
    }
    const { succeeded, revision, current = 'absent' } = await writer.ifUnchanged(key, existing, { request_put: put });
    if (succeeded) finish(reviewed, `Saved at revision ${integer(revision)}.`);
    else if (!reportIfHeld(reviewed, current)) changed = current;
  };
  let [title, action] = ['Replace the value?', 'Replace'];
  if (state === 'absent') [title, action] = ['Create this key?', 'Create'];
  else if (isTaken) title = 'Replace the existing key?';
  else if (isConflict) [title, action] = ['Overwrite the other change?', 'Overwrite'];
  if (signal.aborted) return false;
  const options = { title, content, action, dismissal: 'Back', isWide: true, isDangerous: isConflict || isTaken };
  return (await showDialog({ ...options, submit })) && (changed ?? true);
}

/**
 * Finishes the draft if the key already has its value, as it does after a write whose reply was lost.
 * @param {Reviewed} reviewed
 * @param {State} state
 */
function reportIfHeld(reviewed, state) {
  if (typeof state !== 'object' || (state.value ?? '') !== reviewed.value) return false;
  finish(reviewed, `The key has your value since revision ${integer(state.mod_revision)}.`);
  return true;
}

/**
 * Reports a saved value. The draft stays if it has been edited since, which is possible during a slow write.
 * @param {Reviewed} reviewed
 * @param {string} message
 */
function finish({ draft, edits }, message) {
  if (draft.edits === edits) drafts.delete(draft);
  toast(message);
}

/**
 * Asks for confirmation and deletes `key`. It asks again if the key has changed. Resolves to whether the key is gone.
 * @param {Bytes} key
 * @param {KeyValue} shown
 */
export async function deleteKey(key, shown) {
  const writer = new Writer();
  /** @type {KeyValue | undefined} */
  let remaining = shown;
  while (remaining) {
    /** @type {KeyValue} */
    const kv = remaining;
    const value = preview(kv.value);
    const content = [
      kv !== shown && notice('warn', describeChange(kv), writer.mayHaveWritten && ` ${EARLIER_ATTEMPT}`),
      summary([
        ['Key', escapeKey(key)],
        ['Value', `${value.text} (${size(value.size)})`.trim()],
      ]),
    ];
    const submit = async () => {
      const { succeeded, revision, current } = await writer.ifUnchanged(key, kv, {
        request_delete_range: { key: btoa(key) },
      });
      remaining = current;
      if (!current) toast(succeeded ? `Deleted at revision ${integer(revision)}.` : 'The key no longer exists.');
    };
    if (!(await showDialog({ title: 'Delete this key?', content, action: 'Delete', isDangerous: true, submit }))) break;
  }
  return !remaining;
}

/**
 * @param {Bytes} key
 * @returns {Promise<State>}
 */
async function lookUp(key) {
  try {
    return (await readKey(key)) ?? 'absent';
  } catch (thrown) {
    const error = ApiError.from(thrown);
    if (error.code === Code.denied) return 'unreadable';
    throw new Error(`The key cannot be read: ${error.message}.`, { cause: thrown });
  }
}

/** @param {State} state */
function revisionOf(state) {
  return typeof state === 'object' ? state.mod_revision : undefined;
}

/** @param {KeyValue} kv */
function nameOf(kv) {
  return versionName(kv.version, kv.mod_revision);
}

/**
 * @param {State} state
 * @param {boolean} isNew Whether the user has meant to create the key.
 */
function describeChange(state, isNew = false) {
  if (typeof state !== 'object') return 'The key has been deleted since you opened it.';
  if (isNew) return `A key with this name already exists, at ${nameOf(state)}.`;
  return `The key has changed since you opened it, and is now at ${nameOf(state)}.`;
}

/**
 * Creates a figure with the difference between two values.
 * @param {string} caption
 * @param {{value?: string} | undefined} before
 * @param {{value?: string}} after
 * @param {AbortSignal} signal
 */
function difference(caption, before, after, signal) {
  const rows = h('pre', { class: 'exact', tabindex: 0, role: 'group', 'aria-label': caption }, 'Comparing…');
  if (!before && !after.value) patch(rows, 'The value is empty.');
  else {
    compareValues(before?.value ?? '', after.value ?? '', signal).then(
      (comparison) => rows.replaceChildren(...exactRows(comparison)),
      (error) => patch(rows, `The values cannot be compared: ${explain(error)}.`),
    );
  }
  return h('figure', {}, h('figcaption', {}, caption), rows);
}

/** @param {string[][]} rows Each has a label and a text. */
function summary(rows) {
  const items = rows.flatMap(([label, text]) => [h('dt', {}, label), h('dd', {}, h('code', {}, text))]);
  return h('dl', { class: 'summary' }, items);
}
