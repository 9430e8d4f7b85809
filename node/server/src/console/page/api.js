// Calls the JSON gateway with the user's token.

import { session } from './session.js';

/** @import {Replies} from './types.js' */

/** The gRPC codes that the page distinguishes. */
export const Code = {
  canceled: 1,
  unknown: 2,
  deadline: 4,
  notFound: 5,
  denied: 7,
  outOfRange: 11,
  internal: 13,
  unavailable: 14,
  unauthenticated: 16,
};

/** The URL of the server that serves the page, without the final slash. It has a path only behind a reverse proxy. */
export const ROOT = new URL('..', location.href).href.slice(0, -1);

/** A call that the server refused or did not answer. */
export class ApiError extends Error {
  /**
   * @param {number} code
   * @param {string} message
   */
  constructor(code, message) {
    super(message.replace(/^etcdserver: (mvcc: )?/, ''));
    this.code = code;
  }

  /** Whether the call had no token, or a token that is no longer valid. */
  get needsLogin() {
    const messages = ['user name is empty', 'user name not found', 'revision of auth store is old'];
    return this.code === Code.unauthenticated || messages.includes(this.message);
  }

  /** Whether a write that failed with this error may still be applied. An error page of a proxy has the code `unknown`. */
  get isIndefinite() {
    return [Code.canceled, Code.unknown, Code.deadline, Code.internal, Code.unavailable].includes(this.code);
  }

  /**
   * Converts anything that a call can throw.
   * @param {unknown} error
   */
  static from(error) {
    if (error instanceof ApiError) return error;
    const isTimeout = error instanceof DOMException && error.name === 'TimeoutError';
    return isTimeout
      ? new ApiError(Code.deadline, 'no reply in time')
      : new ApiError(Code.unavailable, 'no connection');
  }
}

/** The member that receives the calls for keys and logins. Only `quorate dev` can switch to another member. */
export const home = {
  base: ROOT,
  /** Aborted when the page switches to another member, because calls to the previous one may never return. */
  switched: new AbortController(),

  /** @param {string} base */
  switchTo(base) {
    if (base === this.base) return;
    const previous = this.switched;
    Object.assign(this, { base, switched: new AbortController() });
    previous.abort();
  },
};

/**
 * Fetches `url`, and throws an {@link ApiError} unless the response is successful.
 * @param {string} url
 * @param {RequestInit} options
 */
export async function request(url, options) {
  const response = await fetch(url, { cache: 'no-store', redirect: 'error', ...options });
  if (response.ok) return response;
  const text = await response.text();
  /** @type {{code?: number, message?: string, error?: {code: number, message: string}}} */
  const body = response.headers.get('content-type')?.includes('json') ? JSON.parse(text) : {};
  const { code = Code.unknown, message = text.trim().slice(0, 300) } = body.error ?? body;
  // A proxy may put an HTTP status where the gateway has a gRPC code, of which `unauthenticated` is the highest.
  const isGrpcCode = Number.isInteger(code) && code > 0 && code <= Code.unauthenticated;
  throw new ApiError(isGrpcCode ? code : Code.unknown, message || `HTTP status ${response.status}`);
}

/**
 * Sends `body` to a path under `/v3/` of a member, and returns the response without reading it.
 * @param {string} base
 * @param {string} path
 * @param {object | object[]} body The request, or the requests of a stream.
 * @param {AbortSignal} signal
 */
export function post(base, path, body, signal) {
  const headers = session.login ? { authorization: session.login.token } : undefined;
  const messages = [body].flat().map((message) => JSON.stringify(message));
  return request(`${base}/v3/${path}`, { method: 'POST', headers, body: messages.join('\n'), signal });
}

/**
 * Makes a unary call. If the home member refuses the token, the page asks for a login.
 * @template {keyof Replies} Path
 * @param {Path} path
 * @param {object} body
 * @param {{base?: string, timeout?: number, signal?: AbortSignal}} options `timeout` is in milliseconds.
 * @returns {Promise<Replies[Path]>}
 */
export async function call(path, body, { base, timeout = 10_000, signal } = {}) {
  const login = session.login;
  const signals = [AbortSignal.timeout(timeout), signal, base ? undefined : home.switched.signal];
  try {
    const response = await post(base ?? home.base, path, body, AbortSignal.any(signals.filter((it) => !!it)));
    return await response.json();
  } catch (thrown) {
    const error = ApiError.from(thrown);
    if (!base && error.needsLogin) session.report(login, false);
    throw error;
  }
}
