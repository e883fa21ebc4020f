// The live model of the cluster that all pages read.
import { createContext } from './lib/preact.js';
import { useContext, useMemo } from './lib/hooks.js';
import { follow, useLoop, usePoll } from './api.js';

export const Cluster = createContext();
export const useCluster = () => useContext(Cluster);

export const keyOf = s => `${s.app}/${s.service ?? s.name}`;
const { compare } = new Intl.Collator('en', { numeric: true });

let clockOffset = 0;
/** Returns the time by the cluster's clock, in milliseconds. */
export const now = () => Date.now() + clockOffset;

let withoutQuorum = false;

/** Follows one node. It gives up on a node without quorum after a while, because another one may have it. */
function watchOverview(signal, setData) {
  const byKey = new Map();
  let services = [], staleMessages = 0;
  return follow({ elsewhere: withoutQuorum }, signal, messages => {
    for (const { services: changed, removed = [] } of messages) {
      changed.forEach(s => byKey.set(keyOf(s), s));
      removed.forEach(key => byKey.delete(key));
      if (changed.length || removed.length) services = [...byKey.keys()].sort(compare).map(key => byKey.get(key));
    }
    const overview = messages.at(-1);
    clockOffset = new Date(overview.time) - Date.now();
    overview.nodes.sort((a, b) => compare(a.name, b.name));
    setData({ ...overview, services });
    withoutQuorum = Boolean(overview.stale);
    return withoutQuorum && ++staleMessages > 3;
  }, 3000);
}

/** Returns, by node name, the services on that node as [{service, replicas}], stateful ones first. */
function groupByNode(services) {
  const placed = services.toSorted((a, b) => compare(a.kind, b.kind))
    .flatMap(service => [...Map.groupBy(service.replicas, r => r.node)].map(([node, replicas]) => ({ node, service, replicas })));
  return Map.groupBy(placed, p => p.node);
}

const asAlert = p => ({ severity: p.served ? 'warning' : 'critical', app: p.app, service: p.service, summary: p.what, advice: p.advice });

/** Returns {data, error}. data is the API's Overview with all services, and the fields added below. */
export function useLiveCluster() {
  const { data: overview, error, hidden } = useLoop('overview', 500, watchOverview);
  const live = Boolean(overview && !error && !hidden && !overview.stale);
  const keyspaces = usePoll(live && overview.services.some(s => s.sessions) && '/v1/sessions', 1000);
  const info = usePoll(live && '/v1/info', 5000);
  const placed = useMemo(() => groupByNode(overview?.services ?? []), [overview?.services]);
  if (!overview) return { error };
  const problems = info.error ? [{ served: true, what: `node ${overview.node} does not report its own problems: ${info.error}` }] : info.data?.problems ?? [];
  const alerts = [...overview.alerts, ...problems.map(asAlert)].sort((a, b) => compare(a.severity, b.severity));
  const manyApps = overview.services.some(s => s.app !== overview.services[0].app);
  return {
    error,
    data: {
      ...overview, live, alerts, keyspaces, placed,
      label: s => manyApps ? keyOf(s) : s.service ?? s.name,
      nodeName: id => overview.nodes.find(n => n.id === id)?.name ?? id,
      may: role => overview.caller.role === 'admin' || overview.caller.role === role,
    },
  };
}

export const isRolling = s => ['rolling', 'monitoring', 'rolling-back'].includes(s.rollout.phase);

/** Returns a service's state as {tone, text}. */
export function serviceHealth(s) {
  const failed = s.replicas.some(r => r.state === 'failed');
  if (s.stopped) return { text: 'Stopped' };
  if (s.mode === 'job') return failed ? { tone: 'warning', text: 'Job failed' } : { text: s.replicas.length ? 'Job running' : 'Job' };
  if (!s.desired) return { text: 'Scaled to zero' };
  if (s.finished >= s.desired) return { text: 'Finished' };
  if (!s.ready && isRolling(s) && !failed && !s.waiting) return { tone: 'busy', text: 'Starting' };
  if (!s.ready) return { tone: 'critical', text: 'Down' };
  if (s.database && !s.database.writable) return { tone: 'critical', text: 'Not writable' };
  if (s.rollout.phase === 'halted') return { tone: 'warning', text: 'Rollout halted' };
  if (isRolling(s)) return { tone: 'busy', text: s.rollout.canary ? 'Canary' : s.paused ? 'Rollout paused' : 'Rolling out' };
  if (s.ready + (s.finished ?? 0) < s.desired || s.replicas.some(r => r.ready && r.unhealthy)) return { tone: 'warning', text: 'Degraded' };
  return { tone: 'good', text: 'Healthy' };
}

/** Returns a replica's state as {tone, text}. */
export function replicaHealth(r) {
  if (r.state === 'failed' || r.state === 'unknown') return { tone: 'critical', text: r.state };
  if (r.state === 'running' && r.unhealthy) return { tone: 'critical', text: 'unhealthy' };
  return r.ready ? { tone: 'good', text: 'ready' } : { tone: 'busy', text: r.state === 'running' ? 'not ready' : r.state };
}
