// The session, requests to the API, and hooks that keep their results current.
import { useLayoutEffect, useState } from './lib/hooks.js';

/** Returns {token, name, command}, or null if this browser is not logged in. */
export const session = () => JSON.parse(localStorage.getItem('session'));

function setSession(value) {
  localStorage.setItem('session', JSON.stringify(value));
  dispatchEvent(new Event('storage')); // other tabs get this event from the browser
}

export async function logIn(code) {
  setSession(await (await send('/session', { method: 'POST' }, code)).json());
}

export async function logOut() {
  await send('/session', { method: 'DELETE' }).catch(() => {}); // a stopped console has no sessions
  setSession(null);
}

/** A template tag for URLs, which escapes the values. */
export const path = (parts, ...values) => String.raw({ raw: parts }, ...values.map(encodeURIComponent));
export const servicePath = s => path`/v1/apps/${s.app}/services/${s.name}`;

const notRunning = '`holdfast console` is not running, or cannot be reached';

function checkSession(status, token) {
  if (status === 401 && token === session()?.token) setSession(null);
}

async function send(url, options, token = session()?.token) {
  const response = await fetch(url, { ...options, headers: { Authorization: `Bearer ${token}` } }).catch(error => {
    throw new Error(error.name === 'TypeError' ? notRunning : 'the cluster does not respond');
  });
  if (response.ok) return response;
  checkSession(response.status, token);
  const problem = await response.json().catch(() => ({}));
  throw new Error(problem.errors?.[0]?.message ?? problem.detail ?? response.statusText);
}

/** Parses complete JSON lines. It throws the error with which a failed stream ends. */
function parseLines(text) {
  const values = text.split('\n').filter(Boolean).map(line => JSON.parse(line)), failure = values.at(-1)?.error;
  if (failure) throw Object.assign(new Error(failure.detail), { status: failure.status });
  return values;
}

export async function get(url, signal = new AbortController().signal) {
  const response = await send(url, { signal: AbortSignal.any([signal, AbortSignal.timeout(15000)]) });
  if (!response.headers.get('Content-Type').includes('ndjson')) return await response.json() ?? [];
  return parseLines(await response.text());
}

export async function post(url, body) {
  return (await send(url, { method: 'POST', body: JSON.stringify(body), signal: AbortSignal.timeout(30000) })).json();
}

/** Opens a WebSocket to the console, and sends hello with the session's token. */
export function openSocket(url, hello) {
  const socket = new WebSocket(location.origin.replace('http', 'ws') + url), token = session()?.token;
  socket.binaryType = 'arraybuffer';
  socket.onopen = () => socket.send(JSON.stringify({ ...hello, token }));
  return socket;
}

/**
 * Calls each with batches of a stream's values, until it returns true. request is a streamRequest of stream.go. It rejects if the
 * stream ends, or is silent for maxSilence milliseconds.
 */
export function follow(request, signal, each, maxSilence) {
  const socket = openSocket('/stream', request), decoder = new TextDecoder(), token = session()?.token;
  const { promise, resolve, reject } = Promise.withResolvers();
  const watch = delay => maxSilence && setTimeout(reject, delay, new Error('the cluster does not respond'));
  let rest = '', timer = watch(4 * maxSilence); // connecting may first try dead nodes
  socket.onclose = ({ wasClean }) => reject(new Error(wasClean ? 'the connection was lost' : notRunning));
  socket.onmessage = ({ data }) => {
    clearTimeout(timer);
    timer = watch(maxSilence);
    const text = decoder.decode(data, { stream: true }), end = text.lastIndexOf('\n') + 1;
    try {
      if (end && each(parseLines(rest + text.slice(0, end)))) resolve();
    } catch (error) {
      checkSession(error.status, token);
      reject(error);
    }
    rest = end ? text.slice(end) : rest + text;
  };
  signal.addEventListener('abort', resolve);
  return promise.finally(() => {
    signal.removeEventListener('abort', resolve);
    clearTimeout(timer);
    socket.close();
  });
}

/** Returns read(), and renders again when the window gets the event. */
export function useWindow(event, read) {
  const [, render] = useState();
  useLayoutEffect(() => {
    addEventListener(event, render);
    return () => removeEventListener(event, render);
  }, []);
  return read();
}

/**
 * Repeats load(signal, setData) with a pause in milliseconds, and returns {data, error, hidden}. A new key discards the data, and a
 * falsy key loads nothing. Hidden tabs load nothing either.
 */
export function useLoop(key, pause, load) {
  const [state, setState] = useState({});
  const hidden = useWindow('visibilitychange', () => document.hidden);
  useLayoutEffect(() => {
    if (!key) return;
    if (hidden) return setState(old => ({ ...old, hidden }));
    const stop = new AbortController(), { signal } = stop;
    (async () => {
      while (!signal.aborted) {
        await load(signal, data => signal.aborted || setState({ key, data }))
          .catch(error => signal.aborted || setState(old => ({ key, data: old.key === key ? old.data : undefined, error: error.message })));
        await new Promise(resume => setTimeout(resume, pause));
      }
    })();
    return () => stop.abort();
  }, [key, hidden]);
  return state.key === key ? state : {};
}

export const usePoll = (url, pause) => useLoop(url, pause, async (signal, setData) => setData(await get(url, signal)));
