// Problems, events and the audit log.
import { useState } from '../lib/hooks.js';
import { usePoll } from '../api.js';
import { useCluster } from '../cluster.js';
import { Ago, Badge, capitalize, Card, Empty, html, Loaded, matching, Named, NodeLink, Prose, Search, ServiceLink, Table } from '../ui.js';

export function Problems({ alerts }) {
  const [limit, setLimit] = useState(5);
  return alerts.length > 0 && html`
    <ul class="card problems" aria-label="Problems">
      ${alerts.slice(0, limit).map(a => html`<li>
        <${Badge} tone=${a.severity} text=${capitalize(a.severity)} />
        <div><strong><${Prose} text=${a.summary} /></strong>${a.advice && html`<p class="muted"><${Prose} text=${capitalize(a.advice)} /></p>`}</div>
        ${a.service ? html`<${ServiceLink} of=${a} />` : a.node && html`<${NodeLink} name=${a.node} />`}
        ${a.since && html`<${Ago} time=${a.since} />`}
      </li>`)}
      ${alerts.length > limit && html`<li><button onClick=${() => setLimit(Infinity)}>Show all ${alerts.length}</button></li>`}
    </ul>`;
}

function toneOf({ type }) {
  if (/[.-](lost|failed|closed|blocked)$/.test(type)) return 'critical';
  return /\.(suspected|backed-off|rolled-back|unready|unprotected|warned|failover-started|short|exposed|deleting)$/.test(type) ? 'warning' : '';
}

const messageOf = e => e.replica && !e.message.includes(e.replica) ? `${e.replica}: ${e.message}` : e.message;

export const Timeline = ({ result, when = e => html`<${Ago} time=${e.time} />` }) => html`
  <${Loaded} result=${result}>${events => events.length ? html`
    <ol class="timeline" tabindex="0" aria-label="Events, newest first">${events.toReversed().map(e => html`
      <li key=${e.id}><div class="row"><${Badge} tone=${toneOf(e)} text=${e.type} /><span class="muted">${when(e)}</span></div><p><${Named} text=${messageOf(e)} /></p></li>`)}
    </ol>` : html`<${Empty}>No events yet.<//>`}<//>`;

/** A searchable table of the newest records at url. */
function Records({ title, url, columns }) {
  const result = usePoll(`${url}?tail=1000`, 2000), [limit, setLimit] = useState(100), { nodeName } = useCluster();
  const rows = matching(result.data ?? [], row => [...Object.values(row), nodeName(row.node)].join(' ')).reverse();
  return html`
    <div class="heading"><h1>${title}</h1><${Search} label="Search the last 1,000" /></div>
    <${Card}><${Loaded} result=${result}>${all => html`
      <${Table} label=${title} rows=${rows.slice(0, limit)} empty=${all.length ? 'Nothing matches the search.' : 'Nothing has been recorded yet.'}
        columns=${{ Time: row => html`<${Ago} time=${row.time} />`, ...columns }} />`}<//><//>
    ${rows.length > limit && html`<div><button onClick=${() => setLimit(limit + 300)}>Show older</button></div>`}`;
}

export function Events() {
  const { nodeName } = useCluster();
  return html`<${Records} title="Events" url="/v1/events" columns=${{
    Type: e => html`<${Badge} tone=${toneOf(e)} text=${e.type} />`,
    Subject: e => e.service ? html`<${ServiceLink} of=${e} />` : e.app ?? html`<${NodeLink} name=${e.node && nodeName(e.node)} />`,
    Message: e => html`<p class="long"><${Named} text=${messageOf(e)} /></p>`,
  }} />`;
}

export const Audit = () => html`<${Records} title="Audit log" url="/v1/audit" columns=${{
  Who: e => html`${e.who} <small>${e.from}</small>`,
  Operation: e => e.operation,
  Subject: e => e.object ? html`<${Named} text=${e.object} />` : (e.service ? html`<${ServiceLink} of=${e} />` : e.app),
  Outcome: e => html`<${Badge} tone=${/refused|failed/.test(e.outcome) ? 'critical' : ''} text=${e.outcome} />`,
  Detail: e => html`<p class="long"><${Named} text=${e.detail ?? ''} /></p>`,
}} />`;
