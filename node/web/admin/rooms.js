// Rooms and their occupants.

import { call, get, session } from "./api.js";
import { h, update } from "./dom.js";
import { list } from "./list.js";
import { action, ask, confirm, facts, table } from "./parts.js";
import { count } from "./words.js";

const at = (jid) => `/rooms/${encodeURIComponent(jid)}`;

export function rooms(main, jid) {
  return jid ? room(main, jid) : all(main);
}

function all(main) {
  const rooms = list({
    path: "/rooms", key: "rooms", placeholder: "Search by address", empty: "There are no persistent rooms and no active public rooms.",
    row: ({ jid, name, public: isPublic, open }) => h("a", { href: `#/rooms/${encodeURIComponent(jid)}` },
      name || jid.split("@")[0], h("small", null, [jid, !isPublic && "hidden", !open && "closed"].filter(Boolean).join(", "))),
  });
  const service = session.rooms?.[0] ?? `conference.${session.domains[0]}`;
  const add = async () => {
    const made = await ask({
      title: "Create a room", button: "Create", done: "The room was created.",
      fields: [
        { label: "Name", name: "name", required: true, placeholder: "The hall" },
        { label: "Address", name: "jid", required: true, placeholder: `hall@${service}` },
        { label: "Owner", name: "owner", placeholder: `juliet@${session.domains[0]}`, hint: "Optional. Administrators own every room." },
      ],
      work: ({ jid, name, owner }) =>
        call("POST", "/rooms", { jid: jid.includes("@") ? jid : `${jid}@${service}`, name, ...(owner && { owner }) }),
    });
    if (made) rooms.refresh();
  };
  update(main, h("div", { class: "title" }, h("h1", null, "Rooms"), action("rooms", "Create a room", add, "main")));
  main.append(rooms.search, rooms.body);
  return {};
}

function room(main, jid) {
  const remove = async () => {
    const text = "All occupants are removed, and the history and member list are deleted. This cannot be undone.";
    if (await confirm(`Delete ${jid}?`, text, "Delete", "DELETE", at(jid), "The room was deleted.")) location.hash = "#/rooms";
  };
  const send = () => ask({
    title: "Send a message to the room", text: "The message comes from the room itself.", button: "Send", done: "The message was sent.",
    fields: [{ label: "Message", name: "body", required: true }],
    work: ({ body }) => call("POST", "/messages", { to: jid, body }),
  });

  async function look() {
    const room = await get(at(jid));
    const is = [
      room.public ? "public" : "hidden", room.members_only ? "members-only" : "open",
      room.password && "password-protected", room.moderated && "moderated", room.persistent ? "persistent" : "temporary",
    ];
    update(main,
      h("p", null, h("a", { href: "#/rooms" }, "Rooms")),
      h("div", { class: "title" }, h("h1", null, room.name || jid.split("@")[0]),
        h("div", { class: "buttons" }, action("messages", "Send a message", send), action("rooms", "Delete", remove, "danger"))),
      h("p", { class: "soft" }, jid),
      room.description && h("p", null, room.description),
      facts(
        room.subject && ["subject", room.subject],
        ["kind", is.filter(Boolean).join(", ")],
        ["owners", room.owners.join(", ") || "the administrators"],
        ["members", count(room.members)],
        room.banned > 0 && ["banned", count(room.banned)]),
      h("h2", null, "Occupants"),
      room.occupants.length
        ? table("Occupants", ["Name", "Address", "Role", "Clients"], room.occupants.map((who) => h("tr", { "data-key": who.nick },
          h("th", { scope: "row" }, who.nick), h("td", { class: "long" }, who.jid), h("td", null, who.role), h("td", { class: "number" }, count(who.clients)))))
        : h("p", { class: "soft" }, "The room is empty."));
  }

  return { look, every: 5_000 };
}
