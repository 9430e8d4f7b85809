// Timers that end with an abort signal.

/**
 * Resolves after `milliseconds`, or as soon as `signal` fires.
 * @param {number} milliseconds
 * @param {AbortSignal} [signal]
 * @returns {Promise<void>}
 */
export function sleep(milliseconds, signal) {
  return new Promise((resolve) => {
    const finish = () => {
      clearTimeout(timer);
      signal?.removeEventListener('abort', finish);
      resolve();
    };
    const timer = setTimeout(finish, signal?.aborted ? 0 : milliseconds);
    signal?.addEventListener('abort', finish);
  });
}

/**
 * Runs `task` now, and again `milliseconds` after each run ends, until `signal` fires. It skips runs while the tab is
 * hidden, so a forgotten tab puts no load on the cluster.
 * @param {number} milliseconds
 * @param {AbortSignal | undefined} signal
 * @param {() => unknown} task
 */
export async function repeat(milliseconds, signal, task) {
  while (!signal?.aborted) {
    try {
      if (!document.hidden) await task();
    } catch (error) {
      reportError(error);
    }
    await sleep(milliseconds, signal);
  }
}
