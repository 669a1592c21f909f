"""Administration by commands (XEP-0133), across nodes: notices, lists, and who is online.

Usage: admin.py DIR PORT,PORT,PORT   (the folder of `muster up`; STARTTLS ports of its nodes). Each client connects to another node.
"""

import asyncio
import sys
from pathlib import Path
from xml.etree import ElementTree as ET

from slixmpp.exceptions import IqError

from slix import WAIT, Client

COMMANDS, DATA = "http://jabber.org/protocol/commands", "{jabber:x:data}"


class Admin(Client):
    async def command(self, node, **fields):
        """Runs a command; the fields of its result, each a list."""

        async def step(attributes, form=""):
            iq = self.make_iq_set(ito=self.boundjid.domain)
            node_name = f"http://jabber.org/protocol/admin#{node}"
            iq.append(ET.fromstring(f"<command xmlns='{COMMANDS}' node='{node_name}' {attributes}>{form}</command>"))
            return (await iq.send(timeout=WAIT)).xml[0]

        answer = await step("action='execute'")
        if answer.get("status") == "executing":
            filled = "".join(
                f"<field var='{name}'>" + "".join(f"<value>{value}</value>" for value in values) + "</field>"
                for name, values in fields.items()
            )
            form = f"<x xmlns='jabber:x:data' type='submit'>{filled}</x>"
            answer = await step(f"action='complete' sessionid='{answer.get('sessionid')}'", form)
        assert answer.get("status") == "completed", ET.tostring(answer)
        note = answer.find(f"{{{COMMANDS}}}note")
        assert note is None or note.get("type") != "error", note.text
        return {field.get("var"): [value.text for value in field.iter(DATA + "value")] for field in answer.iter(DATA + "field")}


async def scene(folder, ports):
    accounts = dict(line.split() for line in (folder / "accounts").read_text().splitlines() if line.strip())
    ca = str(folder / "ca.pem")

    def client(name, number, kind=Client):
        jid = next(jid for jid in accounts if jid.startswith(name))
        return kind(f"{jid}/admin{number}", accounts[jid], ports[number % len(ports)], ca)

    admin, romeo, juliet = client("admin", 0, Admin), client("romeo", 1), client("juliet", 2)
    await asyncio.gather(admin.start(), romeo.start(), juliet.start())

    online = (await admin.command("get-online-users-list", max_items=["100"]))["onlineuserjids"]
    assert {one.boundjid.bare for one in (admin, romeo, juliet)} <= set(online), online
    assert int((await admin.command("get-online-users-num"))["onlineusersnum"][0]) == len(online)
    print("who is online, on all nodes:", len(online))

    await admin.command("announce", announcement=["Supper is ready.", "Come!"])
    await asyncio.gather(*(one.hears("Supper is ready.\nCome!") for one in (romeo, juliet)))
    print("an announcement reaches the clients of all nodes")

    await admin.command("set-motd", motd=["The ball is tonight."])
    late = client("romeo", 2)
    await late.start()
    await late.hears("The ball is tonight.")
    await admin.command("delete-motd")
    print("the message of the day, at another node")

    await admin.command("edit-blacklist", blacklistjids=[romeo.boundjid.bare])
    romeo.send_message(juliet.boundjid.bare, "refused", mtype="chat")
    while (message := await asyncio.wait_for(romeo.inbox.get(), WAIT))["type"] != "error":
        pass
    assert "policy-violation" in str(message), message
    await admin.command("edit-blacklist", blacklistjids=[])
    romeo.send_message(juliet.boundjid.bare, "allowed", mtype="chat")
    await juliet.hears("allowed")
    print("the blacklist holds at all nodes")

    stats = await admin.command("user-stats", accountjid=[juliet.boundjid.bare])
    assert juliet.boundjid.resource in stats["onlineresources"], stats
    assert (await admin.command("get-user-lastlogin", accountjids=[juliet.boundjid.bare]))["lastlogin"]
    try:
        await admin.command("shutdown")
    except IqError as error:
        assert error.condition == "feature-not-implemented", error
    print("statistics, last log-in, and no command that ends all nodes")
    await asyncio.gather(*(one.disconnect() for one in (admin, romeo, juliet, late)))


if __name__ == "__main__":
    asyncio.run(scene(Path(sys.argv[1]), [int(port) for port in sys.argv[2].split(",")]))
