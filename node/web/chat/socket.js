// A WebSocket that survives the death of its node. It resumes the session at another node (XEP-0198), and Converse.js notices nothing.
//
// The stream management of Converse.js hides the contacts during a reconnect, refuses to send, and resumes a session only once.

/** The address under which Converse.js opens this socket. */
export const ADDRESS = "ws://cluster.invalid";

const SM = "urn:xmpp:sm:3";
const STANZA_ERRORS = "urn:ietf:params:xml:ns:xmpp-stanzas";
/** How often an idle connection is checked. */
const CHECK_MS = 15_000;
/** How long a node may stay silent after a request. Then it counts as dead. */
const SILENCE_MS_MAX = 15_000;
/** The limit of the first pause before a new connection. Each failure doubles it. */
const PAUSE_MS_FIRST = 1_000;
/** The limit of all such pauses. */
const PAUSE_MS_MAX = 30_000;
/** Errors after which the session still exists. */
const TEMPORARY = "connection-timeout, internal-server-error, reset, resource-constraint, see-other-host, system-shutdown";

// queue: Web chat: reconnects | one connection | the nodes in turn | {PAUSE_MS_FIRST} to {PAUSE_MS_MAX}, with full jitter: from zero to the limit | An attempt ends after {SILENCE_MS_MAX} of silence.

const BrowserWebSocket = WebSocket;
const parse = (xml) => new DOMParser().parseFromString(xml, "text/xml").documentElement;
// One frame is one element (RFC 7395 §3.3.3).
const nameOf = (xml) => /^<([\w:]+)/.exec(xml)?.[1];
const isStanza = (xml) => ["iq", "message", "presence"].includes(nameOf(xml));

/** The connections that have failed since the last session began or resumed. The number outlasts a socket, because Converse.js replaces those. */
let failures = 0;

/** Waits with exponential backoff and full jitter, so that the users of a dead node do not return together. A new network ends the wait. */
function backOff() {
  const limit = Math.min(PAUSE_MS_FIRST * 2 ** (failures - 1), PAUSE_MS_MAX);
  return new Promise((resolve) => {
    const end = () => {
      removeEventListener("online", end);
      resolve();
    };
    addEventListener("online", end);
    setTimeout(end, Math.random() * limit);
  });
}

/**
 * Makes Converse.js use this socket. `others` are the WebSockets of other nodes. `inbound` and `outbound` rewrite the text of stanzas.
 * `lossText` is the error that the user sees at a message whose session was lost.
 * `onInterrupted` gets true when the connection is lost, and false when the interruption ends.
 * `onRefused` follows each failed login. It gets the element of the server: a SASL failure, or the error of the resource binding.
 */
export function installSocket(api, { others, ...hooks }) {
  const own = `${location.protocol === "https:" ? "wss" : "ws"}://${location.host}/xmpp-websocket`;
  const nodes = [own, ...others];
  let current;
  window.WebSocket = new Proxy(BrowserWebSocket, {
    construct: (_, [address, protocols]) =>
      address === ADDRESS ? (current = new ResumingSocket(nodes, api.connection.get(), hooks)) : new BrowserWebSocket(address, protocols),
  });
  // These checks replace the pings of Converse.js to the server, after which it would start a new session.
  api.settings.set("ping_interval", 0);
  setInterval(() => current?.check(), CHECK_MS);
  const ping = api.ping;
  api.ping = async (jid, timeout) => (jid ? ping(jid, timeout) : current?.check());
  // A reloaded page starts a new session. The server then keeps the unread messages of the old one.
  addEventListener("pagehide", () => current?.end());
  addEventListener("pageshow", ({ persisted }) => persisted && location.reload());
  addEventListener("beforeunload", (event) => current?.hasUnsentMessages && event.preventDefault());
}

/** The part of the WebSocket interface that Strophe.js uses. */
class ResumingSocket {
  readyState = BrowserWebSocket.CONNECTING;
  /** The addresses of all nodes. The first one is in use. */
  #nodes;
  #connection;
  #hooks;
  #socket;
  /** Whether stanzas are counted: from `<enable/>` on. */
  #isManaged = false;
  #isInterrupted = false;
  #resumptionId;
  #received = 0;
  #acknowledged = 0;
  #unacknowledged = [];
  #watchdog;

  constructor(nodes, connection, hooks) {
    [this.#nodes, this.#connection, this.#hooks] = [nodes, connection, hooks];
    if (!failures) this.#open(nodes.length);
    else backOff().then(() => this.readyState === BrowserWebSocket.CLOSED || this.#open(nodes.length));
  }

  get hasUnsentMessages() {
    return this.#isInterrupted && this.#unacknowledged.some((xml) => xml.includes("<body"));
  }

  send(text) {
    if (nameOf(text) === "close") return this.end();
    const xml = this.#hooks.outbound(text);
    const isCounted = this.#isManaged && isStanza(xml);
    if (isCounted) this.#unacknowledged.push(xml);
    if (this.#isInterrupted) return;
    this.#write(xml);
    if (isCounted) this.check();
  }

  /** Requests an acknowledgement. Without an answer the session moves to another node. */
  check() {
    if (this.#isManaged && this.#socket && !this.#isInterrupted) this.#request(`<r xmlns="${SM}"/>`);
  }

  /** Ends the session. */
  end() {
    if (this.#resumptionId && !this.#isInterrupted) this.#acknowledge();
    this.#resumptionId = undefined;
    this.#write('<close xmlns="urn:ietf:params:xml:ns:xmpp-framing"/>');
  }

  close() {
    if (this.readyState === BrowserWebSocket.CLOSED) return;
    this.readyState = BrowserWebSocket.CLOSED;
    this.#drop();
    this.#hooks.onInterrupted(false);
    this.onclose?.({ code: 1006 });
  }

  /** Opens the first connection at one of the next `count` nodes. */
  #open(count) {
    const socket = new BrowserWebSocket(this.#nodes[0], "xmpp");
    this.#use(socket);
    // A connection that is closed before it is open reports its end like a refused one.
    this.#watchdog = setTimeout(() => socket.close(), SILENCE_MS_MAX);
    socket.onclose = (event) => {
      this.#stopWatchdog();
      this.#nodes.push(this.#nodes.shift());
      if (count > 1) return this.#open(count - 1);
      failures += 1;
      this.onerror?.(event);
      this.close();
    };
    socket.onopen = () => {
      this.#stopWatchdog();
      this.#use(socket);
      this.readyState = BrowserWebSocket.OPEN;
      this.onopen?.();
    };
  }

  #use(socket) {
    this.#socket = Object.assign(socket, { onerror: null, onclose: () => this.#lost(), onmessage: ({ data }) => this.#receive(data) });
  }

  #drop() {
    this.#stopWatchdog();
    if (this.#socket) Object.assign(this.#socket, { onopen: null, onclose: null, onmessage: null }).close();
    this.#socket = undefined;
  }

  #write(xml) {
    if (this.#socket?.readyState === BrowserWebSocket.OPEN) this.#socket.send(xml);
  }

  #request(xml) {
    this.#write(xml);
    this.#watchdog ??= setTimeout(() => this.#lost(), SILENCE_MS_MAX);
  }

  #stopWatchdog() {
    clearTimeout(this.#watchdog);
    this.#watchdog = undefined;
  }

  #acknowledge() {
    this.#write(`<a xmlns="${SM}" h="${this.#received}"/>`);
  }

  #receive(xml) {
    this.#stopWatchdog();
    if (isStanza(xml)) {
      this.#received += 1;
      // The first stanza is the answer to the request for a resource.
      if (!this.#isManaged) this.#handleBinding(parse(xml));
    } else {
      const element = parse(xml);
      if (element.namespaceURI === SM) return this.#manage(element);
      const isError = element.localName === "error";
      if (isError && this.#resumptionId && element.querySelector(TEMPORARY)) return this.#lost();
      if (isError && element.querySelector(TEMPORARY)) failures += 1;
      if (isError || element.localName === "close") this.#abandon();
      if (element.localName === "failure") this.#hooks.onRefused(element);
    }
    this.onmessage?.({ data: this.#hooks.inbound(xml) });
  }

  /** The server refuses a resource, for example, while it imports or restores the account. */
  #handleBinding(answer) {
    if (answer.getAttribute("type") === "error") return this.#hooks.onRefused(answer);
    this.#write(`<enable xmlns="${SM}" resume="true"/>`);
    this.#isManaged = true;
  }

  /** Handles an element of stream management. */
  #manage(element) {
    const name = element.localName;
    if (element.hasAttribute("h")) {
      const handled = Number(element.getAttribute("h"));
      this.#unacknowledged.splice(0, handled - this.#acknowledged);
      this.#acknowledged = handled;
    }
    if (name === "r") {
      this.#acknowledge();
    } else if (name === "enabled") {
      [this.#resumptionId, this.#received, failures] = [element.getAttribute("id"), 0, 0];
    } else if (name === "resumed") {
      [this.#isInterrupted, failures] = [false, 0];
      this.#unacknowledged.forEach((xml) => this.#write(xml));
      this.check();
      this.#hooks.onInterrupted(false);
    } else if (name === "failed") {
      if (!element.querySelector(TEMPORARY)) this.#resumptionId = undefined;
      this.#lost();
    }
  }

  /** Resumes the session at the next node. If that is impossible, Converse.js starts a new session. */
  async #lost() {
    this.#drop();
    failures += 1;
    if (!this.#resumptionId) {
      this.#abandon();
      return this.close();
    }
    this.#isInterrupted = true;
    this.#hooks.onInterrupted(true);
    await backOff();
    if (this.readyState === BrowserWebSocket.CLOSED) return;
    this.#nodes.push(this.#nodes.shift());
    const { socket, isRefused } = await logIn(this.#nodes[0], this.#connection);
    if (this.readyState === BrowserWebSocket.CLOSED) return socket?.close();
    if (isRefused) this.#resumptionId = undefined;
    if (!socket) return this.#lost();
    this.#use(socket);
    this.#request(`<resume xmlns="${SM}" h="${this.#received}" previd="${this.#resumptionId}"/>`);
  }

  /** Forgets the session. Each message that the server has not acknowledged gets an error, which the user sees. */
  #abandon() {
    this.#resumptionId = undefined;
    for (const message of this.#unacknowledged.splice(0).map(parse).filter((stanza) => stanza.matches("message:has(> body)"))) {
      const error = converse.env.stx`
        <message xmlns="jabber:client" type="error" id="${message.id}" from="${message.getAttribute("to")}" to="${this.#connection.jid}">
          <error type="wait">
            <recipient-unavailable xmlns="${STANZA_ERRORS}"/>
            <text xmlns="${STANZA_ERRORS}">${this.#hooks.lossText}</text>
          </error>
        </message>`;
      this.onmessage?.({ data: error.toString() });
    }
  }
}

/** Authenticates at a node. Yields the `socket` before resource binding, or `isRefused` if the credentials are wrong. */
function logIn(address, { jid, pass }) {
  const { Connection, Status } = converse.env.Strophe;
  const connection = new Connection(address, { explicitResourceBinding: true });
  return new Promise((resolve) => {
    const finish = (result) => {
      clearTimeout(timer);
      const { socket } = connection._proto;
      // Strophe.js must not use the socket any more.
      Object.assign(connection, { connected: false, connect_callback: null });
      connection._proto.socket = null;
      if (socket) Object.assign(socket, { onopen: null, onerror: null, onclose: null, onmessage: null });
      if (!result.socket) socket?.close();
      resolve(result);
    };
    const timer = setTimeout(() => finish({}), SILENCE_MS_MAX);
    connection.connect(jid, pass, (status, _, failure) => {
      if (status === Status.BINDREQUIRED) finish({ socket: connection._proto.socket });
      else if (status === Status.AUTHFAIL) finish({ isRefused: !failure?.querySelector("temporary-auth-failure") });
      else if (status === Status.CONNFAIL || status === Status.DISCONNECTED) finish({});
    });
  });
}
