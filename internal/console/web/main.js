// Login, navigation, and the state of the connection.
import { render } from './lib/preact.js';
import { useEffect, useErrorBoundary, useState } from './lib/hooks.js';
import { logIn, logOut, session, useWindow } from './api.js';
import { Cluster, useLiveCluster } from './cluster.js';
import { ActionDialog, closeModal, Modal, OpenAction } from './dialog.js';
import { Badge, capitalize, clock, duration, Empty, html, Notice, Prose, route } from './ui.js';
import { Audit, Events } from './pages/activity.js';
import { Overview } from './pages/overview.js';

/** Returns a component that loads its module when it is first shown, so that the overview does not wait for it. */
const lazy = (module, name) => props => {
  const [loaded, setLoaded] = useState();
  useEffect(() => { import(module).then(setLoaded, setLoaded); }, []);
  if (loaded instanceof Error) throw loaded;
  return loaded && html`<${loaded[name]} ...${props} />`;
};
const Service = lazy('./pages/service.js', 'Service'), Services = lazy('./pages/service.js', 'Services'), State = lazy('./pages/state.js', 'State');

const sections = [
  { name: '', title: 'Overview', key: 'o' }, { name: 'services', title: 'Services', key: 's' }, { name: 'state', title: 'State', key: 't' },
  { name: 'events', title: 'Events', key: 'e' }, { name: 'audit', title: 'Audit log', key: 'a' },
];

function Page({ parts: [section = '', ...rest], drill, onDrillClose }) {
  const [error] = useErrorBoundary(error => reportError(error));
  if (error) return html`<${Notice} tone="critical" title="This page failed to display:">${error.message}. Reload to try again.<//>`;
  switch (section) {
    case '': case 'nodes': return html`<${Overview} selected=${rest[0]} drill=${drill} onDrillClose=${onDrillClose} />`;
    case 'services': return rest.length ? html`<${Service} app=${rest[0]} name=${rest[1]} tab=${rest[2]} />` : html`<${Services} />`;
    case 'state': return html`<${State} />`;
    case 'events': return html`<${Events} />`;
    case 'audit': return html`<${Audit} />`;
    default: return html`<h1>Page not found</h1><${Empty}>Go to the <a href="#/">overview</a>.<//>`;
  }
}

function ConnectionNotice({ cluster, error }) {
  if (error) {
    return html`<${Notice} tone="critical" title="Disconnected.">
      <${Prose} text=${capitalize(error)} />. ${cluster && `This page shows the state at ${clock(cluster.time)}.`} Retrying…<//>`;
  }
  if (cluster?.stale) {
    const { ageSeconds } = cluster.stale;
    return html`<${Notice} tone="critical" title="No quorum.">
      Node ${cluster.node} cannot reach a majority of the members. Its state is ${ageSeconds < 0 ? 'unknown' : `${duration(ageSeconds)} old`}, and
      ${' '}nothing can be changed. Run <code>holdfast cluster status</code> for the next steps.<//>`;
  }
  return cluster?.nodes.find(n => n.name === cluster.node)?.role === 'worker' && html`
    <${Notice} tone="warning" title="Partial view.">Node ${cluster.node} is a worker. Open the console on a member for history and actions.<//>`;
}

function connectionState(cluster, error) {
  if (error || cluster?.stale) return { tone: 'critical', text: error ? 'Disconnected' : 'No quorum' };
  return cluster?.live ? { tone: 'good', text: 'Live' } : { text: 'Connecting' };
}

const prefersDark = matchMedia('(prefers-color-scheme: dark)');

function applyTheme() {
  document.documentElement.dataset.theme = localStorage.getItem('theme') ?? (prefersDark.matches ? 'dark' : 'light');
  dispatchEvent(new Event('theme'));
}

function toggleTheme() {
  localStorage.setItem('theme', document.documentElement.dataset.theme === 'dark' ? 'light' : 'dark');
  applyTheme();
}

function useShortcuts(showHelp) {
  useEffect(() => {
    let previous;
    function onKey(event) {
      if (event.ctrlKey || event.metaKey || event.altKey || event.target.closest('input, select, dialog')) return;
      const section = previous === 'g' && sections.find(s => s.key === event.key);
      previous = event.key;
      if (section) location.hash = `/${section.name}`;
      else if (event.key === '/') document.querySelector('[type=search]')?.focus();
      else if (event.key === '?') showHelp();
      else if (event.key === 'Escape' && route().parts[0] === 'nodes') location.hash = '/';
      else return;
      event.preventDefault();
    }
    addEventListener('keydown', onKey);
    return () => removeEventListener('keydown', onKey);
  }, []);
}

const Shortcuts = ({ onClose }) => html`
  <${Modal} title="Keyboard shortcuts" onClose=${onClose}>
    <dl>
      ${sections.map(s => html`<dt><kbd>g</kbd> <kbd>${s.key}</kbd></dt><dd>${s.title}</dd>`)}
      <dt><kbd>/</kbd></dt><dd>Search this page</dd>
      <dt><kbd>Esc</kbd></dt><dd>Close a dialog or a node</dd>
      <dt><kbd>Shift</kbd> <kbd>Tab</kbd></dt><dd>Leave the terminal</dd>
    </dl>
    <footer><button onClick=${closeModal}>Close</button></footer>
  <//>`;

/** Reports an action's result. One with an error or notes stays until it is dismissed. */
function Toast({ result, onClose }) {
  const { title, error, notes = [] } = result;
  useEffect(() => {
    const timer = !error && !notes.length && setTimeout(onClose, 4000);
    return () => clearTimeout(timer);
  }, [result]);
  return html`<div class="toast row">
    <div><strong>${title}:</strong> ${error ?? 'requested'}${notes.map(n => html`<p>${n.what}${n.reason && `: ${n.reason}`}</p>`)}</div>
    <button onClick=${onClose}>Dismiss</button>
  </div>`;
}

function Console({ name }) {
  const { data: cluster, error } = useLiveCluster();
  const { parts } = useWindow('hashchange', route);
  const [action, setAction] = useState(), [result, setResult] = useState(), [drill, setDrill] = useState(), [help, setHelp] = useState();
  useShortcuts(() => setHelp(true));
  const section = parts[0] === 'nodes' ? '' : parts[0] ?? '';
  document.title = `${parts.slice(1, 3).join('/') || capitalize(section || 'overview')} · ${name} · Holdfast`;
  const done = outcome => outcome.drill ? setDrill(outcome.drill) : setResult({ ...outcome, title: `${action.verb} ${action.name}` });
  return html`
    <${Cluster.Provider} value=${cluster}><${OpenAction.Provider} value=${setAction}>
      <header class="top">
        <a class="brand" href="#/"><img src="icon.svg" alt="" />Holdfast<span class="muted">${name}</span></a>
        <nav aria-label="Main" class="tabs">${sections.map(s => html`<a href="#/${s.name}" aria-current=${s.name === section && 'page'}>${s.title}</a>`)}</nav>
        <div class="tools">
          <${Badge} ...${connectionState(cluster, error)} />
          <span class="muted wide">${cluster && `${cluster.caller.who} · ${cluster.caller.role}`}</span>
          <button class="plain wide" aria-label="Keyboard shortcuts" onClick=${() => setHelp(true)}>?</button>
          <button class="plain" aria-label="Switch between light and dark" onClick=${toggleTheme}><i class="theme-icon" /></button>
          <button class="plain" onClick=${logOut}>Log out</button>
        </div>
      </header>
      <main>
        <${ConnectionNotice} cluster=${cluster} error=${error} />
        ${cluster
          ? html`<div class="page ${cluster.live ? '' : 'stale'}"><${Page} key=${section} parts=${parts} drill=${drill} onDrillClose=${() => setDrill()} /></div>`
          : html`<h1 class="empty">Connecting to ${name}…</h1>`}
        ${action && html`<${ActionDialog} action=${action} onClose=${() => setAction()} onDone=${done} />`}
        ${help && html`<${Shortcuts} onClose=${() => setHelp()} />`}
        <div role="status">${result && html`<${Toast} result=${result} onClose=${() => setResult()} />`}</div>
      </main>
    <//><//>`;
}

function App({ loginError }) {
  const current = useWindow('storage', session);
  return current ? html`<${Console} name=${current.name} />` : html`
    <main class="login">
      <img src="icon.svg" alt="" />
      <h1>Log in to Holdfast</h1>
      ${loginError && html`<${Notice} tone="warning"><${Prose} text=${capitalize(loginError)} />.<//>`}
      <p class="muted">Run <code>holdfast console</code> and open the link that it prints. If it is already running, press Enter there for a new link.</p>
    </main>`;
}

/** Uses the login code in the address, if there is one, and shows the app. */
async function start() {
  const [, code, page] = location.hash.match(/^#login=(\w+)(.*)/) ?? [];
  let loginError;
  if (code) {
    history.replaceState(null, '', `#${page || '/'}`);
    await logIn(code).catch(error => { loginError = error.message; });
  }
  render(html`<${App} loginError=${loginError} />`, document.getElementById('app'));
}

prefersDark.addEventListener('change', applyTheme);
addEventListener('hashchange', () => location.hash.startsWith('#login=') && start());
applyTheme();
start();
