// Tests that an edit is exact, that Review shows it, and that no draft or write gets lost.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { checkAccessibility, launch, logIn, press, screenshot, see, visit } from './browser.js';
import { base64, enableAuth, eventually, freeUrls, startCluster } from './servers.js';

const [browser, cluster] = await Promise.all([launch(), startCluster(['solo'], () => ['--unsafe-no-fsync'])]);
const [member] = cluster.members;
after(() => Promise.all([browser.close(), cluster.stop()]));

const latin1 = (text) => Buffer.from(text, 'latin1');
const open = (key, use) => visit(browser, `${member.console}#/keys?${new URLSearchParams({ prefix: key, key })}`, use);
const stored = async (key) => Buffer.from((await member.get(key)).value ?? '', 'base64');
const field = (page) => page.locator('textarea');
const closed = (page) => page.locator('dialog').first().waitFor({ state: 'detached' });

/** Presses each button in turn, and waits for the dialog that Review opens. */
async function steps(page, ...names) {
  for (const name of names) {
    await press(page, name);
    if (name === 'Edit' || name === 'Continue') await field(page).waitFor();
    if (name === 'Review') await page.locator('dialog').nth(1).waitFor();
  }
}

/** Types `text` at an offset of the editor's text. A negative offset counts from the end. */
async function type(page, offset, text) {
  await field(page).evaluate((it, at) => {
    it.focus();
    it.selectionStart = it.selectionEnd = at < 0 ? it.value.length + 1 + at : at;
  }, offset);
  await page.keyboard.type(text);
}

/** Returns the highlighted texts in the last diff of the page, each after `-` or `+`. */
async function marks(page) {
  const diff = page.locator('pre.exact').last();
  await diff.locator('.gutter').first().waitFor();
  const describe = (all) => all.map((it) => (it.closest('.bad') ? '-' : '+') + it.textContent);
  return diff.locator('mark').evaluateAll(describe);
}

/** Lets the next transaction reach the member, and replaces its reply by calling `lose` with the route. */
function loseReply(page, lose = (route) => route.abort()) {
  return page.route('**/v3/kv/txn', (route) => route.fetch().then(() => lose(route)), { times: 1 });
}

test('opening and saving a generated value leaves its bytes unchanged', async () => {
  const texts = ['a', ' ', '\t', '\n', '\r\n', '\\', '\\\\', '\\x41', 'é', 'e\u0301', '\u00a0', '😀', '\ufffd', '<b>'];
  const odd = ['\r', '\0', '\x1b', '\x7f', '\x85', '\u200f', '\u202e', '\u2028', '\ufeff', '\uffff'];
  const invalid = ['\xff', '\xc3', '\xed\xa0\x80', '\xc0\x80'].map(latin1);
  const alphabets = [texts, [...texts, ...odd, ...invalid]].flatMap((all) =>
    ['', '\n', '\r\n'].map((without) => all.filter((piece) => piece !== without)),
  );
  let state = 1;
  const below = (count) => (state = (state * 48271) % 0x7fffffff) % count;
  const generate = (_, index) => {
    const pieces = alphabets[index % alphabets.length];
    return Buffer.concat(Array.from({ length: 1 + below(30) }, () => Buffer.from(pieces[below(pieces.length)])));
  };
  const edges = ['', '\n', '\r\n', '\r', '\r\r\n', Array.from({ length: 256 }, (_, byte) => byte)];
  const values = [...edges.map((it) => Buffer.from(it)), ...Array.from({ length: 30 }, generate)];
  await open('generated/', async (page) => {
    for (const [index, value] of values.entries()) {
      const key = `generated/${index}`;
      await member.put(key, value);
      await page.goto(`${member.console}#/keys?prefix=none&key=${key}`);
      await see(page, '.detail h2', key);
      await steps(page, 'Edit');
      // The page reads the text back from the browser's field only after an input.
      await type(page, -1, 'x');
      await page.keyboard.press('Backspace');
      await steps(page, 'Review', 'Replace');
      await closed(page);
      const saved = await member.get(key);
      assert.deepEqual([saved.version, saved.value ?? ''], ['2', base64(value)]);
    }
  });
});

test('an edit changes only what was typed', async () => {
  await open('exact', async (page) => {
    for (const [index, [value, text]] of [
      ['one\r\ntwo\r\n', 'one\ntwo\n'],
      ['one\r\ntwo\n', 'one\\x0d\ntwo\n'],
      ['one\xc2\xa0C:\\x41', 'one\u00a0C:\\x41'],
      ['one\xe2\x80\x8f\xff\\\r\n', 'one\\xe2\\x80\\x8f\\xff\\\\\n'],
    ].entries()) {
      await member.put('exact', latin1(value));
      await see(page, '.facts', `Version${2 * index + 1}`);
      await steps(page, 'Edit');
      assert.equal(await field(page).inputValue(), text);
      await type(page, 3, ' !');
      await screenshot(page, 'editor');
      await steps(page, 'Review');
      assert.deepEqual(await marks(page), ['+ !']);
      await steps(page, 'Replace');
      await closed(page);
      assert.deepEqual(await stored('exact'), latin1(value.replace('one', 'one !')));
    }
  });
});

test('switching between text and base64 converts the value', async () => {
  await member.put('switch', 'a\r\nb');
  await open('switch', async (page) => {
    const toggle = async (expected) => {
      await page.getByLabel('Edit in base64').click();
      await eventually(async () => (await field(page).inputValue()) === expected);
    };
    await steps(page, 'Edit');
    await type(page, -1, '\nc');
    await toggle(base64('a\r\nb\r\nc'));
    await field(page).fill('not base64!');
    await page.getByLabel('Edit in base64').click();
    await see(page, 'dialog', 'not valid base64');
    assert.equal(await page.getByLabel('Edit in base64').isChecked(), true);
    await field(page).fill(base64(latin1('\xff\r\n')));
    await toggle('\\xff\n');
    await steps(page, 'Review', 'Replace');
    await closed(page);
    assert.deepEqual(await stored('switch'), latin1('\xff\r\n'));
  });
});

test('Review shows a change of white space or of line endings', async () => {
  await member.put('space', 'a\r\nb');
  await open('space', async (page) => {
    await steps(page, 'Edit', 'Review');
    await see(page, 'dialog', 'The values are identical');
    await steps(page, 'Back');
    await type(page, -1, ' \n');
    await steps(page, 'Review');
    assert.deepEqual(await marks(page), ['+·↵']);
    await steps(page, 'Back');
    await field(page).fill('a\nb');
    await page.getByLabel('Lines end with CRLF').click();
    await steps(page, 'Review');
    assert.deepEqual(await marks(page), ['-\\x0d']);
    await checkAccessibility(page);
  });
});

test('Review shows a change at the end of a line of 1.5 MB', async () => {
  const value = 'word '.repeat(300_000);
  await member.put('long', value);
  await open('long', async (page) => {
    await steps(page, 'Edit');
    await type(page, -1, '!');
    await steps(page, 'Review');
    assert.deepEqual(await marks(page), ['+!']);
    await see(page, 'pre.exact', '1,499,680 unchanged characters');
    await screenshot(page, 'review-long');
    await steps(page, 'Replace');
    await closed(page);
    assert.ok((await stored('long')).equals(Buffer.from(`${value}!`)));
  });
});

test('any two versions are compared, with their names', async () => {
  const names = [];
  for (const value of ['{"a":1}', '{"a":2}', '{"a": 1}']) {
    names.push(`v${names.length + 1} (rev ${(await member.put('versions', value)).header.revision})`);
  }
  await open('versions', async (page) => {
    await see(page, '.versions', 'v1');
    await press(page, 'Diff');
    await see(page, '.caption', `From ${names[1]} to ${names[2]}, decoded`);
    await page.getByLabel('Compare with').selectOption({ label: names[0] });
    await see(page, '.caption', `From ${names[0]} to ${names[2]}`);
    assert.deepEqual(await marks(page), ['+·']);
    await screenshot(page, 'versions');
    await page.locator('.versions button', { hasText: 'v1' }).click();
    await see(page, '.detail', 'This is an older version');
    await page.getByLabel('Compare with').selectOption({ label: names[1] });
    await page.getByLabel('Exact bytes').click();
    await see(page, '.caption', /^From v1 .* to v2 \(rev \d+\)$/);
    assert.deepEqual(await marks(page), ['-1', '+2']);
    await checkAccessibility(page);
  });
});

test('after a conflict, the user sees the new value and continues with the draft', async () => {
  await member.put('conflict', 'host: a\nport: 1\n');
  await open('conflict', async (page) => {
    await steps(page, 'Edit');
    await field(page).fill('host: a\nport: 2\n');
    await steps(page, 'Review');
    await member.put('conflict', 'host: b\nport: 1\n');
    await steps(page, 'Replace');
    await see(page, 'dialog figure', /The other change, from v1 .* to v2.*host: b/);
    assert.deepEqual(await marks(page), ['-b', '-1', '+a', '+2']);
    await screenshot(page, 'conflict');
    await steps(page, 'Back');
    await see(page, 'dialog .value pre', 'host: b');
    assert.equal(await field(page).inputValue(), 'host: a\nport: 2\n');
    assert.equal(String(await stored('conflict')), 'host: b\nport: 1\n');
    await screenshot(page, 'conflict-editor');
    await checkAccessibility(page);
    await field(page).fill('host: b\nport: 2\n');
    await steps(page, 'Review');
    await member.call('kv/deleterange', { key: base64('conflict') });
    await steps(page, 'Overwrite');
    await see(page, 'dialog', 'The key has been deleted');
    await steps(page, 'Create');
    await closed(page);
    assert.equal(String(await stored('conflict')), 'host: b\nport: 2\n');

    await see(page, '.value pre', 'port: 2');
    await steps(page, 'Delete');
    await member.put('conflict', 'newer');
    await steps(page, 'Delete');
    await see(page, 'dialog', /The key has changed.*newer/);
    await steps(page, 'Delete');
    await see(page, '.detail', 'This key does not exist');
  });
});

test('a draft survives Escape and a visit to another page, until it is discarded', async () => {
  await member.put('escape', 'old');
  await open('escape', async (page) => {
    await steps(page, 'Edit');
    await field(page).fill('mine');
    await page.keyboard.press('Escape');
    await see(page, '.draft', 'unsaved draft of escape');
    await screenshot(page, 'draft');
    await checkAccessibility(page);
    await page.getByRole('link', { name: 'Leases' }).click();
    await see(page, 'h1', 'Leases');
    await page.goBack();
    await steps(page, 'Edit');
    assert.equal(await field(page).inputValue(), 'mine');
    await steps(page, 'Close');
    await closed(page);
    await steps(page, 'Discard', 'Edit');
    assert.equal(await field(page).inputValue(), 'old');
  });
});

test('edits after Review was closed during a slow write survive Escape', async () => {
  for (const order of ['before', 'after']) {
    const key = `slow/${order}`;
    await member.put(key, 'old');
    await open(key, async (page) => {
      await steps(page, 'Edit');
      await field(page).fill('sent');
      let release;
      const released = new Promise((resolve) => (release = resolve));
      await page.route('**/v3/kv/txn', (route) => released.then(() => route.continue()), { times: 1 });
      const request = page.waitForRequest('**/v3/kv/txn');
      await steps(page, 'Review', 'Replace');
      await request;
      // A page cannot keep a dialog open against a second Escape.
      const review = page.locator('dialog').nth(1);
      await page.keyboard.press('Escape');
      await page.keyboard.press('Escape');
      await review.waitFor({ state: 'detached' });
      if (order === 'before') await type(page, -1, ' and more');
      release();
      await page.getByText('Saved at revision').waitFor();
      if (order === 'after') await type(page, -1, ' and more');
      await page.keyboard.press('Escape');
      await see(page, '.draft', `unsaved draft of ${key}`);
      assert.equal(String(await stored(key)), 'sent');
      await steps(page, 'Continue');
      assert.equal(await field(page).inputValue(), 'sent and more');
    });
  }
});

test('a new key keeps its name, and ignores a conversion that ends after Escape', async () => {
  await open('late', async (page) => {
    await steps(page, 'New key');
    await page.locator('dialog').getByLabel('Key', { exact: true }).fill('late/name');
    await page.keyboard.press('Escape');
    await see(page, '.draft', 'the new key late/name');
    await steps(page, 'Continue');
    await field(page).fill('text');
    let release;
    const released = new Promise((resolve) => (release = resolve));
    await page.route('**/console/draft', (route) => released.then(() => route.continue()), { times: 1 });
    const request = page.waitForRequest('**/console/draft');
    await page.getByLabel('Edit in base64').click();
    const conversion = await request;
    await page.keyboard.press('Escape');
    await closed(page);
    await steps(page, 'Continue');
    release();
    await (await conversion.response())?.finished();
    await type(page, -1, 'more');
    await steps(page, 'Review', 'Create');
    await closed(page);
    assert.equal(String(await stored('late/name')), 'textmore');
  });
});

test('a retry after a lost reply never claims that nothing was written', async () => {
  await member.put('lost', 'old');
  await open('lost', async (page) => {
    const saveUnanswered = async (text, lose) => {
      await steps(page, 'Edit');
      await field(page).fill(text);
      await loseReply(page, lose);
      await steps(page, 'Review', 'Replace');
      await see(page, 'dialog', 'may or may not have been applied');
    };
    await saveUnanswered('first');
    await steps(page, 'Replace');
    await see(page, '#toast', 'The key has your value since revision');
    await see(page, '.value pre', 'first');
    assert.equal((await member.get('lost')).version, '2');

    await saveUnanswered('second', (route) => route.fulfill({ status: 504, body: 'Gateway Timeout' }));
    const refusal = { status: 429, json: { code: 8, message: 'etcdserver: too many requests' } };
    await page.route('**/v3/kv/txn', (route) => route.fulfill(refusal), { times: 1 });
    await steps(page, 'Replace');
    await see(page, 'dialog', 'An earlier attempt may have been applied, but this one was refused');
    await member.put('lost', 'theirs');
    await steps(page, 'Replace');
    await see(page, 'dialog', /is now at v4.*Your earlier attempt may have been applied/);
    await steps(page, 'Overwrite');
    await see(page, '.facts', 'Version5');

    await closed(page);
    await loseReply(page, (route) => route.fulfill({ status: 504, json: { code: 504, message: 'upstream timeout' } }));
    await steps(page, 'Delete', 'Delete');
    await see(page, 'dialog', 'may or may not have been applied');
    await steps(page, 'Delete');
    await see(page, '#toast', 'The key no longer exists');
  });
});

test('a value that is too large gets a clear message, and stays in the editor', async () => {
  await open('large', async (page) => {
    await steps(page, 'New key');
    for (const bytes of [1_600_000, 4_000_000]) {
      await field(page).evaluate((it, length) => {
        it.value = `${'x'.repeat(999)}\n`.repeat(length / 1000);
        it.dispatchEvent(new Event('input'));
      }, bytes);
      await steps(page, 'Review', 'Create');
      await see(page, 'dialog', /Nothing was written: the value is too large.*--max-request-bytes/);
      await steps(page, 'Back');
      assert.equal(await field(page).evaluate((it) => it.value.length), bytes);
    }
  });
});

test('over TLS, a draft survives a new login, but no other user and no storage gets it', async (t) => {
  const [secure] = (await freeUrls(1)).map((url) => url.replace('http', 'https'));
  const { members, stop } = await startCluster(['a'], (_, url) => [
    '--auto-tls',
    `--listen-client-urls=${url},${secure}`,
  ]);
  t.after(stop);
  const [server] = members;
  await server.put('key', 'old\r\n');
  await enableAuth(server, ['ann', 'bob']);
  const { token } = await server.call('auth/authenticate', { name: 'root', password: 'pw' });
  for (const user of ['ann', 'bob']) await server.call('auth/user/grant', { user, role: 'root' }, token);
  const use = async (page) => {
    const draftAndExpire = async (text) => {
      await steps(page, 'Edit');
      await field(page).fill(text);
      await server.call('auth/user/changepw', { name: 'ann', password: 'pw' }, token);
      await see(page, '.login', 'Your session has ended');
      await closed(page);
      const storage = await page.evaluate(() => JSON.stringify([localStorage, sessionStorage, history.state]));
      assert.doesNotMatch(storage + page.url() + (await page.content()), /secret/);
    };
    const assertNoDraft = async () => {
      await steps(page, 'Edit');
      assert.equal(await field(page).inputValue(), 'secret 1\n');
    };
    await logIn(page, 'ann', 'pw');
    await draftAndExpire('secret 1\n');
    await logIn(page, 'ann', 'pw');
    await steps(page, 'Continue', 'Review', 'Replace');
    await see(page, '.facts', 'Version2');
    const { kvs } = await server.call('kv/range', { key: base64('key') }, token);
    assert.equal(kvs[0].value, base64('secret 1\r\n'));

    await closed(page);
    await draftAndExpire('secret 2');
    await logIn(page, 'bob', 'pw');
    await assertNoDraft();
    await field(page).fill('secret 3');
    await steps(page, 'Close');
    await closed(page);
    await steps(page, 'Log out');
    await logIn(page, 'bob', 'pw');
    await assertNoDraft();
  };
  await visit(browser, `${secure}/console/#/keys?key=key`, use, { ignoreHTTPSErrors: true });
});
