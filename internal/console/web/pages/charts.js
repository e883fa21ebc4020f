// A service's load in the last hour, with its releases and scaling decisions.
import { useLayoutEffect, useMemo, useRef } from '../lib/hooks.js';
import uPlot from '../lib/uplot.js';
import { path, servicePath, usePoll, useWindow } from '../api.js';
import { now, useCluster } from '../cluster.js';
import { bytes, Card, clock, Empty, html, Loaded, number } from '../ui.js';
import { Timeline } from './activity.js';

const interval = 10; // seconds between samples
const seconds = time => new Date(time) / 1000;
const powersOfTwo = Array.from({ length: 45 }, (_, i) => 2 ** i);
const perSecond = n => `${number(n)}/s`;

// Each line is [field of a sample, label, colour in style.css].
const traffic = [
  { title: 'Requests', format: perSecond, lines: [['requests', 'Rate', 'stateless']] },
  { title: 'Errors', format: perSecond, lines: [['errors', '5xx', 'critical']] },
  { title: 'Latency', format: s => s < 1 ? `${number(s * 1000)} ms` : `${number(s)} s`, lines: [['p99', 'p99', 'stateful'], ['p50', 'p50', 'stateless']] },
];
const resources = [
  { title: 'CPU', format: n => `${number(n * 100)}%`, lines: [['cores', 'Of one core', 'stateless']] },
  { title: 'Memory', format: bytes, ticks: powersOfTwo, lines: [['memory', 'Total', 'stateless']] },
];
const replicas = { title: 'Ready replicas', format: number, ticks: powersOfTwo, stepped: true, lines: [['ready', 'Ready', 'good']] };

// The events that are drawn as vertical lines, with their dash patterns.
const marked = new Map([['release.created', []], ['rollout.started', []], ['rollout.rolled-back', []], ['service.scaled', [4, 4]], ['database.promoted', [1, 3]]]);

const colour = name => getComputedStyle(document.documentElement).getPropertyValue(`--${name}`).trim();

/** Returns uPlot's columns. Missing samples become gaps. */
function columns(samples, lines) {
  const rows = samples.flatMap((sample, i) => {
    const at = seconds(sample.time);
    return i && at - seconds(samples[i - 1].time) > interval ? [{ at: at - interval }, { at, ...sample }] : [{ at, ...sample }];
  });
  return [rows.map(r => r.at), ...lines.map(([field]) => rows.map(r => r[field] ?? null))];
}

function drawMarks(plot, events) {
  const { ctx, bbox } = plot;
  ctx.save();
  Object.assign(ctx, { strokeStyle: colour('muted'), lineWidth: devicePixelRatio });
  for (const event of events) {
    const x = Math.round(plot.valToPos(seconds(event.time), 'x', true));
    if (x < bbox.left || x > bbox.left + bbox.width) continue;
    ctx.setLineDash(marked.get(event.type).map(n => n * devicePixelRatio));
    ctx.stroke(new Path2D(`M${x} ${bbox.top}v${bbox.height}`));
  }
  ctx.restore();
}

function plotOptions({ format, lines, ticks, stepped }, draw) {
  const axis = { stroke: colour('muted'), font: `11px ${colour('sans')}`, ticks: { show: false }, grid: { stroke: colour('line'), width: 1 } };
  const hoveredOrLast = show => (plot, _, series, index) => {
    const value = plot.data[series]?.at(index ?? -1);
    return value == null ? '–' : show(value);
  };
  return {
    width: 300, height: 150, padding: [12, 18, 0, 0], hooks: { draw: [draw] },
    cursor: { y: false, drag: { x: false }, sync: { key: 'service' } },
    scales: { x: { range: (_, first) => [Math.min(first, now() / 1000 - 120), now() / 1000] }, y: { range: (_, min, max) => [0, max * 1.15 || 1] } },
    axes: [
      { ...axis, size: 26, space: 60, grid: { show: false }, incrs: [60, 120, 300, 600, 900, 1800], values: (_, all) => all.map(t => clock(t * 1000).slice(0, 5)) },
      { ...axis, size: 64, ...ticks && { incrs: ticks }, values: (_, all) => all.map(format) },
    ],
    series: [{ label: 'At', value: hoveredOrLast(t => clock(t * 1000)) }, ...lines.map(([, label, name]) => ({
      label, stroke: colour(name), fill: `${colour(name)}18`, width: 1.75, value: hoveredOrLast(format), points: { size: 3, space: 10, fill: colour(name) },
      ...stepped && { paths: uPlot.paths.stepped({ align: 1 }) },
    }))],
  };
}

function Chart({ chart, samples, events }) {
  const element = useRef(), plot = useRef(), marks = useRef();
  const theme = useWindow('theme', () => document.documentElement.dataset.theme);
  marks.current = events;
  useLayoutEffect(() => {
    plot.current = new uPlot(plotOptions(chart, p => drawMarks(p, marks.current)), columns(samples, chart.lines), element.current);
    const resize = new ResizeObserver(([entry]) => plot.current.setSize({ width: entry.contentRect.width, height: 150 }));
    resize.observe(element.current);
    return () => { resize.disconnect(); plot.current.destroy(); };
  }, [theme]);
  useLayoutEffect(() => plot.current.setData(columns(samples, chart.lines)), [samples, events]);
  return html`<${Card} title=${chart.title}><div class="chart" ref=${element} /><//>`;
}

export function Charts({ service: s }) {
  const { kubernetes } = useCluster();
  const samples = usePoll(`${servicePath(s)}/samples`, 5000);
  const since = useMemo(() => new Date(now() - 3600e3).toISOString(), []);
  const all = usePoll(path`/v1/events?app=${s.app}&service=${s.name}&since=${since}`, 5000);
  const events = useMemo(() => all.data?.filter(e => marked.has(e.type)) ?? [], [all.data]);
  const charts = [...s.routed ? traffic : [], ...kubernetes ? [] : resources, replicas];
  return html`
    <${Loaded} result=${samples}>${data => data.length ? html`
      <div class="charts">${charts.map(chart => html`<${Chart} key=${chart.title} chart=${chart} samples=${data} events=${events} />`)}</div>
      <p class="legend">
        <span><i class="rule" />Release</span><span><i class="rule dashed" />Scaling</span>
        ${s.database && html`<span><i class="rule dotted" />New primary</span>`}
        ${!s.routed && html`<span>Requests are measured only for HTTP routes.</span>`}
        ${kubernetes && html`<span>For CPU and memory, use <code>kubectl top</code></span>`}
      </p>` : html`<${Card}><${Empty}>No samples yet. The first one takes up to ${2 * interval} seconds.<//><//>`}<//>
    ${events.length > 0 && html`
      <details class="card"><summary>Marked events (${events.length})</summary><${Timeline} result=${{ data: events }} when=${e => clock(e.time)} /></details>`}`;
}
