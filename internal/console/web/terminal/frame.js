// Creates the xterm.js terminal that terminal.js, in the parent page, connects to a shell.
import { Terminal } from '../lib/xterm.js';
import { FitAddon } from '../lib/xterm-fit.js';

const terminal = new Terminal({
  fontSize: 13, fontFamily: 'ui-monospace, Menlo, Consolas, monospace', theme: { background: '#101218', foreground: '#e6e8ee' }, scrollback: 5000,
  linkHandler: { activate() {} }, // a container's output must not open pages
});
const fit = new FitAddon();
terminal.loadAddon(fit);
terminal.attachCustomKeyEventHandler(event => !(event.key === 'Tab' && event.shiftKey)); // lets the keyboard leave
terminal.open(document.body);
fit.fit();
addEventListener('resize', () => fit.fit());
terminal.focus();
window.terminal = terminal;
