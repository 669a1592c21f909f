// Requests to the API of the node that served the page; and another node, if that one is gone.

export const session = { name: null, scopes: [], cluster: false, site: null, sites: [], csrf: null, domains: [], development: false, others: [] };

/** Whether the logged-in administrator has a scope. */
export const may = (scope) => session.scopes.includes(scope);

/** A request that was not done: `status` 0 means that no node answered. */
export class Refused extends Error {
  constructor(status, message, totp) {
    super(message);
    this.status = status;
    this.totp = totp;
  }
}

export async function call(method, path, body) {
  const headers = { "content-type": "application/json" };
  if (session.csrf) headers["x-csrf-token"] = session.csrf;
  let answer;
  try {
    const signal = AbortSignal.timeout(15_000);
    answer = await fetch(`/api/v1${path}`, { method, headers, body: body && JSON.stringify(body), signal });
  } catch {
    throw new Refused(0, "The node is unavailable.");
  }
  const content = await answer.json().catch(() => ({}));
  if (!answer.ok) throw new Refused(answer.status, sentence(content.error ?? `The node answered with status ${answer.status}`), content.totp);
  return content;
}

/** A key or an address at the start keeps its case. */
const sentence = (text) => text.replace(/^[a-z](?=[a-z]*[ :,])/, (first) => first.toUpperCase()) + (/[.!?]$/.test(text) ? "" : ".");

/** The limit of the first pause after a failed request. Each further failure doubles it. */
const PAUSE_MS_FIRST = 1_000;
/** The limit of all such pauses. */
const PAUSE_MS_MAX = 30_000;

/** The pause after this number of failures, in milliseconds: exponential backoff with full jitter. */
export const pauseAfter = (failures) => Math.random() * Math.min(PAUSE_MS_FIRST * 2 ** (failures - 1), PAUSE_MS_MAX);

// queue: Dashboard: refreshes of a page | one request | – | {PAUSE_MS_FIRST} to {PAUSE_MS_MAX}, with full jitter: from zero to the limit | The page moves to a node that answers.
export const get = (path) => call("GET", path);

export async function whoAmI() {
  Object.assign(session, await get("/session"));
}

export async function logIn(jid, password, code) {
  Object.assign(session, await call("POST", "/session", { jid, password, code }));
}

export async function logOut() {
  await call("DELETE", "/session");
  Object.assign(session, { name: null, scopes: [], csrf: null });
}

/** Moves the page to an available node. The session is valid there too, if that node has the same host name. */
export async function moveOn() {
  for (const other of session.others) {
    try {
      await fetch(`${other}/live`, { mode: "no-cors", signal: AbortSignal.timeout(1_000) });
      location.replace(`${other}/admin${location.hash}`);
      return true;
    } catch { /* This one does not answer either. */ }
  }
  return false;
}
