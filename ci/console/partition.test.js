// Tests the console of a member that is cut off from the others, behind TLS and a login.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, test } from 'node:test';
import { setDefaultCACertificates } from 'node:tls';

import { checkAccessibility, go, launch, logIn, press, screenshot, see, visit } from './browser.js';
import { base64, enableAuth, eventually, startDev, temporaryPath } from './servers.js';

const directory = temporaryPath('cluster');
const [browser, dev] = await Promise.all([launch(), startDev('--tls', `--data-dir=${directory}`)]);
after(() => Promise.all([browser.close(), dev.stop()]));
setDefaultCACertificates([readFileSync(`${directory}/tls/ca.crt`, 'utf8')]);

const [own, other] = dev.members;
await other.put('/app/a', 'before');
await other.call('quorate/quota/set', { prefix: base64('/app/'), limit_bytes: 10_000 });
await other.call('lease/grant', { ID: 1, TTL: 9000 });
await enableAuth(other);
const { token } = await other.call('auth/authenticate', { name: 'root', password: 'pw' });

const FEED = '[aria-label=Changes]';
const act = (action) => fetch(`${dev.origin}/playground/members/m1/${action}`, { method: 'POST' });
/** Calls the other member, and retries while the majority elects a leader. */
const write = (path, body) => eventually(() => other.call(path, body, token));

/** Opens a page of the first member's own console as root. */
function open(t, hash, use) {
  t.after(() => fetch(`${dev.origin}/playground/recover`, { method: 'POST' }));
  const run = async (page) => {
    await logIn(page, 'root', 'pw');
    await see(page, '#health', 'Healthy');
    await use(page);
  };
  return visit(browser, `${own.url}/console/#/${hash}`, run, { ignoreHTTPSErrors: true });
}

/** Waits until the page has no warning, no error and no mark. */
function isCurrent(page, timeout = undefined) {
  return page.locator('main:not(:has(.banner .notice, .notice.bad, .age .badge))').waitFor({ timeout });
}

test('the Keys page of a cut-off member is marked as old, and catches up after the partition', async (t) => {
  await open(t, 'keys?prefix=/app/&key=/app/a', async (page) => {
    await see(page, `${FEED} .badge`, 'Live');
    await see(page, '.value pre', 'before');
    await isCurrent(page);
    await act('partition');
    for (const key of ['/app/a', '/app/b']) await write('kv/put', { key: base64(key), value: base64('after') });
    await see(page, '.banner', /The member that serves this page has lost the leader.*may be out of date/);
    await see(page, `${FEED} .badge`, 'Not current');
    assert.doesNotMatch(await page.locator(FEED).innerText(), /Live|No changes yet/);
    for (const part of ['[aria-label="List of keys"]', '.detail', '[aria-label=Quotas]']) {
      await see(page, `${part} .age`, /May be old · as of [\d:]+/);
    }
    await screenshot(page, 'cut-off-keys');
    await checkAccessibility(page);

    // The member's own data stays readable.
    await page.reload();
    await see(page, '.listing footer', '1 key');
    await see(page, '.value pre', 'before');
    await see(page, '[aria-label="List of keys"] .age', 'May be old');

    await act('heal');
    await see(page, '.listing footer', '2 keys');
    await see(page, '.value pre', 'after');
    await see(page, `${FEED} .badge`, 'Live');
    await isCurrent(page);
  });
});

test('errors from a Refresh during a partition end with the partition', async (t) => {
  await open(t, 'keys?prefix=/app/', async (page) => {
    await see(page, '.listing', 'rev');
    // The page cannot have noticed the partition yet, so this read waits for the leader until it times out.
    await page.route('**/kv/range', (route) => act('partition').then(() => route.continue()), { times: 1 });
    await press(page, 'Refresh');
    await see(page, '.listing', 'The list cannot be updated');
    await write('kv/put', { key: base64('/app/refreshed') });
    await act('heal');
    await eventually(() => own.call('kv/range', { key: 'AA==' }, token));
    await isCurrent(page, 8000);
    assert.match(await page.locator('.listing').innerText(), /refreshed/);
  });
});

test('the other pages of a cut-off member are marked as old, and catch up too', async (t) => {
  await open(t, 'cluster', async (page) => {
    const pages = [
      ['Cluster', '[aria-label="Largest prefixes"]', 'All keys', 'kv/put', { key: base64('/new/a') }, '/new/'],
      ['Leases', '[aria-label="All leases"]', 's left', 'lease/grant', { ID: 2, TTL: 9000 }, '2 leases'],
      ['Users', 'main', 'rootroot', 'auth/role/add', { name: 'added' }, 'added'],
    ];
    for (const [name, part, before, path, body, changed] of pages) {
      await go(page, name);
      await see(page, part, before);
      await act('partition');
      await write(path, body);
      await see(page, '.banner', 'may be out of date');
      await see(page, `${part} .age`, 'May be old');
      await screenshot(page, `cut-off-${name.toLowerCase()}`);
      await act('heal');
      await see(page, part, changed);
      await isCurrent(page);
    }
  });
});

test('findings from before a partition are marked until they are checked again', async (t) => {
  await open(t, 'cluster', async (page) => {
    await see(page, '[aria-label=Findings]', 'Checked at');
    const { promise: released, resolve: release } = Promise.withResolvers();
    await page.route('**/console/doctor', (route) => released.then(() => route.continue()));
    await act('partition');
    await see(page, '[aria-label=Findings] .badge', 'May be old');
    release();
    await see(page, '.findings', 'm1: has no leader');
    await see(page, '[aria-label=Findings] .badge', 'problem');
  });
});

test('a member that names a leader but cannot confirm its data is not shown as live', async (t) => {
  await open(t, 'keys?prefix=/app/', async (page) => {
    await see(page, `${FEED} .badge`, 'Live');
    await page.route('**/v3/auth/status', () => undefined);
    await see(page, '.banner', 'cannot confirm that its data is current');
    await see(page, `${FEED} .badge`, 'Not current');
    await page.unroute('**/v3/auth/status');
    await isCurrent(page);
  });
});
