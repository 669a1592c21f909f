// API tokens and webhooks. The API shows the secret of each only once.

import { call } from "./api.js";
import { h, update } from "./dom.js";
import { list } from "./list.js";
import { action, ask, attempt, confirm, heading, say, showLink } from "./parts.js";
import { report } from "./settings.js";
import { age, ago, count, date, minute, plural } from "./words.js";

const SCOPES = {
  read: "read: see everything except secrets and messages", accounts: "accounts: manage users and groups", rooms: "rooms: manage rooms",
  messages: "messages: send messages", content: "content: read messages", nodes: "nodes: drain and remove nodes",
  domains: "domains: add, limit and suspend tenants", support: "support: see logins and send reset links", logins: "logins: check passwords",
  requests: "requests: send XMPP requests as users",
};
const EVENTS = ["message", "message_sent", "room_message", "room_private_message", "joined", "left", "affiliation", "account", "group_member",
  "connected", "disconnected", "available", "unavailable", "presence", "subscription", "push_needed", "refused", "password_link"];

/** The page for one kind. `body` makes the request from the form, and `usage` says what to do with the secret. */
function page(main, { kind, title, intro, columns, cells, fields, body, usage, buttons, removal: [verb, effect] }) {
  const path = `/${kind}s`;
  async function remove(name) {
    const outcome = await confirm(`${verb} the ${kind} ${name}?`, effect, verb, "DELETE", `${path}/${encodeURIComponent(name)}`);
    if (outcome) report(outcome, `The ${kind} was removed.`);
    shown.refresh();
  }
  async function add() {
    const made = await ask({
      title: `Create a ${kind}`, button: "Create", work: (values) => call("POST", path, body(values)),
      fields: [{ label: "Name", name: "name", required: true, placeholder: "helpdesk", autocapitalize: "none" }, ...fields],
    });
    if (!made) return;
    report(made, `The ${kind} was created.`);
    shown.refresh();
    await showLink(`The secret of ${made.name}`, `Copy it now, because it cannot be shown again. ${usage}`, made.secret, "Secret");
  }
  const shown = list({
    path, key: `${kind}s`, id: "name", label: title, columns: ["Name", ...columns, ""], empty: `There is no ${kind} yet.`, live: true, paged: false,
    row: (one) => [
      h("th", { scope: "row", class: "long" }, one.name),
      cells(one).map((text) => h("td", { class: "long name" }, text)),
      h("td", { class: "actions" }, buttons?.(one.name, () => shown.refresh()), action("nodes", verb, () => remove(one.name), "danger", one.name)),
    ],
  });
  update(main, heading(title, action("nodes", `Create a ${kind}`, add, "main")), h("p", { class: "soft" }, intro), shown.body);
  return { look: shown.look, every: 3_000 };
}

export const tokens = (main) => page(main, {
  kind: "token", title: "API tokens", intro: "A program needs a token to use the API. Give each program its own, with only the scopes that it needs. A token that you create here works only while you are an administrator.",
  columns: ["Scopes", "Created"], cells: (one) => [one.scopes.join(", ") + (one.domain ? ` in ${one.domain}` : ""), `${date(one.created / 1000)} by ${one.author}${one.suspension ? `; suspended, because ${one.suspension}` : ""}`],
  fields: [
    { label: "Scopes", name: "scopes", choices: SCOPES, value: ["read"], hint: "Only the command line creates a token with all scopes." },
    { label: "Domain", name: "domain", autocapitalize: "none", hint: "Limits the token to this domain. Leave it empty for all domains." },
  ],
  body: (values) => ({ ...values, domain: values.domain || null }),
  usage: "The program sends it in the header Authorization: Bearer.",
  removal: ["Revoke", "Programs that use it are refused at once."],
});

async function replay(name) {
  const done = await ask({
    title: `Replay events to ${name}`, text: "Your service gets the events of this period again. Events are kept for a day.", button: "Replay",
    fields: [{ label: "From", name: "start", type: "datetime-local", required: true }, { label: "Until", name: "end", type: "datetime-local", hint: "Leave it empty for now." }],
    work: ({ start, end }) => call("POST", `/webhooks/${name}/replay`, { start: minute(start), end: end ? minute(end) : null }),
  });
  if (done) say(`${plural(done.events, "event")} will be sent again.`);
}

function test(name) {
  say("The test event is sent. Your service has 15 seconds to answer.");
  return attempt(() => call("POST", `/webhooks/${name}/test`), "Your service has accepted the test event.");
}

const delivery = ({ state, waiting, rejected, lag_seconds: lag }) => [
  h("strong", { class: state === "ok" ? "" : "error" }, state),
  waiting > 0 && h("div", null, `${count(waiting)} waiting, ${count(rejected)} rejected, lag ${age(lag)}`),
];

export const webhooks = (main) => page(main, {
  kind: "webhook", title: "Webhooks", intro: "A webhook sends events, such as messages and logins, to your own service. The page Settings changes an existing one.",
  columns: ["URL", "Events", "Addresses", "State", "Last error"],
  cells: (one) => [one.url, h("span", { class: "words" }, one.journal ? "journal" : one.events.join(", ")), one.addresses.join(", "), h("div", null, delivery(one)),
    one.error ? `${one.error.text} (${ago(one.error.at / 1000)})` : "none"],
  buttons: (name, refresh) => [
    action("nodes", "Test", () => test(name).then(refresh), "", name),
    action("nodes", "Replay", () => replay(name).then(refresh), "", name),
  ],
  fields: [
    { label: "URL", name: "url", type: "url", required: true, placeholder: "https://helpdesk.example.org/events" },
    { label: "Events", name: "events", choices: Object.fromEntries(EVENTS.map((name) => [name, name])), value: [] },
    { label: "Addresses", name: "addresses", required: true, hint: "Accounts, rooms or domains, separated by commas. * means all." },
  ],
  body: (values) => values,
  usage: "Your service checks the signature of each request with it.",
  removal: ["Remove", "Your service gets no further events."],
});
