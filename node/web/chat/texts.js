// The texts that this page adds to Converse.js, in the language of the browser. Converse.js has its own translations.

let translations = {};

/** Uses the language and the texts of the settings, and translates each element that has the attribute `data-text`. */
export function useLanguage({ language, texts }) {
  translations = texts;
  document.documentElement.lang = language;
  for (const element of document.querySelectorAll("[data-text]")) element.textContent = text(element.textContent);
}

/** Translates an English text. `values` replace its placeholders, such as `{domain}`. The result is not HTML. */
export function text(english, values = {}) {
  return (translations[english] ?? english).replace(/\{(\w+)\}/g, (_, name) => values[name]);
}
