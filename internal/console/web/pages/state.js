// Databases, sessions, fleets and volumes.
import { forcePromotion, switchOver } from '../actions.js';
import { usePoll } from '../api.js';
import { keyOf, serviceHealth, useCluster } from '../cluster.js';
import { ActionButton } from '../dialog.js';
import { age, Badge, bytes, Card, Empty, html, Loaded, NodeLink, Notice, number, Prose, ServiceLink, Status, Table } from '../ui.js';

function backupState({ backup, writable }) {
  if (!backup) return { tone: 'warning', text: 'No backups scheduled' };
  if (backup.error) return { tone: 'critical', text: 'Backup failed' };
  return { text: backup.last ? `Backed up ${age(backup.last)} ago` : writable ? 'No backup yet' : 'Last backup unknown' };
}

function protection(db) {
  if (!db.writable) return { tone: 'critical', text: 'Not writable' };
  if (db.reason) return { tone: 'warning', text: 'Cannot fail over' };
  return db.protected ? { tone: 'good', text: 'Each commit is on two nodes' } : { tone: 'warning', text: 'Commits are on one node only' };
}

export function Database({ service: s, title }) {
  const db = s.database, hasPrimary = db.members.some(m => m.primary);
  const tools = html`<div class="buttons">
    <${Status} ...${protection(db)} /><${Badge} ...${backupState(db)} />
    ${db.members.some(m => !m.primary && m.state) && html`<${ActionButton} key=${hasPrimary} action=${hasPrimary ? switchOver(s) : forcePromotion(s)} />`}
  </div>`;
  return html`
    <${Card} title=${html`${title} <small>${db.engine} ${db.version}</small>`} tools=${tools}>
      ${[db.reason, db.backup?.error].map(text => text && html`<${Notice} tone="warning"><${Prose} text=${text} /><//>`)}
      <${Table} label="Members of ${keyOf(s)}" rows=${db.members} empty="It has no members yet." columns=${{
        Node: m => html`<${NodeLink} name=${m.node} />`,
        Role: m => html`<${Status} tone=${m.primary ? 'strong' : m.state === 'standby' ? '' : 'warning'} text=${m.primary ? 'primary' : m.state ?? 'not running'} />`,
        Replication: m => m.primary ? '–' : m.lagBytes === undefined ? 'not connected' : m.sync ? 'synchronous' : 'asynchronous',
        Lag: m => m.lagBytes === undefined ? '–' : bytes(m.lagBytes),
      }} />
    <//>`;
}

function Sessions() {
  const { services, keyspaces, nodeName } = useCluster();
  const users = services.filter(s => s.sessions);
  if (!users.length) return html`<${Empty}>No service keeps sessions. Add <code>sessions</code> under <code>x-holdfast</code>.<//>`;
  const stored = cell => ({ keyspace }) => keyspace ? cell(keyspace) : '–';
  return html`<${Loaded} result=${keyspaces}>${all => html`
    <${Table} label="Sessions" rows=${users.map(service => ({ service, keyspace: all.find(k => keyOf(k) === keyOf(service)) }))} columns=${{
      Service: row => html`<${ServiceLink} of=${row.service} />`,
      Mode: row => row.service.sessions,
      Keys: stored(k => number(k.keys)),
      Size: stored(k => bytes(k.bytes)),
      Leader: stored(k => k.leader ? html`<${NodeLink} name=${nodeName(k.leader)} />` : html`<${Badge} tone="critical" text="none" />`),
      Voters: stored(k => k.voters?.map(id => nodeName(id) + (k.lagging?.includes(id) ? ' (catching up)' : '')).sort().join(', ')),
    }} />`}<//>`;
}

const Fleets = () => html`
  <${Table} label="Fleets" rows=${useCluster().services.filter(s => s.fleet)}
    empty=${html`No game server fleets. Add <code>fleet</code> under <code>x-holdfast</code>.`} columns=${{
      Service: s => html`<${ServiceLink} of=${s} />`,
      Status: s => html`<${Status} ...${serviceHealth(s)} />`,
      Allocated: s => s.fleet.allocated,
      Free: s => Math.max(0, s.replicas.filter(r => r.ready && !r.allocated).length - (s.fleet.reserved ?? 0)),
      'Waiting requests': s => s.fleet.pending ?? 0,
      Clients: s => s.replicas.reduce((n, r) => n + (r.clients ?? 0), 0),
    }} />`;

const copyText = c => `${c.node} (${c.state ?? 'down'}${c.lagBytes ? `, ${bytes(c.lagBytes)} left` : ''})`;

const Replication = r => html`
  <${Status} ...${r.protected ? { tone: 'good', text: 'Each synced write is on two nodes' } : protection(r)} />
  <div>${r.copies.map(copyText).join(', ')}</div>
  ${(r.problems?.map(p => `${p.what}; ${p.advice}`) ?? [r.reason]).map(text => text && html`<div><small>${text}</small></div>`)}`;

function Volumes() {
  const { volumes, kubernetes, nodeName } = useCluster();
  const { data = [] } = usePoll(volumes.length && '/v1/volumes', 60000); // nodes walk the files to measure them
  const size = v => data.find(info => info.name === v.name && (kubernetes || !info.node || nodeName(info.node) === v.node))?.sizeBytes;
  return html`
    <${Table} label="Volumes" rows=${volumes} empty="No named volumes, other than those of databases." columns=${{
      Volume: v => html`${v.name} ${v.missing && html`<${Badge} tone="critical" text="missing" />`}`,
      Node: !kubernetes && (v => html`<${NodeLink} name=${v.node} />`),
      Size: v => size(v) === undefined ? '–' : bytes(size(v)),
      Copies: v => kubernetes ? 'as its StorageClass provides'
        : v.replication ? html`<${Replication} ...${v.replication} />`
        : v.copies?.map(c => `${c.node} (${age(c.taken)} old)`).join(', ') ?? html`<${Badge} tone="warning" text="None on another node" />`,
    }} />`;
}

export function State() {
  const databases = useCluster().services.filter(s => s.database);
  return html`
    <div class="heading"><h1>State</h1></div>
    ${databases.map(s => html`<${Database} key=${keyOf(s)} service=${s} title=${html`Database <${ServiceLink} of=${s} />`} />`)}
    ${!databases.length && html`<${Card} title="Databases"><${Empty}>No replicated databases. Add <code>database</code> under <code>x-holdfast</code>.<//><//>`}
    <${Card} title="Sessions"><${Sessions} /><//>
    <${Card} title="Volumes"><${Volumes} /><//>
    <${Card} title="Fleets"><${Fleets} /><//>`;
}
