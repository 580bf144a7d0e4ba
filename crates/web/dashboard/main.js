// The frame around the views: login, navigation, and the refresh loop.

import { currentUser, logOut, session } from './api.js';
import { STATES, pollStatus } from './cluster.js';
import { badge, button, h, notice, patch } from './dom.js';
import { icon } from './icons.js';
import { clients } from './views/clients.js';
import { commandConsole } from './views/console.js';
import { keys } from './views/keys.js';
import { brand, login } from './views/login.js';
import { metrics } from './views/metrics.js';
import { overview } from './views/overview.js';
import { shards } from './views/shards.js';
import { slowlog } from './views/slowlog.js';

/** @import { View } from './dom.js' */

const REFRESH_MS = 1000;

/** @type {{ id: import('./icons.js').IconName, title: string, group?: string, open: () => View }[]} */
const PAGES = [
  { id: 'overview', title: 'Overview', open: overview, group: 'Cluster' },
  { id: 'shards', title: 'Shards', open: shards },
  { id: 'keys', title: 'Keys', open: keys, group: 'Data' },
  { id: 'console', title: 'Console', open: commandConsole },
  { id: 'metrics', title: 'Metrics', open: metrics, group: 'This node' },
  { id: 'slowlog', title: 'Slow log', open: slowlog },
  { id: 'clients', title: 'Clients', open: clients },
];

const navigation = h('nav');
const title = h('h1');
const summary = h('div', 'summary');
const problem = h('div');
const content = h('div');
/** @type {View} */
let view;
/** Polling on would fill the ACL log. */
let isStatusDenied = false;

async function refreshSummary() {
  const status = await pollStatus();
  if (status instanceof Error) {
    isStatusDenied = status.message.startsWith('NOPERM');
    patch(summary, !isStatusDenied && badge('Unavailable', 'dot bad'));
    return;
  }
  const [label, tone] = STATES[status.cluster.state];
  const own = status.nodes.find((node) => node.id === status.node);
  patch(summary,
    h('span', '', 'Cluster ', h('b', '', status.cluster.id?.slice(0, 8) ?? 'none')),
    h('span', '', 'Connected to ', h('b', '', own?.name)),
    badge(label, `dot ${tone}`));
}

/** @param {View} shown Refreshed until another view opens. */
async function keepFresh(shown) {
  if (shown !== view) return;
  let failure;
  if (!document.hidden) {
    try {
      if (!isStatusDenied) await refreshSummary();
      await shown.refresh?.();
    } catch (error) {
      failure = error;
    }
    if (shown !== view) return;
    patch(problem, failure ? notice(failure) : null);
    shown.element.classList.toggle('stale', Boolean(failure));
  }
  const isDenied = failure instanceof Error && failure.message.startsWith('NOPERM');
  if (!isDenied) setTimeout(keepFresh, REFRESH_MS, shown);
}

function navigate() {
  const page = PAGES.find(({ id }) => `#${id}` === location.hash) ?? PAGES[0];
  patch(navigation, ...PAGES.flatMap((each) => [
    each.group && h('small', '', each.group),
    h('a', { href: `#${each.id}`, 'aria-current': each === page && 'page' }, icon(each.id), each.title),
  ]));
  patch(title, page.title);
  patch(problem);
  document.title = `${page.title} · Piccolo`;
  view = page.open();
  content.replaceChildren(view.element);
  keepFresh(view);
}

// A reload leaves nothing of the previous user in memory.
session.addEventListener('change', () => location.reload());
if (currentUser()) {
  const account = h('footer', '', h('span', '', currentUser()), button('Log out', logOut, 'link'));
  document.body.replaceChildren(h('div', 'frame',
    h('aside', '', brand(), navigation, account),
    h('div', '', h('header', 'top', title, summary), h('main', 'stack', problem, content))));
  addEventListener('hashchange', navigate);
  navigate();
} else {
  document.body.replaceChildren(login());
}
