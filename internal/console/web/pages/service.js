// The list of services, and the page of one service.
import { useEffect, useState } from '../lib/hooks.js';
import { autoscale, drillReplica, promoteCanary, restart, rollBack, scale } from '../actions.js';
import { servicePath, usePoll } from '../api.js';
import { isRolling, keyOf, replicaHealth, serviceHealth, useCluster } from '../cluster.js';
import { ActionButton } from '../dialog.js';
import { Terminal } from '../terminal/terminal.js';
import { Ago, Badge, bytes, capitalize, Card, Empty, html, Loaded, matching, NodeLink, Notice, Prose, Search, serviceLink, shortImage, Status, Table } from '../ui.js';
import { Problems } from './activity.js';
import { Charts } from './charts.js';
import { Logs } from './logs.js';
import { Database } from './state.js';

function Kind({ service: s }) {
  const state = s.database?.engine ?? (s.fleet ? 'fleet' : s.sessions && `${s.sessions} sessions`);
  return html`<span title=${s.kindReason}><i class="mark good ${s.kind}" />${capitalize(s.kind)}${state && `, ${state}`}</span>`;
}

export function Services() {
  const { services } = useCluster();
  const empty = services.length ? 'No service matches the search.' : html`Nothing is deployed yet. Run <code>holdfast up</code> next to a Compose file.`;
  return html`
    <div class="heading"><h1>Services</h1><${Search} label="Search services" /></div>
    <${Card}><${Table} label="Services" empty=${empty} rows=${matching(services, s => `${keyOf(s)} ${s.kind} ${serviceHealth(s).text}`)} columns=${{
      Service: s => html`<a href=${serviceLink(s)}>${s.name}</a>`,
      App: s => s.app,
      Status: s => html`<${Status} ...${serviceHealth(s)} />`,
      Ready: s => s.mode === 'job' ? '–' : `${s.ready} / ${s.desired}`,
      Kind: s => html`<${Kind} service=${s} />`,
      Release: s => s.release,
      Image: s => html`<span class="muted">${shortImage(s.image)}</span>`,
    }} /><//>`;
}

function Rollout({ service: s }) {
  const { phase, reason, canary } = s.rollout;
  const what = canary ? 'Canary of' : s.paused || phase === 'halted' ? 'Paused at' : phase === 'rolling-back' ? 'Rolling back to' : 'Rolling out';
  return html`
    <${Card} title="${what} release ${s.release}" tools=${canary && html`<${ActionButton} action=${promoteCanary(s)} />`}><div class="body">
      <progress aria-label="Updated replicas" value=${s.updated} max=${s.desired} />
      <p class="muted">${s.updated} of ${s.desired} replicas updated${reason && `: ${reason}`}</p>
    </div><//>`;
}

function Replicas({ service: s }) {
  const [limit, setLimit] = useState(50);
  const rows = s.replicas.toSorted((a, b) => (replicaHealth(a).tone === 'good') - (replicaHealth(b).tone === 'good'));
  return html`
    <${Card} title="Replicas" tools=${rows.length > limit && html`<button onClick=${() => setLimit(Infinity)}>Show all ${rows.length}</button>`}>
      <${Table} label="Replicas" rows=${rows.slice(0, limit)} empty="No replica is running." columns=${{
        Replica: r => r.id,
        State: r => html`<${Status} ...${replicaHealth(r)} />`,
        Node: r => html`<${NodeLink} name=${r.node} />`,
        Release: r => r.release,
        Restarts: r => r.restarts ?? 0,
        Match: s.fleet && (r => r.allocated ? `allocated, ${r.clients ?? 0} connected` : 'free'),
        Reason: rows.some(r => r.reason) && (r => html`<p class="long">${r.reason}</p>`),
      }} />
    <//>`;
}

const Metrics = ({ service }) => html`
  ${service.database && html`<${Database} service=${service} title="Replication" />`}<${Charts} service=${service} /><${Replicas} service=${service} />`;

function Release({ service: s, release: r }) {
  const value = (Tag, { path }, text) => text === undefined
    ? html`<span class="muted">not set</span>`
    : html`<${Tag} title=${text}>${path.endsWith('Bytes') && text > 0 ? bytes(text) : shortImage(text)}<//>`;
  const tools = html`<div class="buttons">
    <${Ago} time=${r.created} />
    ${['rolled-back', 'halted'].includes(r.outcome) && html`<${Badge} tone="warning" text=${r.outcome} />`}
    ${r.number === s.release ? html`<${Badge} tone="strong" text="current" />` : html`<${ActionButton} action=${rollBack(s, r.number)} />`}
  </div>`;
  return html`
    <${Card} title=${html`Release ${r.number} <small>${r.note}</small>`} tools=${tools}>
      <${Table} label="Changes in release ${r.number}" rows=${r.fields ?? []} empty=${r.base ? `Same settings as release ${r.base}.` : 'The oldest retained release.'}
        columns=${{ Field: f => f.path, [`Release ${r.base}`]: f => value('del', f, f.from), [`Release ${r.number}`]: f => value('ins', f, f.to) }} />
    <//>`;
}

const Releases = ({ service }) => html`
  <${Loaded} result=${usePoll(`${servicePath(service)}/diffs`, 1000)}>${releases => html`
    <div class="page releases">
      ${releases.map(r => html`<${Release} key=${r.number} service=${service} release=${r} />`)}
      <p class="muted">Values that could be secrets are hidden, such as variables, commands and labels.</p>
    </div>`}<//>`;

const tabs = new Map([['metrics', Metrics], ['releases', Releases], ['logs', Logs], ['terminal', Terminal]]);

export function Service({ app, name, tab = 'metrics' }) {
  const cluster = useCluster(), s = cluster.services.find(s => s.app === app && s.name === name);
  useEffect(() => { scrollTo(0, 0); }, [app, name]);
  if (!s) return html`<h1>Service not found</h1><${Empty}>${app}/${name} does not exist, or you may not see it. See <a href="#/services">all services</a>.<//>`;
  const alerts = cluster.alerts.filter(a => a.app === app && a.service === name), job = s.mode === 'job';
  const actions = [
    s.mode === 'replicated' && !s.fleet && scale(s), s.autoscaler === 'overridden' && autoscale(s), !job && restart(s),
    s.release > 1 && rollBack(s), !job && s.ready > 0 && drillReplica(s, cluster),
  ];
  return html`
    <div class="heading">
      <div>
        <h1><span class="muted">${app} / </span>${name}</h1>
        <p class="legend">
          <${Status} ...${serviceHealth(s)} />${!job && html`<span>${s.ready} of ${Math.max(s.ready, s.desired)} ready</span>`}<${Kind} service=${s} />
          <span>Release ${s.release}</span><span>${shortImage(s.image)}</span>
        </p>
      </div>
      <div class="buttons">${actions.map(action => action && html`<${ActionButton} action=${action} />`)}</div>
    </div>
    <${Problems} alerts=${alerts} />
    ${s.waiting && !alerts.length && s.ready < s.desired && html`<${Notice} tone="warning"><${Prose} text=${s.waiting} /><//>`}
    ${(isRolling(s) || s.rollout.phase === 'halted') && html`<${Rollout} service=${s} />`}
    <nav class="tabs ruled" aria-label="Service">
      ${[...tabs.keys()].map(t => html`<a href="${serviceLink(s)}/${t}" aria-current=${t === tab && 'page'}>${capitalize(t)}</a>`)}
    </nav>
    <${tabs.get(tab) ?? Metrics} key=${keyOf(s)} service=${s} />`;
}
