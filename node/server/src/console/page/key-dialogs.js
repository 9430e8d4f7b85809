// The dialogs that put and delete a key. A write fails if the key has changed since the user saw it.

import { ApiError, Code, call } from './api.js';
import { escapeControls, escapeKey, fromText, parseKey, preview, toText } from './bytes.js';
import { showDialog } from './dialog.js';
import { h } from './dom.js';
import { integer, size } from './format.js';
import { readKey } from './key-history.js';
import { toast } from './widgets.js';

/** @import {Bytes, KeyValue} from './types.js' */

/**
 * Lets the user enter a value and confirm the put. Resolves to the key that was written, if any.
 * @param {Bytes} key The key to edit, or the start of a new key's name.
 * @param {KeyValue} [edited] The version to edit.
 */
export async function editKey(key, edited) {
  const text = toText(atob(edited?.value ?? ''));
  // A text area would change carriage returns into line feeds, and would hide or obey control characters.
  const isText = text !== undefined && !text.includes('\r') && escapeControls(text) === text;
  const plain = { spellcheck: 'false', autocomplete: 'off', autocapitalize: 'off' };
  const name = h('input', { ...plain, value: escapeKey(key), required: true, readonly: !!edited, autofocus: !edited });
  const value = h('textarea', { ...plain, rows: 9, autofocus: !!edited });
  value.value = isText ? text : (edited?.value ?? '');
  name.setSelectionRange(name.value.length, name.value.length);
  const isBase64 = h('input', { type: 'checkbox', checked: !isText });
  const content = [
    h('label', { class: 'field' }, 'Key', name),
    h('label', { class: 'field' }, 'Value', value),
    h('label', { class: 'check' }, isBase64, 'The value is in base64'),
  ];
  const submit = async () => {
    key = parseKey(name.value);
    const bytes = isBase64.checked ? decodeBase64(value.value) : fromText(value.value);
    return confirmPut(key, btoa(bytes), edited ?? (await lookUp(key)));
  };
  return (await showDialog({ title: edited ? 'Edit key' : 'New key', content, action: 'Review', submit }))
    ? key
    : undefined;
}

/**
 * Asks for confirmation and deletes `key`. Resolves to whether it was deleted.
 * @param {Bytes} key
 * @param {KeyValue} current
 */
export function deleteKey(key, current) {
  const content = [
    summary([
      ['Key', escapeKey(key)],
      ['Value', describe(current.value)],
    ]),
  ];
  const submit = () => write('Deleted', () => ifUnchanged(key, current, { request_delete_range: { key: btoa(key) } }));
  return showDialog({ title: 'Delete this key?', content, action: 'Delete', isDangerous: true, submit });
}

/**
 * @param {Bytes} key
 * @param {string} value In base64.
 * @param {KeyValue | 'absent' | 'unreadable'} current
 */
function confirmPut(key, value, current) {
  const existing = typeof current === 'object' ? current : undefined;
  const put = { key: btoa(key), value, ignore_lease: !!existing?.lease };
  const content = [
    summary([
      ['Key', escapeKey(key)],
      existing && ['Old value', describe(existing.value)],
      ['New value', describe(value)],
    ]),
    put.ignore_lease && h('p', {}, 'The key keeps its lease.'),
    current === 'unreadable' && h('p', {}, 'You may not read this key, so it may already have a value.'),
  ];
  const send = () =>
    current === 'unreadable' ? call('kv/put', put) : ifUnchanged(key, existing, { request_put: put });
  const [title, action] = current === 'absent' ? ['Create this key?', 'Create'] : ['Replace the value?', 'Replace'];
  return showDialog({ title, content, action, submit: () => write('Saved', send) });
}

/** @param {Bytes} key */
async function lookUp(key) {
  try {
    return (await readKey(key)) ?? 'absent';
  } catch (thrown) {
    const error = ApiError.from(thrown);
    if (error.code === Code.denied) return 'unreadable';
    throw new Error(`The key cannot be read: ${error.message}.`, { cause: thrown });
  }
}

/**
 * Runs `operation` in a transaction, provided that `key` still has the version `expected`.
 * @param {Bytes} key
 * @param {KeyValue | undefined} expected `undefined` requires that the key does not exist.
 * @param {object} operation
 */
async function ifUnchanged(key, expected, operation) {
  const compare = [{ key: btoa(key), target: 'MOD', result: 'EQUAL', mod_revision: expected?.mod_revision ?? '0' }];
  const reply = await call('kv/txn', { compare, success: [operation] });
  if (!reply.succeeded) throw new ApiError(Code.unknown, 'the key has changed since you opened it');
  return reply;
}

/**
 * Sends a write, and reports its result.
 * @param {string} verb
 * @param {() => Promise<{header: {revision?: string}}>} send
 */
async function write(verb, send) {
  try {
    toast(`${verb} at revision ${integer((await send()).header.revision)}.`);
  } catch (thrown) {
    const { isIndefinite, message } = ApiError.from(thrown);
    const outcome = isIndefinite ? 'The write may or may not have been applied' : 'Nothing was written';
    throw new Error(`${outcome}: ${message}.`, { cause: thrown });
  }
}

/** @param {string} text */
function decodeBase64(text) {
  try {
    return atob(text);
  } catch (error) {
    throw new Error('The value is not valid base64.', { cause: error });
  }
}

/** @param {string | undefined} base64 */
function describe(base64) {
  const value = preview(base64);
  return `${value.text} (${size(value.size)})`.trim();
}

/** @param {(string[] | undefined)[]} rows Each has a label and a text. */
function summary(rows) {
  const items = rows.flatMap((row) => (row ? [h('dt', {}, row[0]), h('dd', {}, h('code', {}, row[1]))] : []));
  return h('dl', { class: 'summary' }, items);
}
