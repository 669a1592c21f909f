// Shared parts of the pages: notices, dialogs, buttons and tables.

import { call, may } from "./api.js";
import { h, update } from "./dom.js";

const notice = document.getElementById("notice");
const dialog = document.getElementById("dialog");
let hiding;

/** Says something for a few seconds. */
export function say(text, kind = "") {
  update(notice, h("p", { class: kind }, text));
  notice.classList.add("shown");
  clearTimeout(hiding);
  hiding = setTimeout(() => notice.classList.remove("shown"), kind === "bad" ? 8_000 : 4_000);
}

/** Does something that may be refused, and says how it ended. */
export async function attempt(work, done) {
  try {
    const result = await work();
    if (done) say(done);
    return result ?? true;
  } catch (error) {
    say(error.message, "bad");
    return null;
  }
}

/** A button that changes something. Viewers do not see it. `of` tells screen readers what it is for. */
export const action = (scope, text, onclick, kind = "", of = null) =>
  may(scope) && h("button", { type: "button", class: kind, "aria-label": of && `${text} ${of}`, onclick }, text);

/** An input, or a choice if the field has `options`: texts by value. */
const control = ({ options, ...field }) => (options
  ? h("select", { name: field.name }, Object.entries(options).map(([value, text]) => h("option", { value, selected: value === field.value }, text)))
  : h("input", { autocomplete: "off", ...field }));

/** Asks with a form. `work` gets the values; the dialog stays open while it is refused. */
export function ask({ title, text, fields = [], button, kind = "main", work, done }) {
  return new Promise((resolve) => {
    const error = h("p", { class: "error", role: "alert" });
    const submit = h("button", { class: kind }, button);
    const form = h("form", {
      onsubmit: async (event) => {
        event.preventDefault();
        submit.disabled = true;
        try {
          const result = await work(Object.fromEntries(new FormData(form)));
          dialog.close();
          if (done) say(done);
          resolve(result ?? true);
        } catch (refused) {
          error.textContent = refused.message;
        }
        submit.disabled = false;
      },
    },
    h("h2", { id: "dialog-title" }, title),
    text && h("p", null, text),
    fields.map(({ label, hint, ...field }) => h("label", null, label, control(field), hint && h("small", null, hint))),
    error,
    h("div", { class: "buttons" }, h("button", { type: "button", onclick: () => dialog.close() }, "Cancel"), submit));
    dialog.replaceChildren(form);
    dialog.setAttribute("aria-labelledby", "dialog-title");
    dialog.onclose = () => resolve(null);
    dialog.showModal();
    (form.querySelector("input, select") ?? submit).focus();
  });
}

/** Copies a link to the clipboard. Only encrypted pages and those of this machine may use it. */
export const copy = async (link) => navigator.clipboard.writeText(link);

/** Shows a link, with a button that copies it. */
export const showLink = (title, text, link) => ask({
  title, text, fields: [{ label: "Link", name: "link", value: link, readonly: true, onfocus: (event) => event.target.select() }],
  button: "Copy", done: "The link is in the clipboard.",
  work: () => copy(link).catch(() => Promise.reject(new Error("The browser does not allow this. Please copy the link by hand."))),
});

/** Asks before something that cannot be undone. */
export const confirm = (title, text, button, method, path, done) =>
  ask({ title, text, button, kind: "danger", work: () => call(method, path), done });

/** Links to the views of one page. `current` is the address of the one that is shown. */
export const views = (label, current, ...all) =>
  h("nav", { class: "views", "aria-label": label }, all.filter(Boolean).map(([address, title]) =>
    h("a", { href: address, "aria-current": address === current && "page" }, title)));

/** Rows of names and values. */
export const facts = (...pairs) =>
  h("dl", { class: "facts" }, pairs.filter(Boolean).map(([name, value]) => h("div", null, h("dt", null, name), h("dd", null, value))));

/** A table. In a narrow window each row is a block, and each cell has the name of its column. */
export function table(label, head, rows) {
  for (const row of rows) {
    row.setAttribute("role", "row");
    [...row.children].forEach((cell, index) => {
      cell.setAttribute("role", cell.nodeName === "TH" ? "rowheader" : "cell");
      if (head[index]) cell.setAttribute("data-label", head[index]);
    });
  }
  return h("div", { class: "card" },
    h("table", { role: "table", "aria-label": label },
      h("thead", { role: "rowgroup" }, h("tr", { role: "row" }, head.map((name) => h("th", { role: "columnheader", scope: "col" }, name)))),
      h("tbody", { role: "rowgroup" }, rows)));
}
