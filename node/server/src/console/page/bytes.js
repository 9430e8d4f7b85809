// Converts keys and values between bytes and text.

/** @import {Bytes} from './types.js' */

const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

/** Matches a byte that is not ASCII, together with the continuation bytes that it announces. */
const SEQUENCE = /[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[^ -~]|\\/g;

/** Matches characters that are invisible or change the direction of text, so that two keys could look the same. */
const INVISIBLE = /[\p{C}\p{Z}]/u;

/** Matches control characters other than tabs and line endings, and characters that change the direction of text. */
const CONTROL = /(?![\t\n]|\r\n)[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu;

/**
 * Replaces control characters and changes of direction with JSON's `\uNNNN` escapes.
 * @param {string} text
 */
export function escapeControls(text) {
  return text.replace(CONTROL, (it) => `\\u${it.charCodeAt(0).toString(16).padStart(4, '0')}`);
}

/** @param {Bytes} bytes */
export function toArray(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let index = 0; index < bytes.length; index++) array[index] = bytes.charCodeAt(index);
  return array;
}

/**
 * Encodes `text` as UTF-8.
 * @param {string} text
 * @returns {Bytes}
 */
export function fromText(text) {
  return Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join('');
}

/**
 * Decodes UTF-8. Returns `undefined` for binary data, which is invalid UTF-8 or contains unusual control characters.
 * @param {Bytes} bytes
 */
export function toText(bytes) {
  if (/[^\t\n\r -~\x80-\xff]/.test(bytes)) return undefined;
  try {
    return decoder.decode(toArray(bytes));
  } catch {
    return undefined;
  }
}

/**
 * Returns a key as text. A backslash becomes `\\`, and a byte that is not part of a visible character becomes `\xNN`.
 * @param {Bytes} bytes
 */
export function escapeKey(bytes) {
  return bytes.replace(SEQUENCE, (sequence) => {
    if (sequence === '\\') return '\\\\';
    const text = toText(sequence);
    return text !== undefined && !INVISIBLE.test(text) ? text : [...sequence].map((it) => `\\x${hex(it)}`).join('');
  });
}

/**
 * Reverses {@link escapeKey}. A backslash that starts no escape stands for itself.
 * @param {string} text
 * @returns {Bytes}
 */
export function parseKey(text) {
  const unescape = (/** @type {string} */ it) =>
    it === '\\\\' ? '\\' : String.fromCharCode(parseInt(it.slice(2), 16));
  return fromText(text).replace(/\\\\|\\x[0-9a-fA-F]{2}/g, unescape);
}

/**
 * Returns the range of the keys that start with `prefix`. An `end` of `\0` means that the range has no upper bound.
 * @param {Bytes} prefix
 */
export function prefixRange(prefix) {
  let length = prefix.length;
  while (prefix[length - 1] === '\xff') length--;
  const end = length ? prefix.slice(0, length - 1) + String.fromCharCode(prefix.charCodeAt(length - 1) + 1) : '\0';
  return { start: prefix || '\0', end };
}

/**
 * Formats `bytes` as `hexdump -C` does.
 * @param {Bytes} bytes
 * @param {number} width The number of bytes per line.
 */
export function hexDump(bytes, width) {
  const lines = [];
  for (let offset = 0; offset < bytes.length; offset += width) {
    const part = bytes.slice(offset, offset + width);
    const digits = [...part]
      .map(hex)
      .join(' ')
      .padEnd(3 * width - 1);
    lines.push(`${offset.toString(16).padStart(4, '0')}  ${digits}  ${part.replace(/[^ -~]/g, '.')}`);
  }
  return lines.join('\n');
}

/**
 * Returns the size of a value and a line that shows its start. It decodes only that start.
 * @param {string} base64
 */
export function preview(base64 = '') {
  const size = (base64.length / 4) * 3 - (base64.endsWith('==') ? 2 : Number(base64.endsWith('=')));
  const start = atob(base64.slice(0, 160));
  const isCut = start.length < size;
  if (start.startsWith('k8s:enc:')) return { size, text: 'encrypted by Kubernetes' };
  if (start.startsWith('k8s\0')) return { size, text: 'Kubernetes object' };
  // The cut may have split a character.
  const text = toText(isCut ? start.replace(/[\xc2-\xf4][\x80-\xbf]{0,3}$/, '') : start);
  if (text !== undefined) return { size, text: text.replace(/\s+/g, ' ') + (isCut ? '…' : '') };
  return { size, text: `binary: ${[...start.slice(0, 12)].map(hex).join(' ')}${size > 12 ? ' …' : ''}` };
}

/** @param {Bytes} byte */
function hex(byte) {
  return byte.charCodeAt(0).toString(16).padStart(2, '0');
}
