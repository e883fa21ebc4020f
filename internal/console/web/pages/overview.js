// The first page: problems, the map, and a panel for the selected node or a drill.
import { useEffect, useRef, useState } from '../lib/hooks.js';
import { drain, drillNode, undrain } from '../actions.js';
import { path, usePoll } from '../api.js';
import { keyOf, now, serviceHealth, useCluster } from '../cluster.js';
import { ActionButton } from '../dialog.js';
import { Impact, useImpact } from '../impact.js';
import { bytes, Card, count, Empty, html, Loaded, Notice, number, Status } from '../ui.js';
import { Problems, Timeline } from './activity.js';
import { ClusterMap, volumeLosses } from './map.js';

function headline({ live, alerts, services, nodes }) {
  const unwell = services.filter(s => ['critical', 'warning'].includes(serviceHealth(s).tone));
  if (!live) return 'Cluster state unknown';
  if (alerts.length) return `${count(alerts.length, 'problem')} ${alerts.length === 1 ? 'needs' : 'need'} attention`;
  if (unwell.length) return `${count(unwell.length, 'service')} not fully ready`;
  if (nodes.some(n => n.liveness === 'suspect')) return 'A node is missing heartbeats';
  return services.length ? 'No problems' : 'No apps yet';
}

function Totals() {
  const { live, kubernetes, nodes, services } = useCluster();
  const sum = of => services.reduce((n, s) => n + (s.mode === 'job' ? 0 : of(s)), 0);
  const own = nodes.filter(n => n.id), databases = services.filter(s => s.database);
  const totals = [
    [kubernetes ? 'Members alive' : 'Nodes alive', own.filter(n => n.liveness === 'alive').length, own.length],
    ['Replicas ready', sum(s => Math.min(s.ready, s.desired)), sum(s => s.desired - (s.finished ?? 0))],
    ['Databases writable', databases.filter(s => s.database.writable).length, databases.length],
  ];
  return html`<dl class="totals">${totals.map(([name, have, want]) => want > 0 && html`
    <div><dt>${name}</dt><dd>${live ? number(have) : '?'}<span class="muted"> / ${number(want)}</span></dd></div>`)}</dl>`;
}

function NodePanel({ name }) {
  const cluster = useCluster(), node = cluster.nodes.find(n => n.name === name);
  const impact = useImpact(node);
  const [fault, setFault] = useState('lost'), heading = useRef();
  useEffect(() => heading.current?.focus(), [name]);
  const tools = html`<a href="#/">Close</a>`;
  if (!node) return html`<${Card} title="Unknown node" tools=${tools}><${Empty}>The cluster has no node named ${name}.<//><//>`;
  const dead = node.liveness === 'dead', losses = volumeLosses(cluster, node);
  const facts = [node.address, node.cpus && count(node.cpus, 'CPU'), node.memBytes && bytes(node.memBytes), node.version];
  return html`
    <${Card} title=${html`<span tabindex="-1" ref=${heading}>${dead ? `${name} is dead` : `If ${name} fails`}</span>`} tools=${tools}>
      <div class="body">
        <p class="muted">${facts.filter(Boolean).join(' · ') || 'A Kubernetes node. The prediction assumes that it also runs a member.'}</p>
        ${!cluster.kubernetes && html`<div class="buttons">
          ${!dead && html`<${ActionButton} action=${drillNode(node, cluster)} />`}
          <${ActionButton} action=${node.drained ? undrain(node) : drain(node, cluster)} />
        </div>`}
        <div class="segments" role="group" aria-label="Kind of failure">
          <button aria-pressed=${fault === 'lost'} onClick=${() => setFault('lost')}>Lost for good</button>
          <button aria-pressed=${fault === 'down'} onClick=${() => setFault('down')}>Down for a while</button>
        </div>
        ${fault === 'lost' && losses.length > 0 && html`<${Notice} tone="warning">Only this node has ${losses.join(', ')}.<//>`}
        <${Loaded} result=${impact}>${data => html`<${Impact} impact=${data} fault=${fault} />`}<//>
      </div>
    <//>`;
}

function DrillPanel({ drill, onClose }) {
  const { nodes, services } = useCluster();
  const events = usePoll(path`/v1/events?tail=200&since=${new Date(drill.started).toISOString()}`, 500);
  const passed = drill.node
    ? now() - drill.started > 1000 * (drill.seconds + 1) && nodes.find(n => n.name === drill.node)?.liveness === 'alive'
    : !services.some(s => s.replicas.some(r => r.id === drill.replica && r.ready));
  const recovered = passed && services.every(s => {
    const before = drill.before.get(keyOf(s)) ?? s;
    return s.ready >= Math.min(s.desired, before.ready) && (s.database?.writable || !before.database?.writable);
  });
  const elapsed = e => `+${((new Date(e.time) - drill.started) / 1000).toFixed(1)} s`;
  return html`
    <${Card} title="Drill" tools=${html`<button class="plain" onClick=${onClose}>Close</button>`}>
      <div class="body"><div class="row">
        <span>Killed ${drill.replica ?? `node ${drill.node} for ${drill.seconds} s`}</span>
        <${Status} tone=${recovered ? 'good' : 'busy'} text=${recovered ? 'Recovered' : 'In progress'} />
      </div></div>
      <${Timeline} result=${events} when=${elapsed} />
    <//>`;
}

function RecentEvents() {
  return html`<${Card} title="Recent events" tools=${html`<a href="#/events">All events</a>`}><${Timeline} result=${usePoll('/v1/events?tail=7', 1000)} /><//>`;
}

export function Overview({ selected, drill, onDrillClose }) {
  const cluster = useCluster();
  return html`
    <div class="heading"><h1>${headline(cluster)}</h1><${Totals} /></div>
    <${Problems} alerts=${cluster.alerts} />
    ${cluster.live && !cluster.services.length && html`
      <${Notice}>Run <code>holdfast up</code> in a folder with a Compose file. Its replicas appear here as they start.<//>`}
    <div class="split">
      <${ClusterMap} selected=${selected} />
      ${selected ? html`<${NodePanel} name=${selected} />` : drill ? html`<${DrillPanel} drill=${drill} onClose=${onDrillClose} />` : html`<${RecentEvents} />`}
    </div>`;
}
