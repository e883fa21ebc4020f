// The dialog that confirms and runs an action of actions.js.
import { createContext } from './lib/preact.js';
import { useContext, useEffect, useLayoutEffect, useRef, useState } from './lib/hooks.js';
import { session } from './api.js';
import { useCluster } from './cluster.js';
import { html, Notice, Prose } from './ui.js';

/** Its value is a function that opens the dialog of an action. */
export const OpenAction = createContext();

export function ActionButton({ action }) {
  const cluster = useCluster(), open = useContext(OpenAction);
  return cluster.may(action.role) && html`<button disabled=${!cluster.live} onClick=${() => open(action)}>${action.verb}…</button>`;
}

export function Modal({ title, onClose, children }) {
  const dialog = useRef();
  useLayoutEffect(() => dialog.current.showModal(), []);
  return html`<dialog ref=${dialog} aria-labelledby="dialog-title" onClose=${onClose}><h2 id="dialog-title">${title}</h2>${children}</dialog>`;
}

export const closeModal = event => event.target.closest('dialog').close();

const quote = word => /^[\w=.:/@-]+$/.test(word) ? word : `'${word.replace(/\p{Cc}/gu, '?').replaceAll("'", "'\\''")}'`;

/** Shows the CLI command with these arguments. */
export function Command({ words }) {
  const text = [session()?.command, ...words.map(String).map(quote)].join(' ');
  const [copied, setCopied] = useState();
  const copy = () => navigator.clipboard.writeText(text).then(() => setCopied(text));
  return html`<div class="command"><code>${text}</code><button type="button" onClick=${copy}>${copied === text ? 'Copied' : 'Copy'}</button></div>`;
}

function Field({ field: { label, options, min, max }, value, onInput }) {
  return html`<label>${label}${options
    ? html`<select value=${value} onInput=${onInput}>${options.map(o => html`<option>${o}</option>`)}</select>`
    : html`<input type="number" required min=${min} max=${max} value=${value} onInput=${onInput} />`}</label>`;
}

export function ActionDialog({ action, onClose, onDone }) {
  const { live } = useCluster();
  const [value, setValue] = useState(action.field?.value);
  const [preview, setPreview] = useState();
  const [run, setRun] = useState({});
  const [typed, setTyped] = useState('');
  useEffect(() => {
    let current = true;
    const show = result => current && setPreview({ ...result, value });
    if (value !== '') action.preview(value).then(show, error => show({ error: error.message }));
    return () => { current = false; };
  }, [value]);

  const shown = preview?.value === value ? preview : undefined;
  const error = run.error ?? shown?.error ?? (!live && 'the cluster cannot be changed while it is unreachable or has no quorum');
  const ready = live && shown && !shown.error && !run.busy && (!shown.harmful || typed === action.name);
  async function submit(event) {
    event.preventDefault();
    setRun({ busy: true });
    try {
      const latest = await action.preview(value);
      if (latest.gist !== shown.gist || latest.harmful !== shown.harmful) {
        setPreview({ ...latest, value });
        throw new Error('the cluster has changed, so nothing was done: review the new plan');
      }
      if (!event.target.isConnected) return; // cancelled
      const result = await action.run(value);
      closeModal(event);
      onDone(result);
    } catch (failure) {
      setRun({ error: failure.message });
      if (!event.target.isConnected) onDone({ error: failure.message }); // the dialog was closed meanwhile
    }
  }
  return html`
    <${Modal} title="${action.verb} ${action.name}" onClose=${onClose}><form onSubmit=${submit}>
      <p class="muted">${action.help}</p>
      ${action.field && html`<${Field} field=${action.field} value=${value} onInput=${e => { setValue(e.target.value); setRun({}); }} />`}
      ${!shown?.error && html`<div class="preview" role="group" aria-label="What will happen" tabindex="0">${shown?.view ?? 'Planning…'}</div>`}
      ${error && html`<${Notice} tone="critical"><${Prose} text=${error} /><//>`}
      ${shown?.harmful && html`
        <label><span>This can lose data or interrupt service. Type <strong>${action.name}</strong> to confirm.</span>
          <input autocomplete="off" value=${typed} onInput=${e => setTyped(e.target.value)} /></label>`}
      ${!shown?.error && html`<${Command} words=${action.command(value, shown?.harmful)} />`}
      <footer>
        <button type="button" onClick=${closeModal}>Cancel</button>
        <button type="submit" class=${shown?.harmful ? 'danger' : 'primary'} disabled=${!ready}>${run.busy ? 'Working…' : action.verb}</button>
      </footer>
    </form><//>`;
}
