// A shell in a replica. The protocol is described in terminal.go. It starts only on a click, so that no link can start one.
import { useEffect, useRef, useState } from '../lib/hooks.js';
import { openSocket } from '../api.js';
import { useCluster } from '../cluster.js';
import { Command } from '../dialog.js';
import { capitalize, Card, Empty, html, Notice, Prose } from '../ui.js';

const keptBytes = 8192;

/** Connects an xterm.js terminal to a new shell, and returns the socket. onEnd gets the reason when it closes. */
function connect(terminal, replica, onEnd) {
  const socket = openSocket('/terminal', { replica, rows: terminal.rows, cols: terminal.cols });
  const send = data => socket.readyState === WebSocket.OPEN && socket.send(data);
  const ack = () => send('{"ack":true}');
  let reason = 'the connection was lost', held;
  // After ctrl-c, megabytes of a flood may still be on their way. Like a real terminal, this one discards them, except for their end.
  function release(retries) {
    const all = held;
    let size = 0;
    const first = all.findLastIndex(chunk => (size += chunk.length) > keptBytes);
    held = undefined;
    all.slice(Math.max(first, 0)).forEach(chunk => terminal.write(chunk));
    if (first >= 0 || !all.length && retries) hold(first >= 0 ? 5 : retries - 1);
  }
  function hold(retries) {
    held = [];
    setTimeout(release, 200, retries);
  }
  socket.onmessage = ({ data }) => {
    if (typeof data === 'string') reason = data;
    else if (!held) terminal.write(new Uint8Array(data), ack);
    else {
      held.push(new Uint8Array(data));
      ack();
    }
  };
  socket.onclose = () => onEnd(reason);
  terminal.onData(text => {
    if (text === '\x03' && !held) hold(5);
    send(new TextEncoder().encode(text));
  });
  terminal.onResize(size => send(JSON.stringify(size)));
  return socket;
}

function Shell({ replica }) {
  const [ended, setEnded] = useState(), socket = useRef();
  useEffect(() => () => socket.current?.close(), []);
  const start = ({ target }) => { socket.current = connect(target.contentWindow.terminal, replica, setEnded); };
  return html`
    ${ended && html`<${Notice} tone="warning"><${Prose} text=${capitalize(ended)} />.<//>`}
    <iframe key="frame" class="terminal" title="Terminal of ${replica}" src="terminal/frame.html" onLoad=${start} />`;
}

export function Terminal({ service: s }) {
  const cluster = useCluster(), [chosen, setChosen] = useState(), [shell, setShell] = useState();
  if (!cluster.may('deployer')) return html`<${Card}><${Empty}>A terminal needs the role deployer. Yours is ${cluster.caller.role}.<//><//>`;
  const running = s.replicas.filter(r => r.state === 'running' || r.state === 'starting');
  const replica = shell ?? (running.find(r => r.id === chosen) ?? running[0])?.id;
  if (!replica) return html`<${Card}><${Empty}>No replica is running.<//><//>`;
  return html`
    <${Card}>
      <header>
        ${shell ? html`<strong>${shell}</strong>` : html`
          <select aria-label="Replica" value=${replica} onInput=${e => setChosen(e.target.value)}>
            ${running.map(r => html`<option value=${r.id}>${r.id} on ${r.node}</option>`)}
          </select>`}
        <button class=${shell ? '' : 'primary'} onClick=${() => setShell(shell ? undefined : replica)}>${shell ? 'Close shell' : 'Open shell'}</button>
      </header>
      ${shell ? html`<${Shell} replica=${shell} />` : html`<${Empty}>The audit log records who opens a shell. It ends when you leave this page.<//>`}
    <//>
    <${Command} words=${['exec', '--app', s.app, '-it', replica, 'sh']} />`;
}
