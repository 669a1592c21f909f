// The settings of the cluster with their revisions, and the settings of the nodes.

import { call, get, may } from "./api.js";
import { h, update } from "./dom.js";
import { action, ask, heading, say, table, views } from "./parts.js";
import { date } from "./words.js";

/** A value as the API accepts it in text. */
const asText = (value) => (typeof value === "string" ? value : JSON.stringify(value));
const written = (value) => (value === null ? "none" : asText(value) || "empty");

/** The value of a setting. A size has the largest unit that keeps it exact. */
function withUnit({ key, value }) {
  const units = Object.entries({ GB: 1e9, GiB: 2 ** 30, MB: 1e6, MiB: 2 ** 20, KiB: 2 ** 10 });
  const unit = /bytes\w*$/.test(key) && value > 0 && units.find(([, size]) => value % size === 0);
  return unit ? `${value / unit[1]}${unit[0]}` : value;
}

const head = (view, ...buttons) => [
  heading("Settings", buttons),
  views("Settings", `#/settings${view}`, ["#/settings", "Cluster"], ["#/settings/history", "History"], ["#/settings/nodes", "Nodes"]),
];

export const settings = (main, view) => (view === "history" ? history : view === "nodes" ? ofNodes : ofCluster)(main);

/** Reports the outcome of a change, with the nodes that do not use it. */
export function report({ failed, changes, warnings }, done) {
  if (failed.length) say(`The change is stored, but not every node uses it: ${failed.join("; ")}`, "bad");
  else if (warnings?.length) say(`The change is stored, but ${warnings.join("; ")}.`, "bad");
  else say(changes?.length === 0 ? "Nothing has changed." : done);
}

/** A searchable list of settings by section. `values` draws one setting, and `isAll` also shows those that are not set. */
function catalogue(main, { path, top, intro, isSet, isAll, values }) {
  let seen = null;
  const search = h("input", { type: "search", placeholder: "Find a setting", "aria-label": "Find a setting", autocomplete: "off", spellcheck: "false", oninput: draw });
  const everything = h("input", { type: "checkbox", checked: isAll, onchange: draw });
  const [notes, body] = [h("div"), h("div")];
  /** `listener.0` becomes `listener 1`. */
  const title = (name) => name.replace(/\.(\d+)$/, (_, index) => ` ${Number(index) + 1}`);

  function draw() {
    const wanted = search.value.trim().toLowerCase();
    const shown = seen.settings.filter((one) => `${one.key} ${one.description ?? ""}`.toLowerCase().includes(wanted) && (everything.checked || wanted || isSet(one)));
    const sections = Map.groupBy(shown, ({ key }) => key.slice(0, key.lastIndexOf(".")));
    const entry = (one) => h("div", { "data-key": one.key },
      h("dt", null, one.key.split(".").at(-1), one.description && h("small", null, one.description)), values(one, seen));
    update(notes, h("p", { class: "soft" }, intro(seen)), h("ul", { class: "warnings" }, seen.notes?.map((note) => h("li", null, note))));
    update(body, shown.length
      ? [...sections].map(([name, entries]) => h("section", { "data-key": name }, h("h2", null, title(name)), h("dl", { class: "settings" }, entries.map(entry))))
      : h("p", { class: "empty" }, wanted ? `No setting matches “${wanted}”.` : "All settings have their defaults."));
  }

  update(main, top, notes, h("div", { class: "tools" }, search, h("label", { class: "check" }, everything, "show defaults")), body);
  async function look() {
    seen = await get(path);
    draw();
  }
  return { look, every: 10_000 };
}

/** The changes in lines of the form `key = value`. */
const parseChanges = (text) => Object.fromEntries(text.split("\n").filter((line) => line.trim()).map((line) => {
  const [, key, value] = line.match(/^\s*([^\s=]+)\s*=\s*(.*?)\s*$/) ?? [];
  if (!key) throw new Error("Each line needs the form key = value.");
  return [key, value.replace(/^"(.*)"$/, "$1") || null];
}));

function ofCluster(main) {
  /** With a revision, the API refuses the change if somebody else has changed a setting meanwhile. */
  async function edit(dialog, changes, revision) {
    const outcome = await ask({ button: "Save", ...dialog, work: (values) => call("PATCH", "/settings", { changes: changes(values), revision }) });
    if (outcome) report(outcome, `Revision ${outcome.revision} is in use on all nodes.`);
    await page.look();
  }

  const change = (one, revision) => edit({
    title: one.key, text: one.description,
    fields: [{
      label: one.is_secret ? "New secret" : "Value", name: "value", spellcheck: "false", required: one.is_secret, rows: one.is_secret && 3,
      value: one.is_secret || one.value === null ? "" : asText(withUnit(one)), options: typeof one.value === "boolean" && { true: "true", false: "false" },
      hint: !one.is_secret && `Default: ${written(one.default)}.${/bytes|seconds|days/.test(one.key) ? " You can write a unit, as in 50MB or 10m." : ""}`,
    }],
  }, ({ value }) => ({ [one.key]: value }), revision);

  const reset = (one, revision) =>
    edit({ title: `Reset ${one.key}?`, text: `The default is ${written(one.default)}.`, button: "Reset" }, () => ({ [one.key]: null }), revision);

  const changeSeveral = () => edit({
    title: "Add or change settings", text: "Use this for keys that need each other, such as those of a directory. They are checked together.",
    fields: [{
      label: "One setting on each line", name: "lines", rows: 7, required: true, spellcheck: "false", hint: "A key without a value is removed.",
      placeholder: "domain.accounts.ldap.urls = ldaps://ldap.example.org\ndomain.accounts.ldap.base = dc=example,dc=org",
    }],
  }, ({ lines }) => parseChanges(lines));

  const isSet = ({ source }) => source !== "default";
  const page = catalogue(main, {
    path: "/settings", top: head("", action("nodes", "Add or change settings", changeSeveral)), isSet, isAll: true,
    intro: () => "All nodes share these settings. A change needs no restart, and you can undo it in the history.",
    values: (one, { revision }) => h("dd", null,
      h("span", null, h("code", null, written(withUnit(one))), " ", isSet(one) ? h("span", { class: "badge" }, `revision ${one.revision}`) : h("small", null, "default")),
      may("nodes") && h("span", { class: "buttons" },
        isSet(one) && action("nodes", "Reset", () => reset(one, revision), "quiet", one.key),
        action("nodes", "Change", () => change(one, revision), "", one.key))),
  });
  return page;
}

function ofNodes(main) {
  const source = ({ source, place }) => (place ? `${source}, ${place}` : source);
  return catalogue(main, {
    path: "/cluster/settings", top: head("/nodes"), isSet: ({ values }) => values.some(({ source }) => source !== "default"),
    intro: ({ files }) => ["A node needs these settings to start. To change one, edit ",
      [...new Set(Object.values(files))].map((file, index) => [index ? ", " : "", h("code", null, file)]), " and restart the node."],
    values: ({ values }) => values.map((of, index) => h("dd", { "data-key": index }, h("code", null, written(of.value)),
      h("small", null, values.length === 1 ? source(of) : `${of.nodes.join(", ")}: ${source(of)}`))),
  });
}

function history(main) {
  const value = (value) => (value === null ? "default" : h("code", null, written(value)));
  async function undo({ number, changes }) {
    const outcome = await ask({
      title: `Undo revision ${number}?`, text: `A new revision restores the earlier values of ${changes.map(({ key }) => key).join(", ")}.`,
      button: "Undo", work: () => call("POST", "/settings/undo", { revision: number }),
    });
    if (outcome) report(outcome, `Revision ${number} was undone.`);
    await look();
  }
  const row = (one) => h("tr", { "data-key": one.number },
    h("th", { scope: "row" }, String(one.number)),
    h("td", { class: "state-cell" }, date(one.at / 1000)),
    h("td", { class: "wide" }, one.author),
    h("td", { class: "wide" }, one.changes.map((change) => h("div", null, `${change.key}: `, h("span", { class: "soft" }, value(change.old), " → "), value(change.new)))),
    h("td", { class: "actions" }, action("nodes", "Undo", () => undo(one), "", `revision ${one.number}`)));

  async function look() {
    const { revisions } = await get("/settings/revisions");
    update(main, head("/history"), revisions.length
      ? table("Revisions", ["Revision", "Time", "Author", "Changes", ""], revisions.map(row))
      : h("p", { class: "empty" }, "No setting has been changed."));
  }
  return { look, every: 10_000 };
}
