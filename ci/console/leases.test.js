// Tests the Leases and Users pages.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { checkAccessibility, launch, logIn, press, see, visit } from './browser.js';
import { base64, enableAuth, startCluster } from './servers.js';

const browser = await launch();
after(() => browser.close());

const PHONE = { viewport: { width: 375, height: 740 }, hasTouch: true };

for (const [device, options] of Object.entries({ laptop: {}, phone: PHONE })) {
  test(`leases are listed, inspected and revoked on a ${device}`, async (t) => {
    const { members, stop } = await startCluster(['a']);
    t.after(stop);
    const [member] = members;
    const use = async (page) => {
      await page.getByRole('link', { name: 'Leases' }).click();
      await see(page, '.empty', 'There are no leases');
      // The last ID has more digits than a JavaScript number.
      const ids = [...Array.from({ length: 24 }, (_, at) => String(at + 1)), '9223372036854775807'];
      await Promise.all(ids.map((ID) => member.call('lease/grant', { ID, TTL: 9000 })));
      for (const key of ['/locks/<b>x', '\xff']) await member.put(Buffer.from(key, 'latin1'), 'v', { lease: ids[24] });
      await press(page, 'Refresh');
      await see(page, '.leases footer', '1–20 of 25');
      await press(page, 'Next');
      await see(page, '.leases li', /7fffffffffffffff[\d,]+ of 9,000 s left/);
      await page.getByRole('link', { name: '7fffffffffffffff' }).click();
      await see(page, '.detail', /Attached: 2 keys\/locks\/<b>x\\xff/);
      await checkAccessibility(page);

      await press(page, 'Revoke');
      await see(page, 'dialog', 'deletes its keys (2 keys)');
      await press(page, 'Cancel');
      await page.getByRole('link', { name: '/locks/<b>x' }).click();
      await see(page, '.facts', '7fffffffffffffff');
      await page.goBack();
      await press(page, 'Revoke');
      await see(page, 'dialog', 'Revoke this lease?');
      await press(page, 'Revoke');
      await see(page, '[aria-label="All leases"]', '24 leases');
      assert.equal(await member.get('/locks/<b>x'), undefined);

      for (const [id, expected] of [
        ['7FFFFFFFFFFFFFFF', 'expired or revoked'],
        ['000000000000000a', 'of 9,000 s left'],
        ['ten', 'up to 16 hexadecimal digits'],
      ]) {
        await page.getByLabel('Lease ID').fill(id);
        await press(page, 'Show');
        await see(page, '.browser > :last-child', expected);
      }
    };
    await visit(browser, member.console, use, options);
  });

  test(`users and roles are shown as far as the login allows on a ${device}`, async (t) => {
    const { members, stop } = await startCluster(['a']);
    t.after(stop);
    const [member] = members;
    const role = `<i>${'reader'.repeat(10)}`;
    await member.call('auth/role/add', { name: role });
    for (const [permType, key, end] of [
      ['READ', '/app/', '/app0'],
      ['READWRITE', 'one', ''],
      ['WRITE', 'a', 'c'],
    ]) {
      await member.call('auth/role/grant', {
        name: role,
        perm: { permType, key: base64(key), range_end: base64(end) },
      });
    }
    const { ID: lease } = await member.call('lease/grant', { TTL: 9000 });
    await member.put('secret', 'v', { lease });
    const use = async (page) => {
      await see(page, '.notice', 'Authentication is disabled');
      await see(page, '.empty', 'There are no users');
      await member.call('auth/user/add', { name: 'ann', password: 'pw' });
      await member.call('auth/user/grant', { user: 'ann', role });
      const others = Array.from({ length: 21 }, (_, at) => `user${at}`);
      await enableAuth(member, others);
      await logIn(page, 'root', 'pw');
      await see(page, '[aria-label=Users]', /23 usersann<i>reader.*rootroot.*1–20 of 23/);
      for (const text of ['Read the prefix /app/', 'Read and write the key one', 'Write the keys from a up to c']) {
        await see(page, '[aria-label=Roles] li', text);
      }
      await checkAccessibility(page);
      await page.getByLabel('Filter by name').fill('USER9');
      await see(page, '[aria-label=Users]', /usersuser9No roles$/);
      await see(page, '[aria-label=Roles]', 'No role matches');

      await press(page, 'Log out');
      await logIn(page, 'ann', 'pw');
      await see(page, '.notice', 'your own user and roles');
      await see(page, '[aria-label=Users]', '1 user');
      await see(page, '[aria-label=Roles]', 'Read the prefix /app/');

      await page.goto(`${member.console}#/leases?id=${BigInt(lease).toString(16)}`);
      await see(page, '.leases', 'You may not list the leases');
      await see(page, '.detail', /s left.*You need permission/);
      await press(page, 'Revoke');
      await see(page, 'dialog', 'an unknown number');
      await press(page, 'Revoke');
      await see(page, 'dialog', 'The lease was not revoked: permission denied');
    };
    await visit(browser, `${member.console}#/users`, use, options);
  });
}

test('only the beginning of a very long list of leases or keys is read', async (t) => {
  const { members, stop } = await startCluster(['a']);
  t.after(stop);
  const [member] = members;
  const { ID: lease } = await member.call('lease/grant', { TTL: 9000 });
  for (let at = 10; at < 40; at++) await member.put(`${at}${'k'.repeat(40_000)}`, 'v', { lease });
  await visit(browser, member.console, async (page) => {
    // Granting this many leases would take minutes.
    const leases = Array.from({ length: 500_000 }, (_, at) => ({ ID: String(10n ** 18n + BigInt(at)) }));
    await page.route('**/v3/lease/leases', (route) => route.fulfill({ json: { leases } }));
    await page.goto(`${member.console}#/leases?id=${BigInt(lease).toString(16)}`);
    await see(page, '[aria-label="All leases"]', /More than 3\d,\d{3} leases/);
    await see(page, '.detail', 'Attached: more than 19 keys');
    assert.equal(await page.locator('.leases li').count(), 20);
  });
});
