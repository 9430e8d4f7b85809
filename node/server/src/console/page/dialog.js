// Modal dialogs. The browser's `<dialog>` traps the focus, closes on Escape, and restores the focus afterwards.

import { h, patch } from './dom.js';
import { button, notice } from './widgets.js';

/** @import {Child} from './dom.js' */

/**
 * Shows a dialog. Resolves to true once `submit` has succeeded, or to false if the user cancels.
 * @param {object} options
 * @param {string} options.title
 * @param {Child[]} options.content
 * @param {string} options.action The label of the button that submits.
 * @param {string} [options.dismissal] The label of the button that closes the dialog.
 * @param {boolean} [options.isDangerous]
 * @param {boolean} [options.isWide]
 * @param {() => Promise<boolean | void>} [options.submit] The dialog stays open if this returns false or throws. It
 *   shows the message of the error.
 * @returns {Promise<boolean>}
 */
export function showDialog({
  title,
  content,
  action,
  dismissal = 'Cancel',
  isDangerous = false,
  isWide = false,
  submit,
}) {
  const problem = h('div', { role: 'alert' });
  const cancel = button(dismissal, () => dialog.close());
  const confirm = h('button', { class: isDangerous ? 'primary danger' : 'primary' }, action);
  const form = h('form', {}, h('h2', {}, title), content, problem, h('div', { class: 'actions' }, cancel, confirm));
  const dialog = h('dialog', { 'aria-label': title, class: isWide && 'wide' }, form);
  let isSubmitting = false;
  const setSubmitting = (/** @type {boolean} */ value) => {
    isSubmitting = value;
    cancel.disabled = value;
    confirm.ariaDisabled = String(value);
  };
  // Closing the dialog would suggest that a write which has already been sent is cancelled.
  dialog.oncancel = (event) => {
    if (isSubmitting) event.preventDefault();
  };
  form.onsubmit = async (event) => {
    event.preventDefault();
    if (isSubmitting) return;
    setSubmitting(true);
    patch(problem);
    try {
      if ((await submit?.()) !== false) dialog.close('submitted');
    } catch (error) {
      patch(problem, notice('bad', error instanceof Error ? error.message : String(error)));
    }
    setSubmitting(false);
  };
  document.body.append(dialog);
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.onclose = () => {
      dialog.remove();
      resolve(dialog.returnValue === 'submitted');
    };
  });
}
