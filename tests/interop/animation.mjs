// Takes the frames of the README's animation: two chats and the dashboard, while the node of both chats is killed.
// Usage: node animation.mjs DIR PORT FRAMES   (as `pictures` calls it)
import { readFileSync } from "node:fs";
import { kill, say, sees, show, start } from "./chat.mjs";

const [dir, port, frames] = process.argv.slice(2);
const { browser, context } = await start();

async function chat(name, contact) {
  const page = await context.newPage();
  await page.goto(`http://localhost:${port}/chat?as=${name}`);
  await page.waitForSelector(".chat-msg");
  await show(page, contact);
  await page.setViewportSize({ width: 600, height: 430 });
  return page;
}

const romeo = await chat("romeo", "Juliet"), juliet = await chat("juliet", "Romeo"), dashboard = await context.newPage();
await dashboard.setViewportSize({ width: 1440, height: 900 });
await dashboard.goto(`http://localhost:${Number(port) + 10}/admin#/cluster`);
const [, jid, password] = readFileSync(`${dir}/accounts`, "utf8").match(/^(admin\S+) (\S+)$/m);
await dashboard.fill("input[name=jid]", jid);
await dashboard.fill("input[name=password]", password);
await dashboard.keyboard.press("Enter");
const nodes = dashboard.locator("table");
await dashboard.waitForSelector("tr[data-state=up]");

let frame = 0;
async function take() {
  await Promise.all(Object.entries({ romeo, juliet, nodes }).map(([name, part]) => part.screenshot({ path: `${frames}/${frame}-${name}.png` })));
  frame += 1;
}

async function tell(from, to, text) {
  await say(from, text);
  await sees(to, text);
  await take();
}

await tell(romeo, juliet, "We are both on node-0.");
await tell(juliet, romeo, "Then kill -9 it.");
kill(dir, "node-0");
await dashboard.waitForSelector("tr[data-state=down]");
await take();
await tell(romeo, juliet, "Done. Art thou still there?");
await tell(juliet, romeo, "Still here, on another node.");
await browser.close();
