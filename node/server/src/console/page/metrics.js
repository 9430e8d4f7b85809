// Reads a member's Prometheus metrics, and computes rates and percentiles from two readings.

/**
 * The cumulative count of each bucket, by its upper bound in seconds.
 * @typedef {Map<number, number>} Histogram
 * @typedef {{writes: Histogram, reads: Histogram, syncs: Histogram}} Histograms
 */

/**
 * @typedef {object} Reading
 * @property {number} time In milliseconds.
 * @property {string} id The member's ID in hexadecimal.
 * @property {number | undefined} keys
 * @property {number} [restoredRevision] The revision of the latest restore, or 0.
 * @property {Set<string>} peers The hexadecimal IDs of the members that this member is connected to.
 * @property {Histograms} histograms
 */

const SAMPLE = /^((?:etcd|quorate)_\w+)(\{.*\})? (\S+)$/gm;

/** @type {Record<string, 'reads' | 'writes' | undefined>} */
const KINDS = { Range: 'reads', ReadonlyTxn: 'reads', Put: 'writes', DeleteRange: 'writes', Txn: 'writes' };

/** @returns {Histograms} */
export function noHistograms() {
  return { writes: new Map(), reads: new Map(), syncs: new Map() };
}

/**
 * Parses the text of `/metrics`.
 * @param {string} text
 */
export function parseMetrics(text) {
  /** @type {Reading} */
  const reading = { time: performance.now(), id: '', keys: undefined, peers: new Set(), histograms: noHistograms() };
  for (const [, name, labels = '', value] of text.matchAll(SAMPLE)) {
    const label = (/** @type {string} */ wanted) => labels.match(`[{,]${wanted}="([^"]*)"`)?.[1] ?? '';
    const count = (/** @type {Histogram} */ into) => add(into, Number(label('le').replace('Inf', 'Infinity')), +value);
    if (name === 'etcd_server_id') reading.id = label('server_id');
    else if (name === 'etcd_debugging_mvcc_keys_total') reading.keys = Number(value);
    else if (name === 'quorate_restored_revision') reading.restoredRevision = Number(value);
    else if (name === 'etcd_network_active_peers' && Number(value) > 0) reading.peers.add(label('Remote'));
    else if (name === 'etcd_disk_wal_fsync_duration_seconds_bucket') count(reading.histograms.syncs);
    else if (name === 'etcd_server_request_duration_seconds_bucket' && label('success') === 'true') {
      const kind = KINDS[label('type')];
      if (kind) count(reading.histograms[kind]);
    }
  }
  return reading;
}

/**
 * Adds to `rates` how fast each bucket grew per second between two readings of one member. It adds nothing and returns
 * false if a count has decreased, because the member has then restarted.
 * @param {Histograms} rates
 * @param {Reading} before
 * @param {Reading} after
 */
export function addRates(rates, before, after) {
  const kinds = /** @type {const} */ (['writes', 'reads', 'syncs']);
  if (kinds.some((kind) => total(after.histograms[kind]) < total(before.histograms[kind]))) return false;
  const seconds = (after.time - before.time) / 1000;
  for (const kind of kinds) {
    for (const [bound, count] of after.histograms[kind]) {
      add(rates[kind], bound, (count - (before.histograms[kind].get(bound) ?? 0)) / seconds);
    }
  }
  return true;
}

/** @param {Histogram} histogram */
export function total(histogram) {
  return histogram.get(Infinity) ?? 0;
}

/**
 * Estimates a quantile by linear interpolation within its bucket. Returns `undefined` for an empty histogram.
 * @param {Histogram} histogram
 * @param {number} fraction
 */
export function quantile(histogram, fraction) {
  const rank = fraction * total(histogram);
  if (rank <= 0) return undefined;
  let [lower, below] = [0, 0];
  for (const [bound, count] of [...histogram].sort(([a], [b]) => a - b)) {
    if (bound === Infinity) break;
    if (count >= rank) return lower + ((bound - lower) * (rank - below)) / (count - below);
    [lower, below] = [bound, count];
  }
  return lower;
}

/**
 * @param {Histogram} histogram
 * @param {number} bound
 * @param {number} count
 */
function add(histogram, bound, count) {
  histogram.set(bound, (histogram.get(bound) ?? 0) + count);
}
