// Starts the servers that the browser tests use. All of them listen on free loopback ports.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';

const children = new Set();
const directory = mkdtempSync(join(tmpdir(), 'quorate-console-'));
process.on('exit', () => {
  children.forEach((child) => child.kill('SIGKILL'));
  rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1));

function run(args, stdout = 'ignore') {
  const child = spawn(process.env.QUORATE, args, { stdio: ['ignore', stdout, 'ignore'] });
  children.add(child);
  child.on('exit', () => children.delete(child));
  return child;
}

async function kill(child) {
  if (children.has(child) && child.kill('SIGKILL')) await once(child, 'exit');
}

/** Returns the path of a file or a directory that does not exist yet, and is deleted when the tests end. */
export const temporaryPath = (name) => join(mkdtempSync(join(directory, 'files-')), name);

export const base64 = (data) => Buffer.from(data).toString('base64');

/** Retries `attempt` until it returns a true value, and returns that value. */
export async function eventually(attempt) {
  const deadline = Date.now() + 60_000;
  for (;;) {
    try {
      const result = await attempt();
      if (result) return result;
      throw new Error(`still false: ${attempt}`);
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
    await sleep(100);
  }
}

/** Returns functions that call the JSON gateway at `url`. */
export function client(url) {
  async function call(path, body = {}, token = undefined) {
    const headers = token ? { authorization: token } : {};
    const options = { method: 'POST', headers, body: JSON.stringify(body), signal: AbortSignal.timeout(30_000) };
    const response = await fetch(`${url}/v3/${path}`, options);
    if (!response.ok) throw new Error(`${path}: ${await response.text()}`);
    return response.json();
  }
  return {
    url,
    call,
    put: (key, value, options = {}) => call('kv/put', { key: base64(key), value: base64(value), ...options }),
    get: async (key) => (await call('kv/range', { key: base64(key) })).kvs?.[0],
    /** Puts `count` keys. `entry` returns the key and the value for an index. */
    async fill(count, entry) {
      let next = 0;
      const write = async () => {
        while (next < count) {
          const entries = Array.from({ length: Math.min(128, count - next) }, () => entry(next++));
          await call('kv/txn', {
            success: entries.map(([key, value]) => ({ request_put: { key: base64(key), value: base64(value) } })),
          });
        }
      };
      await Promise.all(Array.from({ length: 8 }, write));
    },
  };
}

/** Adds root and `users`, all with the password `pw`, and enables authentication. Only root has a role. */
export async function enableAuth(member, users = []) {
  for (const name of ['root', ...users]) await member.call('auth/user/add', { name, password: 'pw' });
  await member.call('auth/user/grant', { user: 'root', role: 'root' });
  await member.call('auth/enable');
}

/** Starts an HTTP server that answers with `handler`. */
export async function startSite(handler) {
  const server = createServer(handler).listen(0, '127.0.0.1');
  await once(server, 'listening');
  return { port: server.address().port, stop: () => server.close().closeAllConnections() };
}

/** Returns the URLs of `count` free loopback ports. */
export async function freeUrls(count) {
  const sites = await Promise.all(Array.from({ length: count }, () => startSite()));
  sites.forEach((site) => site.stop());
  return sites.map(({ port }) => `http://127.0.0.1:${port}`);
}

/** Starts members that serve the console. `flags` returns additional flags, given a member's index and URL. */
export async function startCluster(names, flags = () => []) {
  const urls = await freeUrls(2 * names.length);
  const peers = urls.splice(names.length);
  const members = names.map((name, index) => {
    const child = run([
      `--name=${name}`,
      `--data-dir=${mkdtempSync(join(directory, 'member-'))}`,
      `--listen-client-urls=${urls[index]}`,
      `--advertise-client-urls=${urls[index]}`,
      `--listen-peer-urls=${peers[index]}`,
      `--initial-advertise-peer-urls=${peers[index]}`,
      `--initial-cluster=${names.map((it, at) => `${it}=${peers[at]}`)}`,
      '--bcrypt-cost=4',
      '--enable-console',
      ...flags(index, urls[index]),
    ]);
    return { ...client(urls[index]), name, console: `${urls[index]}/console/`, kill: () => kill(child) };
  });
  for (const member of members) await eventually(() => member.call('kv/range', { key: 'AA==' }));
  return { members, stop: () => Promise.all(members.map((member) => member.kill())) };
}

/** Starts a cluster of one member, which stops after the test `t`. */
export async function startMember(t) {
  const { members, stop } = await startCluster(['a'], () => ['--unsafe-no-fsync']);
  t.after(stop);
  return members[0];
}

/** Starts `quorate dev`. */
export async function startDev(...flags) {
  const child = run(['dev', '--port=0', ...flags], 'pipe');
  for await (const line of createInterface({ input: child.stdout })) {
    const page = line.match(/^ *Console +(\S+)$/)?.[1];
    if (!page) continue;
    const { origin } = new URL(page);
    const processes = async () => (await (await fetch(`${origin}/playground`)).json()).members;
    const members = (await processes()).map((it) => client(it.client_url));
    const stop = () => child.kill('SIGTERM') && once(child, 'exit');
    return { console: page, origin, processes, members, stop };
  }
  throw new Error('quorate dev exited before it printed the address of the console');
}
