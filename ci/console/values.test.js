// Tests decoded values, diffs and the history across a deletion, at the widths of a laptop and of a phone.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, test } from 'node:test';

import { checkAccessibility, launch, logIn, press, screenshot, see, visit } from './browser.js';
import { base64, enableAuth, startCluster } from './servers.js';

const [browser, cluster] = await Promise.all([launch(), startCluster(['solo'], () => ['--unsafe-no-fsync'])]);
const [member] = cluster.members;
after(() => Promise.all([browser.close(), cluster.stop()]));

const sample = (name) => readFileSync(join(process.env.CONSOLE_SAMPLES, name));
const remove = (key) => member.call('kv/deleterange', { key: base64(key) });
const open = (key, use, options) =>
  visit(browser, `${member.console}#/keys?${new URLSearchParams({ key })}`, use, options);
const history = async (page) =>
  (await page.locator('.versions :is(code, .badge)').allTextContents()).map((text) => text.slice(0, 8));

for (const [device, viewport] of Object.entries({
  laptop: { width: 1280, height: 800 },
  phone: { width: 360, height: 740 },
})) {
  test(`a Deployment is shown as YAML and as a diff, also after its deletion, on a ${device}`, async () => {
    const key = `/registry/deployments/${device}/web`;
    await member.put(key, sample('deployment.pb'));
    await member.put(key, sample('deployment-scaled.pb'));
    const use = async (page) => {
      const check = async (name) => {
        assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), viewport.width);
        await checkAccessibility(page);
        await screenshot(page, `${name}-${device}`);
      };
      await see(page, '.value .title', 'Deployment shop/web');
      await see(page, '.value pre', 'image: registry.example/web:1.4');
      await check('yaml');
      await page.getByLabel('Show managed fields').click();
      await see(page, '.value pre', 'manager: kubectl');
      await page.getByLabel('Show managed fields').click();
      await press(page, 'Diff');
      await see(page, '.value pre .good', 'replicas: 5');
      const changed = ['-  generation: 1\n', '+  generation: 2\n', '-  replicas: 3\n', '+  replicas: 5\n'];
      assert.deepEqual(await page.locator('.value pre :is(.good, .bad)').allTextContents(), changed);

      await remove(key);
      await see(page, '.versions', 'Deleted');
      await page.locator('.versions button', { hasText: 'v2' }).click();
      await see(page, '.value pre .bad', 'replicas: 3');
      await check('diff');
    };
    await open(key, use, { viewport });
  });

  test(`the format buttons keep their places when decoding ends, on a ${device}`, async () => {
    await member.put(`steady-${device}`, sample('deployment.pb'));
    const use = async (page) => {
      let release;
      const released = new Promise((resolve) => (release = resolve));
      await page.route('**/console/decode', (route) => released.then(() => route.continue()));
      await page.goto(`${member.console}#/keys?key=steady-${device}`);
      const place = () =>
        page.locator('.value button', { hasText: 'Base64' }).evaluate((it) => [it.offsetLeft, it.offsetTop]);
      const before = await place();
      release();
      await see(page, '.value .title', 'Deployment shop/web');
      assert.deepEqual(await place(), before);
    };
    await open('none', use, { viewport });
  });
}

test('CBOR is decoded, an encrypted value names its provider, and no value becomes markup', async () => {
  await member.put('formats', sample('cart.cbor'));
  await open('formats', async (page) => {
    await see(page, '.value pre', 'id: 9007199254740993');
    await member.put('formats', sample('secret.aescbc'));
    await see(page, '.value .note', 'the provider aescbc v1 and the key "key1"');
    await member.put('formats', JSON.stringify({ apiVersion: 'v1', kind: '<b>\u202e', metadata: { name: '<img>' } }));
    await see(page, '.value .title', '<b>\\u202e <img>');
    await press(page, 'Diff');
    await see(page, '.value pre .good', '<img>');
    assert.equal(await page.locator('main img, main b').count(), 0);
    assert.doesNotMatch(await page.content(), /\u202e/);
  });
});

test('a value stays readable if the server cannot decode it', async () => {
  await member.put('busy', '{"a":1}');
  await open('none', async (page) => {
    await page.route('**/console/decode', (route) => route.fulfill({ status: 503, body: 'too late' }));
    await page.goto(`${member.console}#/keys?key=busy`);
    await see(page, '.value .note', 'The value cannot be decoded: too late');
    await see(page, '.value pre', '{"a":1}');
  });
});

test('a new version is shown before the server has decoded it', async () => {
  await member.put('slow', '{"a":1}');
  await open('slow', async (page) => {
    await see(page, '.value pre', '"a": 1');
    await page.route('**/console/decode', () => {});
    await member.put('slow', '{"b":2}');
    await see(page, '.versions', 'v2');
    assert.equal(await page.locator('.value pre').textContent(), '{"b":2}');
  });
});

test('a search for older versions can be repeated after a timeout', async () => {
  await member.put('quiet', 'old');
  await remove('quiet');
  await member.put('quiet', 'new');
  await open('quiet', async (page) => {
    await see(page, '.versions', 'new');
    await page.route('**/v3/watch', () => {}, { times: 1 });
    await press(page, 'Show older');
    await page.getByText('before the search timed out').waitFor({ timeout: 30_000 });
    await press(page, 'Show older');
    await see(page, '.versions', 'old');
  });
});

test('the history continues across deletions, back to the compaction', async () => {
  await member.put('phoenix', 'lost');
  const { header } = await member.put('phoenix', 'one');
  await member.call('kv/compaction', { revision: header.revision });
  await remove('phoenix');
  // These values are too large for the watch that also reads the puts.
  for (const value of ['two', 'three']) await member.put('phoenix', value.padEnd(1_200_000, '.'));
  await remove('phoenix');
  await member.put('phoenix', 'four');
  const all = ['four', 'Deleted', 'three...', 'two.....', 'Deleted', 'one'];
  await open('phoenix', async (page) => {
    await press(page, 'Show older');
    await see(page, '.detail', 'Older versions have been compacted');
    assert.deepEqual(await history(page), all);
    await page.locator('.versions button', { hasText: 'one' }).click();
    await press(page, 'Diff');
    await see(page, '.value .note', 'The previous version has been compacted');
    await remove('phoenix');
    await member.put('phoenix', 'five');
    await see(page, '.versions', 'five');
    assert.deepEqual(await history(page), ['five', 'Deleted', ...all]);
  });
  await remove('phoenix');
  await open('phoenix', async (page) => {
    await see(page, '.detail', 'This key does not exist');
    await page.locator('.versions button', { hasText: 'five' }).click();
    await see(page, '.value pre', 'five');
  });
});

// This test is last, because it enables authentication.
test('a value is decoded after a login', async () => {
  await member.put('private', '{"a":1}');
  await enableAuth(member, []);
  await open('private', async (page) => {
    await logIn(page, 'root', 'pw');
    await see(page, '.value pre', '"a": 1');
  });
});
