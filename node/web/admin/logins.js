// The recent logins of an account and their failures, from all nodes.

import { get, may } from "./api.js";
import { h, update } from "./dom.js";
import { oneLine, table } from "./parts.js";
import { clock, count, date } from "./words.js";

const row = (login) => h("tr", null,
  h("th", { scope: "row", title: clock(login.at) }, date(login.at / 1000)),
  h("td", { class: login.failure ? "wide bad" : "wide" }, login.failure ?? "logged in",
    login.count > 1 && h("small", null, `${count(login.count)} times since ${clock(login.since)}`)),
  h("td", null, login.address),
  h("td", null, login.node),
  h("td", null, login.transport, h("small", null, login.mechanism)),
  oneLine(login.client ?? login.resource));

/** The page of an account, followed by its logins. They are shown also if the account is unknown or the store is unavailable. */
export function withLogins(main, jid, page) {
  const [account, logins] = [h("div"), h("div")];
  const shown = page(account, jid);
  main.append(account, logins);

  async function lookAtLogins() {
    const { logins: all, missing } = await get(`/accounts/${encodeURIComponent(jid)}/logins`);
    update(logins,
      h("h2", null, "Recent logins"),
      may("accounts") && h("p", null, h("a", { href: `#/trace/${encodeURIComponent(jid)}` }, "Trace the stanzas of this account")),
      h("p", null, h("a", { href: `#/delivery/${encodeURIComponent(jid)}` }, "Show the delivery status of its messages")),
      missing.length > 0 && h("p", { class: "error" }, `No answer from ${missing.join(", ")}. Some records may be missing.`),
      all.length
        ? table("Recent logins", ["Time", "Result", "IP address", "Node", "Connection", "Client"], all.map(row))
        : h("p", { class: "soft" }, "No recent login has named this account."));
  }

  async function lookAtAccount() {
    try {
      await shown.look();
    } catch (error) {
      if (error.status !== 404 && error.status < 500) throw error;
      update(account, h("h1", null, jid), h("p", { class: "error", role: "alert" }, error.message));
    }
  }

  return { ...shown, look: () => Promise.all([lookAtLogins(), lookAtAccount()]) };
}
