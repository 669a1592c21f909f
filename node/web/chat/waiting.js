// Marks the user's messages that wait for another site.
//
// A ping follows the messages to their recipient. While the link is down, the server refuses the ping and names the site.

import { text } from "./texts.js";

const CHECK_MS = 3_000;
const PING_MS_MAX = 10_000;
const MUSTER_ERRORS = "muster:errors:0";

/** The site that a stanza error names as unreachable. */
const unreachableSite = (error) => error?.getElementsByTagNameNS(MUSTER_ERRORS, "site-unreachable")[0]?.getAttribute("site");

/** `hosts` are the domains and services of this server. */
export function markWaitingMessages({ api, state }, hosts) {
  const { html, stx, Strophe } = converse.env;
  const isOpen = (message) => message.get("in_transit") && !message.get("received") && !message.get("error");
  const checking = new Set();

  async function check(chat) {
    const messages = chat.messages?.filter(isOpen) ?? [];
    if (!messages.length || checking.has(chat) || !api.connection.connected()) return;
    checking.add(chat);
    const ping = stx`<iq xmlns="jabber:client" type="get" to="${chat.get("jid")}"><ping xmlns="urn:xmpp:ping"/></iq>`;
    const answer = await api.sendIQ(ping, PING_MS_MAX, false).catch(() => null);
    checking.delete(chat);
    const error = answer?.querySelector('error[type="wait"]');
    const site = unreachableSite(error);
    if (site || (answer && !error)) messages.forEach((message) => message.collection && message.save({ in_transit: Boolean(site), awaited_site: site }));
  }

  api.listen.on("createMessageStanza", (chat, data) => {
    const host = Strophe.getDomainFromJid(chat.get("jid"));
    if (hosts.includes(host) || host === api.connection.get().domain) data.message.save("in_transit", true);
    return data;
  });
  setInterval(() => state.chatboxes?.forEach(check), CHECK_MS);

  const view = api.elements.registry["converse-chat-message"].prototype;
  const { renderMessageText } = view;
  view.renderMessageText = function () {
    const site = isOpen(this.model) && this.model.get("awaited_site");
    const status = text("Waiting for the site {site}. It will be delivered when the connection returns.", { site });
    const mark = html`<div class="waiting" role="status">${status}</div>`;
    return html`${renderMessageText.call(this)}${site ? mark : ""}`;
  };
}
