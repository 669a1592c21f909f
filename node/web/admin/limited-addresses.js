// The IP addresses that have reached a limit on any node, and their release.

import { call, get } from "./api.js";
import { h, update } from "./dom.js";
import { action, attempt, table } from "./parts.js";

/** The reason for each limit. Those of HTTP have no key in `[limits]`. */
const REASONS = {
  connections_per_address_max: "Too many connections without a login",
  connections_per_address_per_second_max: "Too many new connections in a second",
  failures_per_address_max: "Too many failed logins",
  failures_per_account_max: "Too many failed logins to one account",
  failures_from_new_addresses_max: "Too many failed logins to one account from new addresses",
  registrations_per_address_max: "Too many new accounts",
  http_connections: "Too many connections to an HTTP listener",
  http_input: "Too much input to an HTTP listener, from the address or its network",
};

/** Draws the section into `parent`, and returns the function that refreshes it. */
export function limitedAddresses(parent) {
  const release = (address) =>
    attempt(() => call("DELETE", `/limited-addresses/${encodeURIComponent(address)}`), `${address} was released.`).then(look);

  const row = ({ address, limit, account, nodes }) => h("tr", { "data-key": `${address} ${limit} ${account}` },
    h("th", { scope: "row" }, address.includes(":") ? `${address}/64` : address),
    h("td", { class: "wide" }, REASONS[limit] ?? limit, h("br"), h("small", null, limit.startsWith("http_") ? limit : `limits.${limit}`)),
    h("td", { class: "wide" }, account ? h("bdi", null, account) : "–"),
    h("td", null, nodes.join(", ")),
    h("td", { class: "actions" }, action("nodes", "Release", () => release(address), "", address)));

  const content = ({ addresses, unanswered }) => [
    unanswered.length > 0 && h("p", { class: "error", "data-key": "unanswered" }, `The list is incomplete: no answer from ${unanswered.join(", ")}.`),
    addresses.length > 0
      ? table("Limited IP addresses", ["IP address", "Reason", "Account", "Nodes", ""], addresses.map(row))
      : h("p", { class: "empty" }, "No limit has delayed or refused an address in the last minute."),
  ];

  // The rest of the page must work while this list is unavailable.
  const failure = (error) => (error.status === 503 ? h("p", { class: "error" }, error.message) : Promise.reject(error));

  async function look() {
    const shown = await get("/limited-addresses").then(content, failure);

    update(parent,
      h("h2", null, "Limited IP addresses"),
      h("p", { class: "soft" }, "If many users share an address, as behind a carrier's NAT, add its network to ",
        h("a", { href: "#/settings/limits" }, "Shared networks"), " (", h("code", null, "limits.shared_networks"),
        "). Each address there gets 20 times the limits."),
      shown);
  }
  return look;
}
