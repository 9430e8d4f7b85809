// The entry point. It draws the navigation bar, and shows the view that the address names.

import { ApiError, request } from './api.js';
import { clusterView } from './cluster-view.js';
import { contact } from './contact.js';
import { byId, h, patch } from './dom.js';
import { clock } from './format.js';
import { keysView } from './keys-view.js';
import { leasesView } from './leases-view.js';
import { loginView } from './login-view.js';
import { Monitor } from './monitor.js';
import { playgroundView } from './playground-view.js';
import { session } from './session.js';
import { usersView } from './users-view.js';
import { badge, button, icon, notice } from './widgets.js';

/** @import {Config, View} from './types.js' */

const THEME_KEY = 'quorate.theme';
const PAGES = /** @type {const} */ ([
  { name: 'cluster', title: 'Cluster', symbol: 'cluster', create: clusterView },
  { name: 'keys', title: 'Keys', symbol: 'key', create: keysView },
  { name: 'leases', title: 'Leases', symbol: 'clock', create: leasesView },
  { name: 'users', title: 'Users', symbol: 'user', create: usersView },
  { name: 'playground', title: 'Playground', symbol: 'playground', create: playgroundView },
]);

/** Switches between light and dark. The choice is stored only while it differs from the system's. */
function switchTheme() {
  const system = matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light';
  const theme = (localStorage.getItem(THEME_KEY) ?? system) === 'dark' ? 'light' : 'dark';
  if (theme === system) localStorage.removeItem(THEME_KEY);
  else localStorage.setItem(THEME_KEY, theme);
  applyTheme();
}

function applyTheme() {
  document.documentElement.dataset.theme = localStorage.getItem(THEME_KEY) ?? 'system';
}

/**
 * Explains why the page may be out of date, if it may be.
 * @param {Config} config
 */
function doubtNotice({ playground }) {
  const { failure, isolation } = contact.doubt ?? {};
  const server = playground ? '"quorate dev"' : 'the member that serves this page';
  if (failure) {
    return notice('bad', `The call to ${server} failed: ${failure}. This page may be out of date. Retrying…`);
  }
  return (
    isolation && notice('warn', `${isolation}. This page is one member's view and may be out of date. Writes may fail.`)
  );
}

/** @param {Config} config */
async function start(config) {
  const monitor = new Monitor(config);
  const pages = PAGES.filter(({ name }) => name !== 'playground' || config.playground);
  const [banner, content] = [h('div', { class: 'banner', role: 'alert' }), h('div')];
  let page = pages[0];
  /** @type {{name: string, view: View, controller: AbortController} | undefined} */
  let shown;
  /** @type {number | undefined} The time of the restore whose notice the user has dismissed. */
  let dismissedRestore;

  function route() {
    const [, name, query] = location.hash.match(/^#\/(\w+)\??(.*)/) ?? [];
    page = pages.find((it) => it.name === name) ?? pages[0];
    // The playground needs no login, because it must be able to restart a cluster that cannot check one.
    const wanted = session.isLoginNeeded && page.name !== 'playground' ? 'login' : page.name;
    if (wanted !== shown?.name) {
      const isFirst = !shown;
      shown?.controller.abort();
      document.querySelectorAll('dialog').forEach((dialog) => dialog.close());
      const controller = new AbortController();
      shown = {
        name: wanted,
        view: wanted === 'login' ? loginView() : page.create(monitor, controller.signal),
        controller,
      };
      content.replaceChildren(shown.view.element);
      document.title = `${wanted === 'login' ? 'Log in' : page.title} · Quorate`;
      if (wanted === 'login') content.querySelector('input')?.focus();
      else if (!isFirst) byId('main').focus({ preventScroll: true });
    }
    shown.view.navigate?.(new URLSearchParams(query));
    renderFrame();
  }

  function renderFrame() {
    const { cluster } = monitor;
    const links = pages.map(({ name, title, symbol }) =>
      h('a', { href: `#/${name}`, 'aria-current': name === page.name && 'page' }, icon(symbol), title),
    );
    patch(
      byId('bar'),
      h(
        'div',
        { class: 'brand' },
        h('img', { src: 'logo.svg', alt: '' }),
        h('strong', {}, 'Quorate'),
        h('small', {}, config.version),
      ),
      h('nav', { 'aria-label': 'Pages' }, links),
      h(
        'div',
        { class: 'tools' },
        h('span', { id: 'health', role: 'status' }, cluster && !session.isLoginNeeded && badge(cluster.health)),
        button(icon('theme'), switchTheme, { class: 'quiet', 'aria-label': 'Switch between light and dark' }),
        !!session.login && [
          h('span', { class: 'user' }, session.login.user),
          button('Log out', () => session.logOut()),
        ],
      ),
    );
    patch(banner, shown?.name !== 'login' && [doubtNotice(config), restoreNotice()]);
  }

  function restoreNotice() {
    const { restoreTime } = contact;
    if (!restoreTime || restoreTime === dismissedRestore) return undefined;
    const dismiss = () => {
      dismissedRestore = restoreTime;
      renderFrame();
    };
    const text = `The cluster was restored from a backup, or replaced. This page noticed that at ${clock(restoreTime)}.`;
    return h('div', { class: 'notice info restored' }, h('span', {}, text), button('Dismiss', dismiss));
  }

  byId('main').replaceChildren(banner, content);
  monitor.subscribe(renderFrame);
  await monitor.start();
  addEventListener('hashchange', route);
  session.addEventListener('change', route);
  route();
}

applyTheme();
const config = await request('config.json', {})
  .then((response) => response.json())
  .catch(ApiError.from);
if (config instanceof ApiError) {
  patch(byId('main'), notice('bad', `The console cannot start: ${config.message}. Reload the page.`));
} else await start(config);
