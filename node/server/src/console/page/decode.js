// Asks the server to decode and compare values, so that the page shows the same text as `quoratectl --decode`.

import { ApiError, ROOT, request } from './api.js';
import { session } from './session.js';

/**
 * @typedef {object} Decoded
 * @property {'yaml' | 'json' | 'note' | 'plain'} format A note explains why the value cannot be read.
 * @property {string | null} title The kind and the name of a Kubernetes object.
 * @property {boolean} has_managed_fields
 * @property {string} [text] The decoded value, unless it was compared.
 * @property {[mark: '-' | '+' | ' ' | '@', text: string][]} [diff]
 * @property {boolean} is_cut Whether the end of the text or of the diff is missing.
 */

const TIMEOUT_MS = 30_000;

/**
 * Decodes `value`, or compares it with `before`. Both are in base64.
 * @param {{value: string, before?: string, managed_fields: boolean}} body
 * @param {AbortSignal} closed
 * @returns {Promise<Decoded>}
 */
export function decode(body, closed) {
  return compute('decode', body, closed);
}

/**
 * Calls a route that computes its reply from `body`.
 * @param {'decode' | 'draft'} route
 * @param {object} body
 * @param {AbortSignal} closed
 */
export async function compute(route, body, closed) {
  const signal = AbortSignal.any([closed, AbortSignal.timeout(TIMEOUT_MS)]);
  try {
    const response = await request(`${ROOT}/console/${route}`, {
      method: 'POST',
      headers: session.login ? { authorization: session.login.token } : undefined,
      body: JSON.stringify(body),
      signal,
    });
    return await response.json();
  } catch (error) {
    throw ApiError.from(error);
  }
}
