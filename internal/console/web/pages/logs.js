// A service's live log.
import { useLayoutEffect, useRef, useState } from '../lib/hooks.js';
import { follow, path, useLoop } from '../api.js';
import { useCluster } from '../cluster.js';
import { Card, clock, count, Empty, html, matching, Notice, number, Prose, Search } from '../ui.js';

const keptLines = 5000, shownLines = 500, maxLength = 4000;

/** Removes colour codes, and replaces the control characters that could forge a line or reorder its text. */
function printable(text) {
  const plain = text.replace(/\x1b\[[\d;]*m|\r$/g, '').replace(/(?!\t)[\p{Cc}\p{Bidi_Control}\p{Zl}\p{Zp}]/gu, '\ufffd');
  return plain.length > maxLength ? `${plain.slice(0, maxLength)}… (truncated)` : plain;
}

let lineNumber = 0;

async function followLog(s, signal, setData) {
  const tail = Math.min(1000, Math.ceil(keptLines / Math.max(1, s.replicas.length)));
  let lines = [], shown = lines;
  const show = () => lines !== shown && setData(shown = lines);
  const timer = setInterval(show, 250); // a flood must not render each line
  await follow({ app: s.app, query: path`service=${s.name}&tail=${tail}&follow=true` }, signal, batch => {
    lines = lines.concat(batch.slice(-keptLines).map(line => ({ ...line, id: lineNumber++, text: printable(line.text) }))).slice(-keptLines);
  }).finally(() => { clearInterval(timer); show(); });
}

export function Logs({ service: s }) {
  // A log has no heartbeat, so it follows the overview to another node.
  const { data, error } = useLoop(useCluster().node, 2000, (signal, setData) => followLog(s, signal, setData));
  const [paused, setPaused] = useState(), box = useRef(), atEnd = useRef(true);
  const lines = paused ?? data ?? [], found = matching(lines, line => `${s.name}.${line.slot} ${line.text}`);
  useLayoutEffect(() => { if (atEnd.current) box.current.scrollTop = box.current.scrollHeight; });
  const onScroll = ({ target }) => { atEnd.current = target.scrollHeight - target.scrollTop - target.clientHeight < 30; };
  return html`
    ${error && html`<${Notice} tone="warning" title="The log was interrupted:"><${Prose} text=${error} />. No line has arrived since.<//>`}
    <${Card}>
      <header>
        <${Search} label="Search the log" />
        <div class="buttons">
          <span class="muted">${number(Math.min(found.length, shownLines))} of the last ${count(lines.length, 'line')}</span>
          <button onClick=${() => setPaused(paused ? undefined : lines)}>${paused ? 'Resume' : 'Pause'}</button>
        </div>
      </header>
      <div class="log" role="log" aria-live="off" aria-label="Log" tabindex="0" ref=${box} onScroll=${onScroll}>
        ${found.slice(-shownLines).map(line => line.view ??= html`
          <div key=${line.id}><time title=${line.time}>${clock(line.time)}</time><b title=${line.replica}>${s.name}.${line.slot}</b><span>${line.text}</span></div>`)}
        ${!found.length && html`<${Empty}>${lines.length ? 'No line matches the search.' : 'Waiting for output…'}<//>`}
      </div>
    <//>`;
}
