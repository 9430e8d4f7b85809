// Formats numbers and times for display.

const grouped = new Intl.NumberFormat('en-US');
const rounded = new Intl.NumberFormat('en-US', { maximumSignificantDigits: 3 });
const compact = new Intl.NumberFormat('en-US', { maximumSignificantDigits: 3, notation: 'compact' });

/**
 * Formats an integer of any size exactly, with separators.
 * @param {string | number | bigint} value
 */
export function integer(value = 0) {
  return grouped.format(BigInt(value));
}

/**
 * Formats a count with its noun, as in `1 key` or `2 keys`.
 * @param {string | number | bigint} count
 * @param {string} noun
 */
export function plural(count, noun) {
  return `${integer(count)} ${noun}${BigInt(count) === 1n ? '' : 's'}`;
}

/**
 * Formats the ID of a cluster, a member or a lease in hexadecimal, as quoratectl does.
 * @param {string} decimal
 */
export function hexId(decimal = '0') {
  return BigInt(decimal).toString(16);
}

/**
 * Formats a size as quoratectl does, in powers of 1000, with a decimal place only below ten.
 * @param {number} bytes
 */
export function size(bytes) {
  const units = ['B', 'kB', 'MB', 'GB', 'TB', 'PB', 'EB'];
  let unit = 0;
  while (unit < units.length - 1 && bytes >= 1000 ** (unit + 1)) unit++;
  const tenths = Math.round((10 * bytes) / 1000 ** unit);
  return `${unit && tenths < 100 ? (tenths / 10).toFixed(1) : Math.round(bytes / 1000 ** unit)} ${units[unit]}`;
}

/** @param {number} seconds */
export function latency(seconds) {
  return seconds >= 1 ? `${rounded.format(seconds)} s` : `${rounded.format(seconds * 1000)} ms`;
}

/** @param {number} perSecond */
export function rate(perSecond) {
  return `${compact.format(perSecond)}/s`;
}

/** @param {number} time Milliseconds since 1970. */
export function clock(time) {
  return new Date(time).toTimeString().slice(0, 8);
}
