// The changes that the console can make. Each function returns an action for dialog.js:
//
//   verb, name, help  its texts
//   role              the role that the API requires
//   field             optional: the one value that the user chooses
//   command(value)    the arguments of the equivalent CLI command
//   preview(value)    resolves to {view, gist, harmful}; a harmful action needs its name typed, and none runs if its gist has changed
//   run(value)        resolves to {notes, drill}, both optional
import { get, path, post, servicePath } from './api.js';
import { keyOf, now } from './cluster.js';
import { Impact, Outcome } from './impact.js';
import { count, html, Named } from './ui.js';

function Plan({ changes, notes = [] }) {
  const all = [...notes, ...changes], limit = 50;
  if (!all.length) return 'Nothing would change.';
  return html`<ul>
    ${all.slice(0, limit).map(c => html`<li><${Named} text=${c.what} />${c.reason && html`<span class="muted">: ${c.reason}</span>`}</li>`)}
    ${all.length > limit && html`<li>and ${all.length - limit} more</li>`}
  </ul>`;
}

/** An action on a service, previewed by a dry run. */
function onService(s, operation, { command, body, query, harmful, ...texts }) {
  const call = (value, dryRun) => post(`${servicePath(s)}/${operation}?${new URLSearchParams({ dryRun, ...query?.(value) })}`, body?.(value));
  return {
    ...texts, name: s.name, role: 'deployer',
    command: value => [...command(value), '--app', s.app],
    async preview(value) {
      const plan = await call(value, true);
      return { view: Plan(plan), gist: JSON.stringify(plan.changes[0]), harmful: harmful?.(value) };
    },
    run: value => call(value, false),
  };
}

export const scale = s => onService(s, 'scale', {
  verb: 'Scale', help: s.autoscaler ? 'A fixed count suspends autoscaling.' : 'Replicas that are removed finish their requests first.',
  field: { label: 'Replicas', value: s.desired, min: 0, max: 10000 },
  body: n => ({ replicas: Number(n) }), command: n => ['scale', `${s.name}=${n}`],
  harmful: n => n < s.desired && (Number(n) === 0 || s.kind === 'stateful'),
});

export const autoscale = s => onService(s, 'scale', {
  verb: 'Autoscale', help: 'The replica count follows the load again.',
  body: () => ({ auto: true }), command: () => ['scale', `${s.name}=auto`],
});

export const restart = s => onService(s, 'restart', {
  verb: 'Restart', help: 'All replicas are replaced, as in an update.', command: () => ['restart', s.name],
});

export const rollBack = (s, release) => onService(s, 'rollback', {
  verb: 'Roll back', help: `The service returns to ${release ? `release ${release}` : 'its last good release'}. Its data is not rolled back.`,
  body: () => ({ release }), command: () => ['rollback', s.name, ...release ? [release] : []],
});

export const promoteCanary = s => onService(s, 'promote', {
  verb: 'Promote', help: 'The canary release gets all traffic.', command: () => ['promote', s.name],
});

function newPrimary(s) {
  const options = s.database.members.filter(m => !m.primary && m.state).map(m => m.node);
  return { field: { label: 'New primary', options, value: options[0] }, query: node => node && { node } };
}

export const switchOver = s => onService(s, 'database/switchover', {
  verb: 'Switch over', help: 'The primary moves to a standby, and no commit is lost. Open connections are closed.',
  ...newPrimary(s), command: node => ['db', 'switchover', s.name, '--node', node ?? 'NODE'],
});

export const forcePromotion = s => onService(s, 'database/promote', {
  verb: 'Force promotion', help: 'A member becomes the primary although it may lack commits. Use this only if the others will not return.',
  ...newPrimary(s), command: node => ['db', 'promote', s.name, '--node', node ?? 'NODE'], harmful: () => true,
});

const nodePath = node => path`/v1/nodes/${node.id}`;

export const drain = (node, cluster) => ({
  verb: 'Drain', name: node.name, role: 'admin',
  help: 'The node gets no new replicas, and the following move away if they can. Host paths, anonymous and per-node volumes, and the data of a dead node stay.',
  command: () => ['node', 'drain', node.name, '--detach'],
  async preview() {
    const volumes = cluster.volumes.filter(v => v.node === node.name);
    const changes = [
      ...volumes.map(v => ({ what: `volume ${v.name}`, reason: 'its services stop briefly when it moves' })),
      ...(cluster.placed.get(node.name) ?? []).map(p => ({ what: `${count(p.replicas.length, 'replica')} of ${cluster.label(p.service)}` })),
    ];
    return { view: changes.length ? Plan({ changes }) : 'The node is empty.', harmful: volumes.length > 0 };
  },
  async run() {
    const { status, immovable = [] } = await post(`${nodePath(node)}/drain`);
    const { notes = [] } = status.liveness === 'dead' ? {} : await post(`${nodePath(node)}/move-volumes`).catch(error => {
      throw new Error(`the node is drained, but its volumes are not moving: ${error.message}`);
    });
    return { notes: [...notes, ...immovable.map(id => ({ what: id, reason: 'it stays as long as its data is on this node' }))] };
  },
});

export const undrain = node => ({
  verb: 'Undrain', name: node.name, role: 'admin', help: 'The node accepts replicas again.',
  command: () => ['node', 'undrain', node.name],
  preview: async () => ({ view: 'Volumes that have moved stay where they are.' }),
  run: () => post(`${nodePath(node)}/undrain`),
});

/** Sends a drill's request, and opens the map. A drill is over when each service has as many ready replicas as before. */
async function startDrill(cluster, victim, request) {
  const drill = { ...victim, started: now(), before: new Map(cluster.services.map(s => [keyOf(s), s])) };
  await request();
  location.hash = '/';
  return { drill };
}

export const drillNode = (node, cluster) => ({
  verb: 'Drill', name: node.name, role: 'admin', help: 'The node and everything on it are really killed. It restarts by itself.',
  field: { label: 'Seconds until it restarts', value: 15, min: 5, max: 300 },
  command(seconds, harmful) {
    const s = cluster.placed.get(node.name)?.map(p => p.service).find(s => s.database || s.routed);
    return ['drill', ...s ? [s.name, '--app', s.app] : ['SERVICE'], '--on', node.name, '--for', `${seconds}s`, ...harmful ? ['--force'] : []];
  },
  async preview() {
    const impact = await get(`${nodePath(node)}/impact`);
    if (impact.losesQuorum) throw new Error('the cluster would lose quorum without this node');
    if (node.name === cluster.node) throw new Error('this node serves the console: run `holdfast console` on another one, or select one with `--node`');
    return { view: html`<${Impact} impact=${impact} fault="down" />`, harmful: impact.services.some(s => !s.down.safe) };
  },
  run: seconds => startDrill(cluster, { node: node.name, seconds: Number(seconds) }, () => post(nodePath(node) + path`/kill?seconds=${seconds}`)),
});

export function drillReplica(s, cluster) {
  const options = s.replicas.filter(r => r.ready).map(r => r.id);
  return {
    verb: 'Drill', name: s.name, role: 'deployer', help: 'One replica is really killed, without draining. Watch the map as it is replaced.',
    field: { label: 'Replica', options, value: options[0] },
    command: replica => ['kill', replica, '--app', s.app],
    async preview() {
      const reports = await get(path`/v1/apps/${s.app}/safety`);
      const outcome = reports.find(r => r.service === s.name).outcomes.find(o => o.fault === 'a replica dies');
      return { view: html`<${Outcome} service=${s} outcome=${outcome} />`, harmful: !outcome.safe };
    },
    run: replica => startDrill(cluster, { replica }, () => post(path`/v1/replicas/${replica}/signal`, { signal: 9 })),
  };
}
