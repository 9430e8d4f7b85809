// Reads leases. The API has no pages for them, so this file reads only the beginning of a long reply.

import { ApiError, home, post } from './api.js';
import { contact } from './contact.js';
import { session } from './session.js';

/** This holds the IDs of about 35,000 leases. */
const TEXT_LENGTH_MAX = 1 << 20;
const TIMEOUT_MS = 30_000;

/**
 * Makes a call, and returns the beginning of the reply's JSON.
 * @param {string} path
 * @param {object} body
 * @param {AbortSignal} signal
 */
async function readBeginning(path, body, signal) {
  contact.requireLeader();
  const login = session.login;
  try {
    const limit = AbortSignal.any([signal, home.switched.signal, AbortSignal.timeout(TIMEOUT_MS)]);
    const response = await post(home.base, path, body, limit);
    const reader = /** @type {ReadableStream} */ (response.body).pipeThrough(new TextDecoderStream()).getReader();
    let text = '';
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
      text += part.value;
      if (text.length <= TEXT_LENGTH_MAX) continue;
      await reader.cancel();
      return { text: text.slice(0, TEXT_LENGTH_MAX), isCut: true };
    }
    return { text, isCut: false };
  } catch (thrown) {
    const error = ApiError.from(thrown);
    if (error.needsLogin) session.report(login, false);
    throw error;
  }
}

/**
 * Returns the IDs of the leases in decimal. If `isCut`, there are more.
 * @param {AbortSignal} signal
 */
export async function listLeases(signal) {
  const { text, isCut } = await readBeginning('lease/leases', {}, signal);
  return { ids: Array.from(text.matchAll(/"ID":"(-?\d+)"/g), (match) => match[1]), isCut };
}

/**
 * Returns the keys that are attached to a lease. If `isCut`, there are more.
 * @param {string} id
 * @param {AbortSignal} signal
 */
export async function attachedKeys(id, signal) {
  const { text, isCut } = await readBeginning('lease/timetolive', { ID: id, keys: true }, signal);
  const [, list = ''] = text.split('"keys":[');
  // Base64 has no quotes. A key that the cut has split lacks its closing quote.
  return { keys: Array.from(list.matchAll(/"([^"]*)"/g), (match) => atob(match[1])).sort(), isCut };
}

/**
 * Converts an ID in hexadecimal, as quoratectl prints it, to decimal. Returns `undefined` if it is invalid.
 * @param {string} text
 */
export function parseLeaseId(text) {
  const [, sign, digits] = text.trim().match(/^(-?)(?:0x)?([0-9a-f]{1,16})$/i) ?? [];
  const id = digits ? BigInt(`0x${digits}`) * (sign ? -1n : 1n) : 0n;
  return id && BigInt.asIntN(64, id) === id ? String(id) : undefined;
}
