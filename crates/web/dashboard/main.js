// The frame around the views: login, navigation, and the refresh loop.

import { POLL_TIMEOUT_MS, currentUser, isDenied, logInIfOpen, logOut, request, session } from './api.js';
import { STATES, byName, ownNode, status } from './cluster.js';
import { badge, button, h, notice, patch } from './dom.js';
import { dateTime } from './format.js';
import { icon } from './icons.js';
import { Source } from './source.js';
import { backups } from './views/backups.js';
import { clients } from './views/clients.js';
import { commandConsole } from './views/console.js';
import { events } from './views/events.js';
import { families } from './views/families.js';
import { keys } from './views/keys.js';
import { brand, login } from './views/login.js';
import { metrics } from './views/metrics.js';
import { overview } from './views/overview.js';
import { search } from './views/search.js';
import { shards } from './views/shards.js';
import { slowlog } from './views/slowlog.js';

/** @import { View } from './dom.js' */

/** How often sources are checked for being due. */
const TICK_MS = 200;

/** @type {{ id: import('./icons.js').IconName, title: string, group?: string, open: (parameters: URLSearchParams) => View }[]} */
const PAGES = [
  { id: 'overview', title: 'Overview', open: overview, group: 'Cluster' },
  { id: 'shards', title: 'Shards', open: shards },
  { id: 'metrics', title: 'Metrics', open: metrics },
  { id: 'events', title: 'Events', open: events },
  { id: 'clients', title: 'Clients', open: clients },
  { id: 'keys', title: 'Keys', open: keys, group: 'Data' },
  { id: 'search', title: 'Search', open: search },
  { id: 'console', title: 'Console', open: commandConsole },
  { id: 'families', title: 'Families', open: families },
  { id: 'backups', title: 'Backups', open: backups },
  { id: 'slowlog', title: 'Slow log', open: slowlog, group: 'This node' },
];

const navigation = h('nav');
const title = h('h1');
const summary = h('div', 'summary');
const failures = h('div', 'stack');
const otherNodes = h('div');
const content = h('div');
/** @type {View} */
let view;

function drawSummary() {
  if (status.error || !status.value) return patch(summary, !isDenied(status.error) && badge('Unavailable', 'dot bad'));
  const { id, state } = status.value.cluster;
  const [label, tone] = STATES[state];
  patch(summary,
    h('span', '', 'Cluster ', h('b', '', id?.slice(0, 8) ?? 'none')),
    h('span', '', 'Connected to ', h('b', '', ownNode()?.name)),
    badge(label, `dot ${tone}`));
}

/** @type {Source<{ name: string, url: string | null }[]>} See src/history/dashboards.rs. */
const others = new Source('the other nodes', async () => {
  const found = await (await request('dashboard/others', {}, POLL_TIMEOUT_MS)).json();
  // A node may lose its peers before the page loses the node.
  return found.length ? found.sort(byName) : others.value ?? [];
}, 2000);

function drawOthers() {
  const nodes = others.error ? others.value ?? [] : [];
  const links = nodes.flatMap(({ name, url }, at) => [
    at > 0 && ', ',
    url ? h('a', { href: `${url}/${location.hash}` }, `${name} (${url})`) : `${name} (HTTP on its loopback address only)`,
  ]);
  patch(otherNodes, links.length > 0 && h('p', { class: 'notice warn', role: 'alert' }, 'This node is unavailable. Try another: ', ...links));
}

function drawView() {
  const sources = view.sources ?? [];
  const messages = new Set(sources.flatMap(({ error }) => error?.message ?? []));
  patch(failures, ...[...messages].map((message) => {
    const failed = sources.filter(({ error }) => error?.message === message);
    const names = new Intl.ListFormat('en-GB').format(failed.map(({ name }) => name));
    const age = failed[0].value ? ` (last updated at ${dateTime(failed[0].updatedAt)})` : '';
    return notice(`Cannot load ${names}${age}: ${message}`, isDenied(failed[0].error) ? 'info' : 'bad');
  }));
  view.element.classList.toggle('stale', Boolean(sources[0]?.error && sources[0].value));
  view.draw?.();
}

function poll() {
  if (document.hidden) return;
  new Set([status, others, ...(view.sources ?? [])]).forEach(async (source) => {
    if (!(await source.poll())) return;
    if (source === status) drawSummary();
    if (source === others) drawOthers();
    if (view.sources?.includes(source)) drawView();
  });
}

function navigate() {
  const [anchor, parameters] = location.hash.split('?');
  const page = PAGES.find(({ id }) => `#${id}` === anchor) ?? PAGES[0];
  patch(navigation, ...PAGES.flatMap((each) => [
    each.group && h('small', '', each.group),
    h('a', { href: `#${each.id}`, 'aria-current': each === page && 'page' }, icon(each.id), each.title),
  ]));
  patch(title, page.title);
  document.title = `${page.title} · Piccolo`;
  view = page.open(new URLSearchParams(parameters));
  if (view.refresh) view.sources = [new Source('this page', view.refresh)];
  content.replaceChildren(view.element);
  poll();
  drawView();
}

// A reload leaves nothing of the previous user in memory.
session.addEventListener('change', () => location.reload());
if (currentUser()) {
  const account = h('footer', '', h('span', '', currentUser()), button('Log out', logOut, 'link'));
  document.body.replaceChildren(h('div', 'frame',
    h('aside', '', brand(), navigation, account),
    h('div', '', h('header', 'top', title, summary), h('main', 'stack', otherNodes, failures, content))));
  addEventListener('hashchange', navigate);
  addEventListener('resize', drawView);
  navigate();
  setInterval(poll, TICK_MS);
} else if (!(await logInIfOpen().catch(() => false))) {
  // The form reports an error again when it is submitted.
  document.body.replaceChildren(login());
}
