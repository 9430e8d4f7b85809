// Tests the Keys page on a single member.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, test } from 'node:test';

import { checkAccessibility, launch, logIn, press, screenshot, see, visit } from './browser.js';
import { base64, eventually, startCluster } from './servers.js';

const [browser, cluster] = await Promise.all([launch(), startCluster(['solo'], () => ['--unsafe-no-fsync'])]);
const [member] = cluster.members;
after(() => Promise.all([browser.close(), cluster.stop()]));

const keys = (parameters, use) => visit(browser, `${member.console}#/keys?${new URLSearchParams(parameters)}`, use);
const names = (page) => page.locator('.listing li code').allTextContents();
const stored = async (key) => Buffer.from((await member.get(key)).value ?? '', 'base64').toString('latin1');

test('keys and values that contain HTML are shown as text', async () => {
  const html = '<img src=x onerror="document.title=1"><b>bold';
  await keys({ prefix: 'html/' }, async (page) => {
    await see(page, '.badge', 'Live');
    await member.put(`html/${html}/${html}`, html);
    await see(page, '.changes', html);
    await page.locator('.listing .group a', { hasText: html }).click();
    await page.locator('.listing .key a', { hasText: html }).click();
    await press(page, 'Delete');
    for (const place of ['.crumbs', '.detail h2', '.value pre', '.versions', 'dialog']) await see(page, place, html);
    assert.equal(await page.locator('main img, main b, dialog img, dialog b').count(), 0);
    assert.equal(await page.title(), 'Keys · Quorate');
  });
});

test('control characters in a value are shown as escapes, and survive an edit', async () => {
  const [value, shown] = ['pay\x9b\u202e001', 'pay\\u009b\\u202e001'];
  const escaped = 'pay\\xc2\\x9b\\xe2\\x80\\xae001';
  await keys({ prefix: 'bidi/' }, async (page) => {
    await see(page, '.badge', 'Live');
    await member.put('bidi/key', value);
    await page.locator('.listing .key a').click();
    for (const place of ['.changes', '.value pre', '.versions']) await see(page, place, shown);
    await press(page, 'Edit');
    assert.equal(await page.locator('textarea').inputValue(), escaped);
    await press(page, 'Review');
    await see(page, 'dialog', 'The values are identical');
    assert.doesNotMatch(await page.content(), /[\x9b\u202e]/);
    await press(page, 'Replace');
    await see(page, '.versions', 'v2');
    assert.equal((await member.get('bidi/key')).value, base64(value));
  });
});

test('binary keys and values are shown, downloaded and edited without loss', async () => {
  const [key, value] = [Buffer.from('bin/\0\xff\\', 'latin1'), Buffer.from(Array.from({ length: 256 }, (_, at) => at))];
  await member.put(key, value);
  await member.put('bin/crlf', 'a\r\nb');
  await keys({ prefix: 'bin/' }, async (page) => {
    await page.locator('.listing a', { hasText: '\\x00\\xff\\\\' }).click();
    await see(page, '.value pre', '0040  40 41 42 43 44 45 46 47 48 49 4a 4b 4c 4d 4e 4f  @ABCDEFGHIJKLMNO');
    const [download] = await Promise.all([page.waitForEvent('download'), press(page, 'Download')]);
    assert.deepEqual(readFileSync(await download.path()), value);
    for (const [label, name, expected] of [
      ['\\xff', key, value.toString('latin1')],
      ['crlf', 'bin/crlf', 'a\r\nb'],
    ]) {
      await page.locator('.listing a', { hasText: label }).click();
      await see(page, '.detail h2', label);
      for (const action of ['Edit', 'Review', 'Replace']) await press(page, action);
      await see(page, '.versions', 'v2');
      assert.equal(await stored(name), expected);
    }
  });
});

test('a key is created and deleted by keyboard, each after a confirmation', async () => {
  await keys({ prefix: 'edit/' }, async (page) => {
    const activate = async (name) => {
      await eventually(async () => {
        await page.keyboard.press('Tab');
        return page.evaluate((wanted) => document.activeElement.textContent === wanted, name);
      });
      await page.keyboard.press('Enter');
    };
    await activate('New key');
    await page.keyboard.type('ü');
    await page.keyboard.press('Tab');
    await page.keyboard.type('one');
    await activate('Review');
    await see(page, 'dialog', 'Create this key?');
    assert.equal(await member.get('edit/ü'), undefined);
    await activate('Create');
    await see(page, '.value pre', 'one');
    await activate('Delete');
    await page.keyboard.press('Escape');
    await page.locator('dialog').waitFor({ state: 'detached' });
    assert.equal(await stored('edit/ü'), 'one');
    await page.keyboard.press('Enter'); // The focus has returned to the button.
    await activate('Delete');
    await see(page, '.detail', 'This key does not exist');
    assert.equal(await member.get('edit/ü'), undefined);
  });
});

test('New key says so if the key already exists', async () => {
  await member.put('taken/a', 'theirs');
  await keys({ prefix: 'taken/' }, async (page) => {
    await press(page, 'New key');
    await page.keyboard.type('a');
    await page.locator('textarea').fill('mine');
    await press(page, 'Review');
    await see(page, 'dialog', /Replace the existing key\?A key with this name already exists, at v1/);
    await screenshot(page, 'taken');
    await press(page, 'Back');

    await page.locator('dialog').getByLabel('Key', { exact: true }).fill('taken/b');
    await press(page, 'Review');
    await see(page, 'dialog', 'Create this key?');
    await member.put('taken/b', 'theirs');
    await press(page, 'Create');
    await see(page, 'dialog', /Replace the existing key\?A key with this name already exists/);
    await press(page, 'Replace');
    await see(page, '.versions', 'v2');
    assert.deepEqual([await stored('taken/a'), await stored('taken/b')], ['theirs', 'mine']);
  });
});

test('an edit keeps the lease, and does not overwrite a concurrent change', async () => {
  const lease = '9223372036854775783';
  await member.call('lease/grant', { ID: lease, TTL: 900 });
  await member.put('leased', '{"id":9007199254740993}', { lease });
  await keys({ key: 'leased' }, async (page) => {
    await see(page, '.facts', /7fffffffffffffe7\d+ of 900 s left/);
    await see(page, '.value pre', '"id": 9007199254740993');
    await checkAccessibility(page);
    await press(page, 'Edit');
    await page.locator('textarea').fill('mine');
    await checkAccessibility(page);
    await press(page, 'Review');
    await see(page, 'dialog', 'The key keeps its lease');
    await member.put('leased', 'theirs', { lease });
    await press(page, 'Replace');
    await see(page, 'dialog', 'The key has changed since you opened it');
    assert.equal(await stored('leased'), 'theirs');
    await press(page, 'Overwrite');
    await see(page, '.versions', 'v3');
    assert.deepEqual([await stored('leased'), (await member.get('leased')).lease], ['mine', lease]);
  });
});

test('the history follows changes and goes back to the compaction', async () => {
  for (let version = 1; version <= 14; version++) {
    const { header } = await member.put('history', `value ${version}`);
    if (version === 3) await member.call('kv/compaction', { revision: header.revision });
  }
  await keys({ key: 'history' }, async (page) => {
    await press(page, 'Show older');
    await see(page, '.detail', 'Older versions have been compacted');
    await page.locator('.versions button', { hasText: 'value 3' }).click();
    await see(page, '.value pre', 'value 3');
    await member.put('history', 'value 15');
    await see(page, '.versions', 'value 15');
    const expected = Array.from({ length: 13 }, (_, at) => `value ${15 - at}`);
    assert.deepEqual(await page.locator('.versions code').allTextContents(), expected);
    await see(page, '.value pre', 'value 3');
  });
});

test('a page of a large store reads a bounded number of keys', async (t) => {
  const count = Number(process.env.CONSOLE_KEYS ?? 5000);
  const number = (at, digits) => String(at).padStart(digits, '0');
  const perGroup = Math.ceil(count / 80);
  await member.fill(count, (at) => [`many/${number(Math.floor(at / perGroup), 2)}/${number(at, 7)}`, 'v']);
  await member.put('many/00', 'a key beside its group');
  const pretty = (it) => it.toLocaleString('en-US');
  await keys({ prefix: 'none/' }, async (page) => {
    const ranges = [];
    page.on('request', (request) => request.url().endsWith('/kv/range') && ranges.push(request.postDataJSON()));
    const step = async (name, action, position) => {
      const began = Date.now();
      ranges.length = 0;
      await action();
      await see(page, '.listing footer', position);
      t.diagnostic(`${name} of ${pretty(count)} keys: ${Date.now() - began} ms, ${ranges.length} requests`);
      assert.ok(
        ranges.length <= 51 && ranges.every((range) => range.count_only || (range.keys_only && range.limit <= 51)),
      );
    };
    await page.getByRole('searchbox').fill('many/');
    const all = `of ${pretty(count + 1)} keys`;
    await step('first groups', () => press(page, 'List'), `1–${pretty(49 * perGroup + 1)} ${all}`);
    assert.deepEqual(await names(page), ['00', ...Array.from({ length: 49 }, (_, at) => `${number(at, 2)}/`)]);
    await see(page, '.listing .group', `${pretty(perGroup)} keys`);
    await step('last groups', () => press(page, 'Next'), `${pretty(49 * perGroup + 2)}–${pretty(count + 1)} ${all}`);
    await step('first page', () => page.getByLabel('Group by /').click(), `1–50 ${all}`);
    await step('second page', () => press(page, 'Next'), `51–100 ${all}`);
    assert.equal((await names(page))[0], '00/0000049');
    await step('back', () => press(page, 'Previous'), `1–50 ${all}`);
  });
});

test('the first groups are shown while later ones are still being read', async () => {
  await member.fill(400, (at) => [`slow/${at % 4}/${at}`, 'v']);
  await keys({ prefix: 'none/' }, async (page) => {
    let release;
    const released = new Promise((resolve) => (release = resolve));
    await page.route('**/kv/range', async (route) => {
      if (route.request().postDataJSON().key === base64('slow/10')) await released;
      await route.continue();
    });
    await page.getByRole('searchbox').fill('slow/');
    await press(page, 'List');
    await see(page, '.listing .group', '0/100 keys');
    await see(page, '.listing footer', 'Loading');
    release();
    await see(page, '.listing footer', '400 keys');
    assert.deepEqual(await names(page), ['0/', '1/', '2/', '3/']);
  });
});

test('a busy watch skips changes, and the page keeps working', async () => {
  await keys({ prefix: 'busy/' }, async (page) => {
    await see(page, '.badge', 'Live');
    let isBusy = true;
    const writing = (async () => {
      while (isBusy) await member.fill(128, (at) => [`busy/${at}`, 'x'.repeat(8000)]);
    })();
    try {
      await see(page, '.changes', 'Some changes were skipped');
      await page.locator('.listing a').first().click();
      await see(page, '.value pre', 'xxxx');
    } finally {
      isBusy = false;
      await writing;
    }
    await eventually(async () => {
      await member.put('busy/!', 'calm again');
      return page.locator('.changes', { hasText: 'calm again' }).isVisible();
    });
    await see(page, '.listing', '!');
    assert.ok((await page.locator('.changes li').count()) <= 51);
  });
});

test('each user sees only what their roles allow', async () => {
  await member.put('app/color', 'blue');
  await member.put('secret', 'hidden');
  for (const name of ['root', '<i>reader', 'nobody']) await member.call('auth/user/add', { name, password: 'pw' });
  await member.call('auth/user/grant', { user: 'root', role: 'root' });
  await member.call('auth/role/add', { name: 'app' });
  await member.call('auth/role/grant', { name: 'app', perm: { key: base64('app/'), range_end: base64('app0') } });
  await member.call('auth/user/grant', { user: '<i>reader', role: 'app' });
  await member.call('auth/enable');
  await keys({ key: 'secret' }, async (page) => {
    await logIn(page, 'nobody', 'wrong');
    await see(page, '.login', 'invalid user ID or password');
    await checkAccessibility(page);
    await logIn(page, 'nobody', 'pw');
    await see(page, '.listing', 'Your roles do not allow you to read any keys');
    await see(page, '.detail', 'permission denied');
    await see(page, '.side', 'The watch failed: permission denied');
    await see(page, '#health', 'Healthy');
    assert.doesNotMatch(await page.locator('body').innerText(), /hidden|color/);
    await press(page, 'Log out');
    await logIn(page, '<i>reader', 'pw');
    await see(page, '.user', '<i>reader');
    await page.locator('.listing a', { hasText: 'app/' }).click();
    await page.locator('.listing a', { hasText: 'color' }).click();
    await page.reload();
    await see(page, '.value pre', 'blue');
    const { token } = await member.call('auth/authenticate', { name: 'root', password: 'pw' });
    await member.call('auth/user/changepw', { name: '<i>reader', password: 'new' }, token);
    await see(page, '.login', 'Your session has ended');
    await member.call('auth/disable', {}, token);
    await see(page, '.value pre', 'blue');
  });
});
