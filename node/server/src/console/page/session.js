// The user's login. The token is kept until the tab closes, and the password is not kept at all.

const STORAGE_KEY = 'quorate.login';

/** Fires `change` when the user logs in or out, or when the cluster asks for a login. */
class Session extends EventTarget {
  /** @type {{user: string, token: string} | null} */
  login = JSON.parse(sessionStorage.getItem(STORAGE_KEY) ?? 'null');
  /** Whether the cluster has refused a call because it had no valid token. */
  isLoginNeeded = false;
  /** Whether the cluster has refused the token of an earlier login. */
  hasExpired = false;

  /**
   * @param {string} user
   * @param {string} token
   */
  logIn(user, token) {
    this.#set({ user, token }, false, false);
  }

  logOut() {
    this.#set(null, true, false);
  }

  /**
   * Records whether the cluster accepted the credentials of a call. The result is ignored if the login has changed since.
   * @param {Session['login']} login
   * @param {boolean} isAccepted
   */
  report(login, isAccepted) {
    if (login !== this.login || isAccepted !== this.isLoginNeeded) return;
    if (isAccepted) this.#set(login, false, false);
    else this.#set(null, true, login !== null);
  }

  /**
   * @param {Session['login']} login
   * @param {boolean} isLoginNeeded
   * @param {boolean} hasExpired
   */
  #set(login, isLoginNeeded, hasExpired) {
    Object.assign(this, { login, isLoginNeeded, hasExpired });
    sessionStorage.setItem(STORAGE_KEY, JSON.stringify(login));
    this.dispatchEvent(new Event('change'));
  }
}

export const session = new Session();
