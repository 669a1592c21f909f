// Checks the layout and the accessibility of a page.
import assert from "node:assert/strict";
import axe from "axe-core";

const PHONE = { width: 390, height: 760 };

/** The words of tabs and of the menu that take more than one line. It runs in the page. */
const brokenWords = () => [...document.querySelectorAll("nav a")].flatMap(({ firstChild: text }) => [...(text?.data ?? "").matchAll(/\w+/g)].filter((word) => {
  const range = new Range();
  range.setStart(text, word.index);
  range.setEnd(text, word.index + word[0].length);
  return range.getClientRects().length > 1;
}).map(String));

/**
 * Checks that the page fits a phone, and that axe finds nothing serious. The narrow window has the dark colours, and the wide one the light ones.
 * `directory` gets screenshots. The elements of Converse.js are not checked.
 */
export async function inspectPage(page, name, directory) {
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  for (const [suffix, size, colorScheme] of [["-narrow", PHONE, "dark"], ["", page.viewportSize(), "light"]]) {
    await page.setViewportSize(size);
    await page.emulateMedia({ colorScheme, reducedMotion: "reduce" });
    if (directory) await page.screenshot({ path: `${directory}/${name}${suffix}.png` });
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name}${suffix} is too wide`);
    assert.deepEqual(await page.evaluate(brokenWords), [], `${name}${suffix} breaks words of tabs`);
    const { violations } = await page.evaluate(() => axe.run({ exclude: ["#conversejs", "#notice"] }, { resultTypes: ["violations"], preload: false }));
    const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
    assert.deepEqual(serious.map(({ id, nodes }) => `${name}${suffix}: ${id}: ${nodes[0].html}`), []);
  }
}
