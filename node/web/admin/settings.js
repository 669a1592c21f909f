// The settings of the cluster with their revisions, and the settings of the nodes.

import { call, get, may } from "./api.js";
import { h, update } from "./dom.js";
import { action, ask, heading, say, table, views } from "./parts.js";
import { PAGES, described } from "./setting-pages.js";
import { date } from "./words.js";

const isWord = (entry) => typeof entry === "string" && !/[,[]/.test(entry);
/** A value as the API accepts it in text. */
const asText = (value) => (typeof value === "string" ? value : Array.isArray(value) && value.every(isWord) ? value.join(", ") : JSON.stringify(value));
const written = (value) => (value === null ? "none" : typeof value === "boolean" ? (value ? "yes" : "no") : asText(value) || "empty");

/** The value of a setting. A size has the largest unit that keeps it exact. */
function withUnit({ key, value }) {
  const units = Object.entries({ GB: 1e9, GiB: 2 ** 30, MB: 1e6, MiB: 2 ** 20, KiB: 2 ** 10 });
  const unit = /bytes\w*$/.test(key) && value > 0 && units.find(([, size]) => value % size === 0);
  return unit ? `${value / unit[1]}${unit[0]}` : value;
}

const head = (view, title = "Settings", ...buttons) => [
  heading(title, buttons),
  views("Settings", `#/settings${view}`, ["#/settings", "Cluster"], ["#/settings/history", "History"], ["#/settings/nodes", "Nodes"]),
];

export const settings = (main, view) => (view === "history" ? history(main) : view === "nodes" ? ofNodes(main) : ofCluster(main, view));

/** Reports the outcome of a change, with the nodes that do not use it. */
export function report({ failed, changes, warnings }, done) {
  if (failed.length) say(`The change is stored, but not every node uses it: ${failed.join("; ")}`, "bad");
  else if (warnings?.length) say(`The change is stored, but ${warnings.join("; ")}.`, "bad");
  else say(changes?.length === 0 ? "Nothing has changed." : done);
}

/**
 * A searchable list of settings by section. Without a search it has those that are `isHere`, and a checkbox adds the rare ones.
 * `start` replaces that list. `values` draws one setting, and `buttons` the actions of a section.
 */
function catalogue(main, { path, top, intro, describe, isHere = () => true, isUsual, start, values, buttons }) {
  let seen = null;
  const search = h("input", { type: "search", placeholder: "Find a setting", "aria-label": "Find a setting", autocomplete: "off", spellcheck: "false", oninput: draw });
  const rare = h("input", { type: "checkbox", onchange: draw });
  const [notes, body] = [h("div"), h("div")];

  function draw() {
    const wanted = search.value.trim().toLowerCase();
    const fits = (one) => wanted.split(/\s+/).every((word) => [one.key, one.label, one.section, one.description].join(" ").toLowerCase().includes(word));
    const shown = seen.settings.map(describe).filter((one) => (wanted ? fits(one) : isHere(one) && (rare.checked || isUsual(one))));
    shown.sort((one, other) => one.rank - other.rank);
    const entry = (one) => h("div", { "data-key": one.key },
      h("dt", null, one.label, one.description && h("small", null, one.description.replaceAll("`", ""))), values(one, seen));
    const sections = [...Map.groupBy(shown, ({ section }) => section)].map(([name, entries]) => h("section", { "data-key": name },
      h("div", { class: "title" }, h("h2", null, name), !wanted && buttons?.(entries, seen)), h("dl", { class: "settings" }, entries.map(entry))));
    update(notes, h("p", { class: "soft" }, intro(seen)), h("ul", { class: "warnings" }, seen.notes?.map((note) => h("li", null, note))));
    update(body, start && !wanted ? start() : shown.length ? sections : h("p", { class: "empty" }, wanted ? `No setting matches “${wanted}”.` : "Nothing is set up here yet."));
  }

  update(main, top, notes, h("div", { class: "tools" }, search, !start && h("label", { class: "check" }, rare, "Show rare settings")), body);
  async function look() {
    seen = await get(path);
    draw();
  }
  return { look, every: 10_000 };
}

/** The changes in lines of the form `key = value`. */
const parseChanges = (text) => Object.fromEntries(text.split("\n").filter((line) => line.trim()).map((line, index, lines) => {
  const [, key, value] = line.match(/^\s*([^\s=]+)\s*=\s*(.*?)\s*$/) ?? [];
  if (!key) throw new Error("Each line needs the form key = value.");
  if (lines.findIndex((other) => other.split("=")[0].trim() === key) < index) throw new Error(`${key} is given twice. Write a list on one line.`);
  return [key, value.replace(/^"(.*)"$/, "$1") || null];
}));

/** A sentence for each of these keys that differs between two lists of the settings. */
function differences(keys, before, after) {
  return keys.flatMap((key) => {
    const [old, now] = [before, after].map(({ settings }) => settings.find((one) => one.key === key));
    if (JSON.stringify([old?.value, old?.revision]) === JSON.stringify([now?.value, now?.revision])) return [];
    return `Somebody has changed ${key} meanwhile${now && !now.is_secret ? `, to ${written(withUnit(now))}` : ""}.`;
  });
}

function ofCluster(main, name) {
  /** `seen` is the list that the dialog shows. The user must confirm a change that replaces a later one. */
  function edit(dialog, changesOf, seen) {
    async function save(values) {
      const changes = changesOf(values);
      try {
        return await call("PATCH", "/settings", { changes, revision: seen?.revision });
      } catch (refused) {
        if (refused.status !== 409 || !seen) throw refused;
        const before = seen;
        seen = await get("/settings");
        if (seen.revision === before.revision) throw refused;
        const conflicts = differences(Object.keys(changes), before, seen);
        if (!conflicts.length) return save(values);
        throw new Error(`${conflicts.join("\n")}\nPress ${dialog.button ?? "Save"} again to replace that.`);
      }
    }
    return submit(dialog, save);
  }

  const patch = (dialog, body) => submit(dialog, (values) => call("PATCH", "/settings", body(values)));

  async function submit(dialog, work) {
    const outcome = await ask({ button: "Save", ...dialog, work });
    if (outcome) report(outcome, `Revision ${outcome.revision} is in use on all nodes.`);
    await page.look();
  }

  const text = (one) => (one.is_secret || one.value === null ? "" : asText(withUnit(one)));
  const field = (one) => ({
    label: one.label, name: one.key, spellcheck: "false", rows: (one.is_secret || one.key.endsWith(".template")) && 3, value: text(one), options: typeof one.value === "boolean" && { true: "yes", false: "no" },
  });

  const change = (one, seen) => edit({
    title: one.label, text: one.description,
    fields: [{
      ...field(one), label: one.is_secret ? "New secret" : "Value", name: "value", required: one.is_secret,
      hint: `Key: ${one.key}. Default: ${written(one.default)}.${/bytes|seconds|days/.test(one.key) ? " You can write a unit, as in 50MB or 10m." : ""}`,
    }],
  }, ({ value }) => ({ [one.key]: value }), seen);

  /** A list changes by its entries, so the entries of other administrators stay. */
  const add = (one) => patch({
    title: `Add to “${one.label}”`, text: one.description, button: "Add",
    fields: [{ label: "Entries", name: "entries", rows: 3, required: true, spellcheck: "false", hint: `Write one on each line. Key: ${one.key}.` }],
  }, ({ entries }) => ({ add: { [one.key]: entries } }));

  const remove = (one) => patch({
    title: `Remove from “${one.label}”`, button: "Remove", kind: "danger",
    fields: [{ label: "Entries", name: "entries", choices: Object.fromEntries(one.value.map((entry) => [entry, entry])), value: [] }],
  }, ({ entries }) => ({ remove: { [one.key]: entries } }));

  /** The settings of a directory or a push service are valid only together. */
  const setUp = (all, seen) => edit({ title: all[0].section, fields: all.map(field) },
    (values) => Object.fromEntries(all.filter((one) => values[one.key] !== text(one)).map(({ key }) => [key, values[key] || null])), seen);

  const reset = (one, seen) =>
    edit({ title: `Reset “${one.label}”?`, text: `${Array.isArray(one.value) ? `This removes ${written(one.value)}. ` : ""}The default is ${written(one.default)}.`, button: "Reset" }, () => ({ [one.key]: null }), seen);

  const changeSeveral = () => edit({
    title: "Add or change settings", text: "Use this for keys that need each other, such as those of a directory. They are checked together.",
    fields: [{
      label: "One setting on each line", name: "lines", rows: 7, required: true, spellcheck: "false", hint: "A key without a value is removed.",
      placeholder: "domain.accounts.ldap.urls = ldaps://ldap.example.org\ndomain.accounts.ldap.base = dc=example,dc=org",
    }],
  }, ({ lines }) => parseChanges(lines));

  const current = PAGES[name];
  const link = ([name, { title, text }]) => h("li", null, h("a", { href: `#/settings/${name}` }, title, h("small", { class: "below" }, text)));
  const page = catalogue(main, {
    path: "/settings", top: head("", current?.title, action("nodes", "Add or change settings", changeSeveral)), describe: described,
    isHere: (one) => one.page === name, isUsual: (one) => one.isCommon || one.source !== "default",
    start: !current && (() => h("ul", { class: "topics" }, Object.entries(PAGES).map(link))),
    intro: () => (current ? [current.text, " ", h("a", { href: "#/settings" }, "All settings")] : "All nodes share these settings. A change needs no restart, and you can undo it in the history."),
    buttons: (all, seen) => current.isGrouped && action("nodes", "Set up", () => setUp(all, seen), "", all[0].section),
    values: (one, seen) => h("dd", null,
      h("span", null, h("code", null, written(withUnit(one))), " ",
        one.source === "default" ? h("small", null, "default") : h("span", { class: "badge" }, one.revision ? `revision ${one.revision}` : "from the node's file")),
      may("nodes") && h("span", { class: "buttons" },
        one.revision && action("nodes", "Reset", () => reset(one, seen), "quiet", one.key),
        Array.isArray(one.default)
          ? [one.value?.length > 0 && action("nodes", "Remove", () => remove(one), "quiet", one.key), action("nodes", "Add", () => add(one), "", one.key)]
          : action("nodes", "Change", () => change(one, seen), "", one.key))),
  });
  return page;
}

function ofNodes(main) {
  const source = ({ source, place }) => (place ? `${source}, ${place}` : source);
  /** `listener.0` becomes `listener 1`. */
  const describe = (one) => ({ ...one, rank: 0, label: one.key.split(".").at(-1), section: one.key.replace(/\.[^.]*$/, "").replace(/\.(\d+)$/, (_, index) => ` ${Number(index) + 1}`) });
  return catalogue(main, {
    path: "/cluster/settings", top: head("/nodes"), describe, isUsual: ({ values }) => values.some(({ source }) => source !== "default"),
    intro: ({ files }) => ["A node needs these settings to start. To change one, edit ",
      [...new Set(Object.values(files))].map((file, index) => [index ? ", " : "", h("code", null, file)]), " and restart the node."],
    values: ({ values }) => values.map((of, index) => h("dd", { "data-key": index }, h("code", null, written(of.value)),
      h("small", null, values.length === 1 ? source(of) : `${of.nodes.join(", ")}: ${source(of)}`))),
  });
}

const SUBJECTS = { keys: "Settings", rules: "Delivery rules", domain: "Hosting", commands: "Notices and lists" };
/** The number of changes that a row shows, and the characters of one value. */
const CHANGES_MAX = 20, CHARS_MAX = 300;

/** The revisions of the cluster, or of one domain. */
export function history(main, domain) {
  const query = domain ? `?domain=${encodeURIComponent(domain)}` : "";
  const short = (text) => (text.length > CHARS_MAX ? `${text.slice(0, CHARS_MAX)}…` : text);
  const value = (value) => (value === null ? "not set" : h("code", null, short(written(value))));
  async function undo({ number, changes }) {
    const outcome = await ask({
      title: `Undo revision ${number}?`, text: `A new revision restores the earlier values of ${short(changes.map(({ key }) => key).join(", "))}.`,
      button: "Undo", work: () => call("POST", `/settings/undo${query}`, { revision: number }),
    });
    if (outcome) report(outcome, `Revision ${number} was undone.`);
    await look();
  }
  const row = (one) => h("tr", { "data-key": one.number },
    h("th", { scope: "row" }, String(one.number)),
    h("td", { class: "state-cell" }, date(one.at / 1000)),
    h("td", { class: "wide" }, one.author),
    h("td", { class: "wide" }, h("div", { class: "soft" }, SUBJECTS[one.subject], one.domain && ` of ${one.domain}`, one.undoes && `, undoes revision ${one.undoes}`),
      one.changes.slice(0, CHANGES_MAX).map((change) => h("div", null, `${change.key}: `, h("span", { class: "soft" }, value(change.old), " → "), value(change.new))),
      one.changes.length > CHANGES_MAX && `and ${one.changes.length - CHANGES_MAX} more`),
    h("td", { class: "actions" }, one.is_undone ? "undone" : action("accounts", "Undo", () => undo(one), "", `revision ${one.number}`)));

  async function look() {
    const { revisions } = await get(`/settings/revisions${query}`);
    update(main, domain ? heading(`History of ${domain}`) : head("/history"), revisions.length
      ? table("Revisions", ["Revision", "Time", "Author", "Changes", ""], revisions.map(row))
      : h("p", { class: "empty" }, "No setting has been changed."));
  }
  return { look, every: 10_000 };
}
