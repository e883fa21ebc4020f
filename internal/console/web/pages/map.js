// The map: one card per node, with its replicas and the state that it holds.
import { h } from '../lib/preact.js';
import { useMemo } from '../lib/hooks.js';
import { path } from '../api.js';
import { replicaHealth, useCluster } from '../cluster.js';
import { useImpact, verdict } from '../impact.js';
import { age, Badge, capitalize, count, html, ServiceLink, Status } from '../ui.js';

// Beyond these sizes a card shows only marks and counts, unless it is selected.
const maxDetailedNodes = 9, maxDetailedRows = 16;

/** Describes the volume data that no other live node has, also of volumes that no service uses. */
export const volumeLosses = ({ volumes, nodes }, node) => volumes.flatMap(v => {
  if (v.node === node.name) return v.copies ? `the latest writes to ${v.name}` : v.name;
  const originalLost = v.missing || !nodes.some(n => n.name === v.node && n.liveness !== 'dead');
  return originalLost && v.copies?.every(c => c.node === node.name) ? `the last copy of ${v.name}` : [];
});

/** One mark for each replica in placed, which is [{service, replicas}]. */
function Marks({ placed }) {
  const marks = useMemo(() => placed.flatMap(({ service, replicas }) => replicas.map(r => ({ id: r.id, kind: service.kind, ...replicaHealth(r) }))), [placed]);
  return useMemo(() => html`
    <span class="marks" role="img" aria-label="${marks.filter(m => m.tone === 'good').length} of ${count(marks.length, 'replica')} ready">
      ${marks.map(m => h('i', { class: `mark ${m.kind} ${m.tone}`, title: `${m.id}: ${m.text}` }))}
    </span>`, [marks.map(m => m.id + m.kind + m.text).join()]);
}

/** Returns the state on a node as [{kind, name, role, tone}]. The tone "strong" marks the authoritative copy. */
function stateOn(cluster, node) {
  const held = [], dead = node.liveness === 'dead';
  const add = (kind, name, role, tone) => held.push({ kind, name, ...dead ? { role: 'unreachable', tone: 'critical' } : { role, tone } });
  for (const s of cluster.services) {
    const member = s.database?.members.find(m => m.node === node.name);
    if (member?.primary) add('database', cluster.label(s), 'primary', 'strong');
    else if (member) add('database', cluster.label(s), member.state ?? 'not running', member.state === 'standby' ? '' : 'warning');
  }
  for (const k of cluster.keyspaces.data ?? []) {
    if (!k.voters?.includes(node.id)) continue;
    if (cluster.keyspaces.error || !k.leader) add('sessions', cluster.label(k), 'no known leader', 'warning');
    else add('sessions', cluster.label(k), ...k.leader === node.id ? ['leader', 'strong'] : ['follower']);
  }
  for (const v of cluster.volumes) {
    const copy = v.copies?.find(c => c.node === node.name);
    if (copy) add('volume', v.name, `copy, ${age(copy.taken)}`);
    if (v.node === node.name) add('volume', v.name, ...v.missing ? ['missing', 'critical'] : v.copies ? ['original', 'strong'] : ['only copy', 'warning']);
  }
  return held;
}

function nodeHealth(node, occupied) {
  if (node.degraded) return { tone: node.liveness === 'dead' ? 'critical' : 'warning', text: 'Degraded' };
  if (node.liveness !== 'alive') return { tone: node.liveness === 'dead' ? 'critical' : 'warning', text: capitalize(node.liveness) };
  if (node.drained && occupied) return { tone: 'warning', text: 'Drained, not empty' };
  return node.drained ? { text: 'Drained' } : { tone: 'good', text: 'Alive' };
}

function CostOfLoss({ node }) {
  const cluster = useCluster();
  const { data, error } = useImpact(node);
  const cost = data && !error
    ? verdict([...data.services.map(s => s.lost), { outage: data.losesQuorum, dataLoss: volumeLosses(cluster, node).length > 0 }])
    : { text: 'Unknown' };
  return html`<footer class="row"><span class="muted">If lost for good</span><${Status} ...${cost} /></footer>`;
}

const Details = ({ placed, held }) => html`
  ${placed.length > 0 && html`<h3>Replicas</h3>`}
  ${placed.map(p => html`<div class="row"><${ServiceLink} of=${p.service} /><${Marks} placed=${[p]} /></div>`)}
  ${held.length > 0 && html`<h3>State</h3>`}
  ${held.map(s => html`<div class="row"><span>${s.name} <small>${s.kind}</small></span><${Badge} tone=${s.tone} text=${s.role} /></div>`)}`;

const Counts = ({ placed, held }) => html`
  <${Marks} placed=${placed} />
  <div class="buttons">${[...Map.groupBy(held, s => `${s.kind} ${s.role.split(',')[0]}`)].map(([what, all]) => html`
    <${Badge} tone=${all[0].tone} text="${all.length} × ${what}" />`)}</div>`;

function NodeCard({ node, selected, large }) {
  const cluster = useCluster(), placed = cluster.placed.get(node.name) ?? [], held = stateOn(cluster, node);
  const compact = !selected && (large || placed.length + held.length > maxDetailedRows);
  return html`
    <article class="card node ${node.liveness ?? ''} ${selected ? 'selected' : ''}" aria-label=${node.name}>
      <header>
        <h2><a href=${selected ? '#/' : path`#/nodes/${node.name}`} aria-current=${selected}>${node.name}</a> <small>${node.leader && cluster.live ? 'leader' : node.role}</small></h2>
        ${node.liveness && html`<${Status} ...${nodeHealth(node, placed.length + volumeLosses(cluster, node).length)} />`}
      </header>
      <div class="body">
        ${placed.length + held.length
          ? html`<${compact ? Counts : Details} placed=${placed} held=${held} />`
          : html`<p class="muted">${cluster.kubernetes && node.id ? 'Runs a gateway' : 'No replicas'}</p>`}
      </div>
      ${!large && html`<${CostOfLoss} node=${node} />`}
    </article>`;
}

export function ClusterMap({ selected }) {
  const { nodes } = useCluster(), large = nodes.length > maxDetailedNodes;
  return html`
    <section aria-label="Map of the cluster">
      <div class="map ${large ? 'large' : ''}">${nodes.map(n => html`<${NodeCard} key=${n.name} node=${n} selected=${n.name === selected} large=${large} />`)}</div>
      <p class="legend">
        <span><i class="mark stateless good" />Stateless</span><span><i class="mark stateful good" />Stateful</span>
        <span><i class="mark stateless busy" />Not ready</span><span><i class="mark stateless critical" />Failed</span>
        <span>Select a node to see what its loss would cost.</span>
      </p>
    </section>`;
}
