// What a failure would cost, as the API predicts it.
import { get, path, useLoop } from './api.js';
import { useCluster } from './cluster.js';
import { Empty, html, Notice, Status } from './ui.js';

/** Polls a node's NodeImpact. A change of any node's liveness or any database's roles discards it at once. */
export function useImpact(node) {
  const { live, nodes, services } = useCluster();
  const basis = [node?.name, nodes.map(n => n.liveness), services.flatMap(s => s.database?.members.map(m => [m.primary, m.sync, m.state]) ?? [])];
  return useLoop(node && live && basis.join(), 2000, async (signal, setData) => setData(await get(path`/v1/nodes/${node.name}/impact`, signal)));
}

/** Returns the worst of some outcomes as {tone, text}. */
export function verdict(outcomes) {
  if (outcomes.some(o => o.dataLoss)) return { tone: 'critical', text: 'Data loss' };
  if (outcomes.some(o => o.outage)) return { tone: 'warning', text: 'Outage' };
  return { tone: 'good', text: 'Safe' };
}

export const Outcome = ({ service, outcome }) => html`
  <div class="outcome">
    <div class="row"><strong>${useCluster().label(service)}</strong><${Status} ...${verdict([outcome])} /></div>
    <dl>
      <dt>Loses</dt><dd>${outcome.lost}</dd>
      <dt>Clients wait</dt><dd>${outcome.until}</dd>
      ${outcome.remedy && html`<dt>Remedy</dt><dd>${outcome.remedy}</dd>`}
    </dl>
  </div>`;

/** Shows a NodeImpact, the worst first. fault is "down" or "lost". */
export function Impact({ impact, fault }) {
  const cost = s => 4 * s[fault].dataLoss + 2 * s[fault].outage + (s[fault].lost !== 'nothing');
  return html`
    ${impact.losesQuorum && html`<${Notice} tone="warning" title="Quorum would be lost.">Nothing could be deployed, replaced or failed over.<//>`}
    ${impact.services.toSorted((a, b) => cost(b) - cost(a)).map(s => html`<${Outcome} service=${s} outcome=${s[fault]} />`)}
    ${!impact.services.length && html`<${Empty}>No service depends on this node.<//>`}`;
}
