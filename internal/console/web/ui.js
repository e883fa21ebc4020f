// Formatting, and the components that several pages use. All text reaches the page as text nodes, never as markup.
import { h } from './lib/preact.js';
import htm from './lib/htm.js';
import { path } from './api.js';
import { now, useCluster } from './cluster.js';

export const html = htm.bind(h);

const grouped = new Intl.NumberFormat('en', { maximumFractionDigits: 0 });
export const number = n => n < 100 ? String(Number(n.toPrecision(3))) : grouped.format(n);
export const count = (n, noun) => `${number(n)} ${noun}${n === 1 ? '' : 's'}`;
export const capitalize = text => text.charAt(0).toUpperCase() + text.slice(1);
export const clock = time => new Date(time).toTimeString().slice(0, 8);
export const shortImage = ref => ref.replace(/(?::[\da-f]{32})?@sha256:(\w{12})\w+/g, '@$1');

export function bytes(n) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(n, 1)) / 10));
  return `${number(n / 1024 ** power)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

export function duration(seconds) {
  const [size, unit] = [[86400, 'days'], [3600, 'h'], [60, 'min']].find(([size]) => seconds >= 2 * size) ?? [1, 's'];
  return `${Math.max(0, Math.floor(seconds / size))} ${unit}`;
}

export const age = time => duration((now() - new Date(time)) / 1000);
export const Ago = ({ time }) => html`<time dateTime=${time} title=${new Date(time).toString()}>${age(time)} ago</time>`;

/** Shows a message of the API, with its `commands` as code. */
export const Prose = ({ text }) => text.split('`').map((part, i) => i % 2 ? html`<code>${part}</code>` : part);

/** Shows the text of an event or a plan, with names in place of node IDs, and short digests. */
export const Named = ({ text }) => shortImage(text).replace(/\w{12,}/g, useCluster().nodeName);

export const Badge = ({ tone = '', text }) => html`<span class="badge ${tone}">${text}</span>`;

/** A badge for live state. It claims nothing while the data is stale. */
export const Status = props => useCluster().live ? Badge(props) : Badge({ text: 'Unknown' });

export const Notice = ({ tone = '', title, children }) => html`
  <div class="notice ${tone}" role=${tone === 'critical' ? 'alert' : 'status'}>${title && html`<strong>${title}</strong> `}${children}</div>`;

export const Empty = ({ children }) => html`<p class="empty">${children}</p>`;

export const Card = ({ title, tools, children }) => html`
  <section class="card">${title && html`<header><h2>${title}</h2>${tools}</header>`}${children}</section>`;

/** Shows the result of a hook in api.js, by calling its child with the data. */
export function Loaded({ result: { data, error }, children: show }) {
  const { live } = useCluster();
  return html`
    ${error && html`<${Notice} tone="warning" title=${data ? 'Out of date:' : 'Unavailable:'}><${Prose} text=${error} /><//>`}
    ${data ? html`<div class=${error && 'stale'}>${show(data)}</div>` : !error && html`<${Empty}>${live ? 'Loading…' : 'Waiting for the cluster…'}<//>`}`;
}

/** columns maps each heading to a function that returns a row's cell. */
export function Table({ label, columns, rows, empty }) {
  if (!rows.length) return html`<${Empty}>${empty}<//>`;
  const shown = Object.entries(columns).filter(([, cell]) => cell);
  return html`
    <div class="scroll" role="group" aria-label=${label} tabindex="0"><table>
      <thead><tr>${shown.map(([name]) => html`<th scope="col">${name}</th>`)}</tr></thead>
      <tbody>${rows.map(row => html`<tr key=${row.id}>${shown.map(([, cell]) => html`<td>${cell(row)}</td>`)}</tr>`)}</tbody>
    </table></div>`;
}

export const serviceLink = s => path`#/services/${s.app}/${s.service ?? s.name}`;
export const ServiceLink = ({ of }) => html`<a href=${serviceLink(of)}>${useCluster().label(of)}</a>`;
export const NodeLink = ({ name }) => name ? html`<a href=${path`#/nodes/${name}`}>${name}</a>` : '–';

/** Returns the address after the # as {parts, query}. */
export function route() {
  const [page, query] = location.hash.slice(1).split('?');
  const decode = part => { try { return decodeURIComponent(part); } catch { return part; } };
  return { parts: page.split('/').filter(Boolean).map(decode), query: new URLSearchParams(query) };
}

/** A search field. Its text is kept in the address, so that links include it. */
export function Search({ label }) {
  function search({ target: { value } }) {
    history.replaceState(null, '', location.hash.split('?')[0] + (value && path`?q=${value}`));
    dispatchEvent(new Event('hashchange'));
  }
  return html`<input type="search" aria-label=${label} placeholder=${label} aria-keyshortcuts="/" value=${route().query.get('q') ?? ''} onInput=${search} />`;
}

/** Returns the rows whose text has all the words in the search field. */
export function matching(rows, textOf) {
  const words = route().query.get('q')?.toLowerCase().split(' ') ?? [];
  return rows.filter(row => words.every(word => textOf(row).toLowerCase().includes(word)));
}
