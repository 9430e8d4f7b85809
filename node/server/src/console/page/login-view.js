// The login form, which replaces every page except the playground while the cluster needs a login.

import { ApiError, call } from './api.js';
import { h, patch } from './dom.js';
import { session } from './session.js';
import { notice } from './widgets.js';

/** @import {View} from './types.js' */

/** @returns {View} */
export function loginView() {
  const user = h('input', {
    name: 'user',
    autocomplete: 'username',
    autocapitalize: 'off',
    required: true,
    autofocus: true,
  });
  const password = h('input', { name: 'password', type: 'password', autocomplete: 'current-password' });
  const problem = h(
    'div',
    { role: 'alert' },
    session.hasExpired && notice('info', 'Your session has ended. Log in again.'),
  );

  /** @param {SubmitEvent} event */
  async function submit(event) {
    event.preventDefault();
    patch(problem);
    try {
      const name = user.value;
      session.logIn(name, (await call('auth/authenticate', { name, password: password.value })).token);
    } catch (error) {
      patch(problem, notice('bad', `The login failed: ${ApiError.from(error).message}.`));
    }
  }

  const element = h(
    'form',
    { class: 'card login', onsubmit: submit },
    h('h1', {}, 'Log in'),
    h(
      'p',
      { class: 'muted' },
      'This cluster has authentication enabled. The console has the permissions of your user.',
    ),
    !isSecureContext && notice('warn', 'This connection does not use TLS, so your password is sent unencrypted.'),
    h('label', { class: 'field' }, 'User', user),
    h('label', { class: 'field' }, 'Password', password),
    problem,
    h('button', { class: 'primary' }, 'Log in'),
  );
  return { element };
}
