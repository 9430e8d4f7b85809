// Tests that the pages show current data or mark it as old, and that they show quotas and buttons only to the right users.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { after, test } from 'node:test';

import { checkAccessibility, go, launch, logIn, press, screenshot, see, visit } from './browser.js';
import { base64, enableAuth, startMember } from './servers.js';

const browser = await launch();
after(() => browser.close());

test('without Live, the Keys page is marked as old, and Refresh updates all of it', async (t) => {
  const member = await startMember(t);
  await member.put('a', 'first');
  await visit(browser, `${member.console}#/keys?key=a`, async (page) => {
    await see(page, '.versions', 'first');
    await page.getByLabel('Live').click();
    await see(page, '.notice', /Live is off, so changes after [\d:]+ may be missing/);
    await member.put('a', 'second');
    const { header } = await member.put('b', '');
    await member.call('kv/compaction', { revision: header.revision });
    await member.call('quorate/quota/set', { prefix: base64('a'), limit_bytes: 5000 });
    await press(page, 'Refresh');
    await see(page, '.listing', '2 keys');
    await see(page, '[aria-label=Quotas]', '5.0 kB');
    await see(page, '.detail', 'Older versions have been compacted');
    await see(page, '.value pre', 'second');
    assert.deepEqual(await page.locator('.versions code').allTextContents(), ['second']);
  });
});

test('every quota is shown as quoratectl shows it, on the Cluster and Keys pages', async (t) => {
  const member = await startMember(t);
  await member.put('/teams/red/a', 'v'.repeat(3000));
  await member.put('/x/y/z/deep/a', 'v'.repeat(40_000));
  for (const [prefix, limit_bytes, each] of [
    ['/empty/', 2 ** 30, false],
    ['/teams/', 9949, true],
    ['/x/y/z/deep/', 150_000, false],
  ]) {
    await member.call('quorate/quota/set', { prefix: base64(prefix), limit_bytes, each });
  }
  const listing = execFileSync(process.env.QUORATECTL, ['--endpoints', member.url, 'quota', 'list'], {
    encoding: 'utf8',
  });
  const lines = [...listing.matchAll(/^ *(\S+ \S?B) +(\S+ \S?B) +(\d+%)/gm)];
  assert.equal(lines.length, 3);
  await visit(browser, member.console, async (page) => {
    for (const name of ['Cluster', 'Keys']) {
      await go(page, name);
      await see(page, 'h1', name);
      await see(page, '[aria-label=Quotas]', 'Each child of /teams/Largest: /teams/red/');
      const cells = await page.locator('[aria-label=Quotas] td').allTextContents();
      assert.deepEqual(
        cells,
        lines.flatMap(([, limit, used, share]) => [used, limit, share]),
      );
    }
    await see(page, '.heading', /The store uses \d+ kB of its [\d.]+ GB quota/);
    await checkAccessibility(page);
    await screenshot(page, 'quotas');
    await page.goto(`${member.console}#/keys?prefix=/teams/red/`);
    await see(page, '.crumbs', 'red/');
    assert.equal(await page.locator('[aria-label=Quotas] tbody tr').count(), 1);
  });
});

test('a user gets no quotas without the root role, and buttons only for writable keys', async (t) => {
  const member = await startMember(t);
  for (const key of ['app/fixed', 'app/mine', 'hush/a']) await member.put(key, 'v'.repeat(900));
  await member.call('quorate/quota/set', { prefix: base64('hush/'), limit_bytes: 1000 });
  for (const [name, perm] of Object.entries({
    read: { key: base64('app/'), range_end: base64('app0') },
    write: { permType: 'WRITE', key: base64('app/mine') },
  })) {
    await member.call('auth/role/add', { name });
    await member.call('auth/role/grant', { name, perm });
  }
  await enableAuth(member, ['ann']);
  const { token } = await member.call('auth/authenticate', { name: 'root', password: 'pw' });
  await member.call('auth/user/grant', { user: 'ann', role: 'read' }, token);
  await visit(browser, member.console, async (page) => {
    const buttons = () => page.getByRole('button', { name: /^(Edit|Delete|New key)$/ }).allTextContents();
    await logIn(page, 'ann', 'pw');
    await see(page, '[data-kind=prefix-quota]', 'quota');
    assert.doesNotMatch(await page.content(), /hush/);
    const replies = ['auth/role/get', 'quota/list'].map((path) => page.waitForResponse(`**/${path}`));
    await page.goto(`${member.console}#/keys?prefix=app/&key=app/mine`);
    await Promise.all(replies);
    await see(page, '.versions', 'v1');
    assert.deepEqual(await buttons(), []);
    assert.equal(await page.locator('[aria-label=Quotas]').isVisible(), false);

    await member.call('auth/user/grant', { user: 'ann', role: 'write' }, token);
    await press(page, 'Refresh');
    await see(page, '.detail button', 'Edit');
    assert.deepEqual(await buttons(), ['New key', 'Edit', 'Delete']);
    await press(page, 'Delete');
    await member.call('auth/user/revoke', { name: 'ann', role: 'write' }, token);
    await press(page, 'Delete');
    await see(page, 'dialog', 'Nothing was written: permission denied');
    await press(page, 'Cancel');
    await page.locator('.listing a', { hasText: 'fixed' }).click();
    await see(page, '.detail h2', 'fixed');
    assert.deepEqual(await buttons(), ['New key']);
  });
});

test('with all members down, every page says so, and a draft is kept', async (t) => {
  const member = await startMember(t);
  await member.put('a', 'old');
  await visit(browser, `${member.console}#/keys?key=a`, async (page) => {
    await press(page, 'Edit');
    await page.locator('textarea').fill('mine');
    await member.kill();
    await press(page, 'Review');
    await see(page, 'dialog', 'no connection');
    await press(page, 'Close');
    await see(page, '.draft', 'unsaved draft');
    await see(page, '.banner', 'This page may be out of date');
    await see(page, '.listing', 'The list cannot be updated: no connection');
    await see(page, '.detail', 'The value below may be out of date');
    for (const [name, place, text] of [
      ['Cluster', '[aria-label="Largest prefixes"]', 'no connection'],
      ['Leases', '.leases', 'no connection'],
      ['Users', '.notice', 'The users cannot be read: no connection'],
    ]) {
      await go(page, name);
      await see(page, place, text);
      assert.doesNotMatch(await page.locator('main').innerText(), /Loading/);
    }
  });
});
