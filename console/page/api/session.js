// Signs in, with the one-time link or with a token that the user enters.
//
// A session is `{ signIn, isSignedIn, error, server, namespace, seesAllNamespaces }`, where `signIn` is `link` or `token`.

import { isLoopback } from '../model/addresses.js';
import { grantOf } from '../model/applications.js';
import { request, setToken } from './client.js';

/** In `localStorage`, so that further tabs work. It is worthless once `naru console` has exited. */
const SESSION_KEY = 'naru.session';
/** In `sessionStorage`, which ends with the tab: this one is valid for the cluster itself. */
const TOKEN_KEY = 'naru.token';

/** The URL of the API server. Only a session from a link learns it. */
let server;

export async function resumeSession() {
  const link = /^#link=(\w+)$/.exec(location.hash)?.[1];
  if (location.hash.startsWith('#link=')) history.replaceState(null, '', '#/');
  const linkError = link && (await exchangeLink(link));
  try {
    setToken(localStorage.getItem(SESSION_KEY) ?? '');
    const session = JSON.parse(await request('session'));
    server = session.server;
    if (session.signIn === 'token') {
      const token = sessionStorage.getItem(TOKEN_KEY);
      return token ? await signInWithToken(token) : session;
    }
    return session.server ? await withRights(session) : { ...session, error: linkError };
  } catch (error) {
    return { signIn: 'link', error };
  }
}

/** Returns the error, if there is one. */
async function exchangeLink(link) {
  setToken(link);
  try {
    localStorage.setItem(SESSION_KEY, JSON.parse(await request('session', { method: 'POST' })).token);
  } catch (error) {
    return error;
  }
}

export async function signInWithToken(token) {
  if (!/^[!-~]+$/.test(token)) return signOut('token', new Error('a token has only letters, digits and punctuation'));
  setToken(token);
  sessionStorage.setItem(TOKEN_KEY, token);
  return withRights({ signIn: 'token', namespace: homeNamespace(token) ?? 'default' });
}

export function signOut(signIn, error) {
  setToken('');
  sessionStorage.removeItem(TOKEN_KEY);
  return { signIn, error };
}

async function withRights(session) {
  const error = await request('cluster/api/v1/pods?limit=1').then(() => undefined, (error) => error);
  if (error?.code === 401) return signOut(session.signIn, new Error('the cluster does not accept these credentials'));
  return { ...session, isSignedIn: true, seesAllNamespaces: error?.code !== 403 };
}

/** Only a hint for where to start. The token is not verified here. */
function homeNamespace(token) {
  try {
    const claims = JSON.parse(atob(token.split('.')[1].replaceAll('-', '+').replaceAll('_', '/')));
    return grantOf(claims.sub)?.namespace ?? /^system:serviceaccount:([^:]+):/.exec(claims.sub)?.[1];
  } catch {
    return undefined;
  }
}

/** Whether the browser seems to run on a host of the cluster. A forwarded port looks the same. */
export const isOnClusterHost = () => isLoopback(location.hostname) && (!server || isLoopback(server.replace(/:\d+$/, '')));
