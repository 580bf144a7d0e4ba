import { logIn } from '../api.js';
import { form, h, notice, patch } from '../dom.js';

export const brand = () => h('div', 'brand', h('img', { src: 'dashboard/logo.svg', alt: '' }), 'Piccolo');

export function login() {
  const user = h('input', { name: 'username', value: 'default', autocomplete: 'username', required: true });
  const password = h('input', { name: 'password', type: 'password', autocomplete: 'current-password', autofocus: true });
  const outcome = h('div');
  const submit = () => logIn(user.value, password.value).catch((error) => patch(outcome, notice(error)));
  return h('main', 'login', form('card stack', submit,
    brand(),
    h('p', 'muted', 'Log in as an ACL user. If no password is set, leave it empty.'),
    h('label', '', 'User', user),
    h('label', '', 'Password', password),
    outcome,
    h('button', 'primary', 'Log in')));
}
