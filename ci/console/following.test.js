// Tests that every part of a page follows the cluster without a Refresh.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

import { checkAccessibility, go, launch, logIn, press, screenshot, see, visit } from './browser.js';
import { base64, enableAuth, startCluster, startMember, temporaryPath } from './servers.js';

const browser = await launch();
after(() => browser.close());

const QUOTAS = '[aria-label=Quotas]';
const versions = (page) => page.locator('.versions li').allTextContents();

async function quoratectl(member, ...words) {
  const args = ['--endpoints', member.url, ...words];
  return (await promisify(execFile)(process.env.QUORATECTL, args, { timeout: 60_000 })).stdout;
}

test('the position of a later page follows changes to the earlier keys', async (t) => {
  const member = await startMember(t);
  await member.fill(120, (at) => [`k/${100 + at}`, 'v']);
  await visit(browser, `${member.console}#/keys?prefix=k/`, async (page) => {
    await see(page, '.listing footer', '1–50 of 120');
    await press(page, 'Next');
    await see(page, '.listing footer', '51–100 of 120');
    await member.call('kv/deleterange', { key: base64('k/100'), range_end: base64('k/110') });
    await see(page, '.listing footer', '41–90 of 110');
    await page.getByLabel('Live').click();
    await member.put('k/0', 'v');
    await press(page, 'Refresh');
    await see(page, '.listing footer', '42–91 of 111');
    await press(page, 'Next');
    await see(page, '.listing footer', '92–111 of 111');
  });
});

test('the list follows changes even if its watch stalls', async (t) => {
  const member = await startMember(t);
  await visit(browser, member.console, async (page) => {
    await page.route('**/v3/watch', () => undefined);
    await go(page, 'Keys');
    await see(page, '.listing', 'The store is empty');
    await member.put('unseen', 'v');
    await see(page, '.listing', 'unseen');
    await see(page, '[aria-label=Changes] .badge', 'Connecting');
  });
});

test('quotas and the largest prefixes follow writes', async (t) => {
  const member = await startMember(t);
  await member.call('quorate/quota/set', { prefix: base64('/q/'), limit_bytes: 10_000 });
  await member.put('/q/a', 'v'.repeat(932));
  await visit(browser, `${member.console}#/keys?prefix=/q/`, async (page) => {
    await see(page, QUOTAS, /kB10%/);
    await member.put('/q/b', 'v'.repeat(8532));
    await assert.rejects(member.put('/q/c', 'v'.repeat(932)), /prefix quota exceeded/);
    await see(page, QUOTAS, /kB96%/);
    await go(page, 'Cluster');
    await see(page, '.usage tr', /^\/q\/29.6 kB/);
    await member.call('kv/deleterange', { key: base64('/q/b') });
    await member.call('quorate/quota/set', { prefix: base64('/q/'), limit_bytes: 5000 });
    await see(page, '.usage tr', /^\/q\/11.0 kB/);
    await see(page, QUOTAS, /5.0 kB96%/);
  });
});

test('within one child of a quota, the card shows the use of that child', async (t) => {
  const member = await startMember(t);
  await member.call('quorate/quota/set', { prefix: base64('/t/'), limit_bytes: 10_000, each: true });
  await member.put('/t/big/a', 'v'.repeat(7928));
  await member.put('/t/low/x/a', 'v'.repeat(926));
  await visit(browser, `${member.console}#/keys?prefix=/t/`, async (page) => {
    await see(page, QUOTAS, 'Largest: /t/big/8.0 kB10 kB80%');
    for (const name of ['low/', 'x/']) {
      await page.locator('.listing a', { hasText: name }).click();
      await see(page, '.crumbs', name);
      await see(page, QUOTAS, 'This child: /t/low/1.0 kB10 kB10%');
    }
    await screenshot(page, 'quota-child');
    // Half of the history counts, as it does in the member's own list.
    await member.call('kv/deleterange', { key: base64('/t/big/a') });
    for (let count = 0; count < 11; count++) await member.put('/t/low/x/a', 'v'.repeat(926));
    assert.match(await quoratectl(member, 'quota', 'list'), /6.0 kB +60%.*\/t\/low\//);
    await see(page, QUOTAS, 'This child: /t/low/6.0 kB10 kB60%');
  });
});

test('a history follows a compaction, and a put that is deleted at once', async (t) => {
  const member = await startMember(t);
  await member.put('k', 'first');
  await member.put('k', 'second');
  const { header } = await member.put('k', 'third');
  await visit(browser, `${member.console}#/keys?key=k`, async (page) => {
    await page.locator('.versions button', { hasText: 'first' }).click();
    await see(page, '.value pre', 'first');
    await member.call('kv/compaction', { revision: header.revision });
    await see(page, '.detail', /The store no longer has it.*Older versions have been compacted/s);
    assert.deepEqual(await page.locator('.versions code').allTextContents(), ['third']);

    await member.call('kv/deleterange', { key: base64('k') });
    await see(page, '.versions', 'Deleted');
    await member.put('k', 'brief');
    await member.call('kv/deleterange', { key: base64('k') });
    await see(page, '.versions', /Deleted.*brief.*Deleted.*third/);
  });
});

for (const hasMetrics of [true, false]) {
  test(`a restore removes the discarded versions ${hasMetrics ? 'and is announced' : 'without metrics too'}`, async (t) => {
    const member = await startMember(t);
    const backup = temporaryPath('backup.db');
    await member.put('kept', 'first');
    await member.put('kept', 'second');
    await quoratectl(member, 'snapshot', 'save', backup);
    await member.put('discarded', 'one');
    await member.put('discarded', 'two');
    await visit(browser, `${member.console}#/keys?key=kept`, async (kept) => {
      await visit(browser, `${member.console}#/keys?key=discarded`, async (page) => {
        for (const it of [kept, page]) {
          if (!hasMetrics) await it.route('**/metrics', (route) => route.abort());
          await see(it, '.versions', /v2.*v1/);
          await see(it, '[aria-label=Changes] .badge', 'Live');
        }
        await member.put('discarded', 'three');
        await see(page, '.changes', 'three');
        await quoratectl(member, 'restore', backup, '--yes', '--no-save', '--pause', '1s');
        await see(page, '.detail', /This key does not exist.*(have been compacted|No older version)/s);
        assert.deepEqual(await versions(page), []);
        await see(page, '.listing footer', '1 key');
        await see(kept, '.detail', 'Older versions have been compacted');
        assert.match((await versions(kept)).join(), /^v2second[^,]*$/);
        if (!hasMetrics) {
          await see(page, '.changes', /^Earlier changes are not shown, .* a restore has removed them.$/);
          return;
        }

        await see(page, '.banner', 'restored from a backup');
        await see(page, '[aria-label=Changes]', 'No changes yet');
        await screenshot(page, 'restored');
        await checkAccessibility(page);
        await press(page, 'Dismiss');
        await member.put('later', 'v');
        await see(page, '.changes', 'later');
        assert.equal(await page.locator('.restored').count(), 0);
      });
    });
  });
}

test('a page starts anew if another cluster takes the place of its own', async (t) => {
  const old = await startMember(t);
  for (const value of ['one', 'two', 'three']) await old.put('k', value);
  await visit(browser, `${old.console}#/keys?key=k`, async (page) => {
    await see(page, '.versions', /three.*two.*one/);
    await old.kill();
    const { members, stop } = await startCluster(['b'], (_, url) => [`--listen-client-urls=${url},${old.url}`]);
    t.after(stop);
    await see(page, '.banner', 'restored from a backup, or replaced');
    await page.locator('.banner .bad').waitFor({ state: 'detached' });
    await see(page, '.listing', 'The store is empty');
    await see(page, '[aria-label=Changes] .badge', 'Live');
    // The new cluster's revision is below the one at which the old watch would resume.
    await members[0].put('k', 'new');
    await see(page, '.changes', 'new');
    await see(page, '.versions', 'new');
    assert.doesNotMatch((await versions(page)).join(), /one|two|three/);
  });
});

test('leases and their keys follow the cluster', async (t) => {
  const member = await startMember(t);
  await member.call('lease/grant', { ID: 1, TTL: 9000 });
  await visit(browser, `${member.console}#/leases?id=1`, async (page) => {
    await see(page, '.detail', 'Attached: 0 keys');
    await member.put('held', '', { lease: 1 });
    await member.call('lease/grant', { ID: 2, TTL: 8000 });
    await see(page, '.detail', 'Attached: 1 keyheld');
    await see(page, '.leases li', 'of 8,000 s left');
    await member.call('lease/revoke', { ID: 1 });
    await see(page, '.detail', /expired or revoked.*Attached: 0 keys/);
    await see(page, '[aria-label="All leases"] header', '1 lease');
  });
});

test('users and permissions follow the cluster, without calls that fill the audit log', async (t) => {
  const member = await startMember(t);
  await member.put('app/a', 'v');
  await visit(browser, `${member.console}#/users`, async (page) => {
    await see(page, '[aria-label=Roles]', 'There are no roles');
    await member.call('auth/role/add', { name: 'app' });
    await see(page, '[aria-label=Roles]', 'appNo permissions');
    const perm = { permType: 'READWRITE', key: base64('app/'), range_end: base64('app0') };
    await member.call('auth/role/grant', { name: 'app', perm });
    await see(page, '[aria-label=Roles]', 'Read and write the prefix app/');
    await enableAuth(member, ['ann']);
    const { token } = await member.call('auth/authenticate', { name: 'root', password: 'pw' });
    await logIn(page, 'ann', 'pw');
    await see(page, '[aria-label=Users]', 'annNo roles');
    await page.goto(`${member.console}#/keys?prefix=app/&key=app/a`);
    await see(page, '.listing', 'Permission denied');

    // The first pause lets the page notice that authentication is enabled.
    await sleep(3000);
    const audited = [];
    page.on('request', (it) => /kv\/range|quota\/list|auth\/(user|role)/.test(it.url()) && audited.push(it.url()));
    await sleep(6000);
    assert.deepEqual(audited, []);

    await member.call('auth/user/grant', { user: 'ann', role: 'app' }, token);
    await see(page, '.listing footer', '1 key');
    await see(page, '.detail button', 'Edit');
  });
});

test('a part whose reads hang is marked as old, until one succeeds', async (t) => {
  const member = await startMember(t);
  await visit(browser, member.console, async (page) => {
    const card = '[aria-label="Largest prefixes"]';
    await see(page, card, 'All keys');
    const { promise: released, resolve: release } = Promise.withResolvers();
    await page.route('**/quorate/usage', (route) => released.then(() => route.continue()));
    await see(page, `${card} .age`, /May be old · as of [\d:]+/);
    release();
    await page.locator(`${card} .age`).waitFor({ state: 'hidden' });
  });
});
