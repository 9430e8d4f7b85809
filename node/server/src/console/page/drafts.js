// Keeps unsaved edits. They stay in the page's memory and never reach the browser's storage, because the next user of
// the browser could read them there.

import { session } from './session.js';

/** @import {Entry} from './value-editor.js' */
/** @import {Bytes, KeyValue} from './types.js' */
/** @import {Writer} from './writes.js' */

/**
 * @typedef {object} Draft
 * @property {Bytes} key
 * @property {KeyValue | undefined} opened The version that the edit started from, unless the key is new.
 * @property {Entry} entry
 * @property {number} edits The number of changes so far.
 * @property {Writer} writer
 */

/**
 * The drafts that have unsaved changes.
 * @type {Set<Draft>}
 */
export const drafts = new Set();

/**
 * Records a change of a draft, even if a write that was sent earlier has saved the draft meanwhile.
 * @param {Draft} draft
 */
export function noteEdit(draft) {
  draft.edits += 1;
  drafts.add(draft);
}

let owner = session.login?.user;

// The drafts outlive an expired login, but not a logout or another user's login.
session.addEventListener('change', () => {
  if (session.hasExpired) return;
  if (owner !== undefined && owner !== session.login?.user) drafts.clear();
  owner = session.login?.user;
});

addEventListener('beforeunload', (event) => {
  if (drafts.size) event.preventDefault();
});
