"""A component acts for users and answers in place of the server (XEP-0356, XEP-0355), also after the owner of its domain was killed.

Usage: privileges.py MUSTER DIR PORT   (the binary; the folder of `make up`; the STARTTLS port of its first node)
"""

import asyncio
import signal
import sys
from pathlib import Path
from xml.etree import ElementTree

import slixmpp
from components import owner_of
from kit import until_async
from programs import restart, runs
from slix import WAIT, Client

DOMAIN = "bridge.localhost"
DELEGATION, FORWARD, WEATHER = "urn:xmpp:delegation:2", "urn:xmpp:forward:0", "urn:example:weather"


class Bridge(slixmpp.ComponentXMPP):
    """Answers requests for the weather in place of the server, but only if `answers` is set."""

    def __init__(self, secret, port):
        super().__init__(DOMAIN, secret, "127.0.0.1", port)
        self.answers, self.asked = True, asyncio.Queue()
        self.register_plugin("xep_0356")
        matcher = slixmpp.xmlstream.matcher.MatchXPath(f"{{{self.default_ns}}}iq/{{{DELEGATION}}}delegation")
        self.register_handler(slixmpp.xmlstream.handler.Callback("delegated", matcher, self.delegated))
        # Whether this component has answered a ping since the last request. The answer confirms that request.
        self.has_confirmed = False
        matcher = slixmpp.xmlstream.matcher.MatchXPath(f"{{{self.default_ns}}}iq/{{urn:xmpp:ping}}ping")
        self.register_handler(slixmpp.xmlstream.handler.Callback("ping", matcher, self.confirm))

    def confirm(self, ping):
        ping.reply().send()
        self.has_confirmed = True

    def delegated(self, iq):
        inner = iq.xml.find(f".//{{{FORWARD}}}forwarded/*")
        self.asked.put_nowait(inner.get("from"))
        self.has_confirmed = False
        if not self.answers:
            return
        answer = ElementTree.Element("{jabber:client}iq", {"type": "result", "id": inner.get("id"), "to": inner.get("from"), "from": inner.get("to")})
        ElementTree.SubElement(answer, f"{{{WEATHER}}}sunny")
        result = self.make_iq_result(id=iq["id"], ito=iq["from"], ifrom=iq["to"])
        forwarded = ElementTree.SubElement(ElementTree.SubElement(result.xml, f"{{{DELEGATION}}}delegation"), f"{{{FORWARD}}}forwarded")
        forwarded.append(answer)
        result.send()


def weather(client):
    iq = client.make_iq_get(ito=client.boundjid.domain)
    iq.append(ElementTree.Element(f"{{{WEATHER}}}query"))
    return iq.send(timeout=2 * WAIT)


async def acts(bridge, romeo, juliet, name):
    rosters = bridge.plugin["xep_0356"]
    await rosters.set_roster(romeo.boundjid.bare, {f"{name}@{DOMAIN}": {"name": name, "subscription": "both", "groups": []}})
    roster = (await rosters.get_roster(romeo.boundjid.bare))["roster"]["items"]
    assert f"{name}@{DOMAIN}" in [str(jid) for jid in roster], roster
    message = bridge.make_message(juliet.boundjid.bare, f"{name} speaks for Romeo", mtype="chat", mfrom=romeo.boundjid.bare)
    rosters.send_privileged_message(message)
    heard = await juliet.hears(f"{name} speaks for Romeo")
    assert heard["from"].bare == romeo.boundjid.bare, heard
    answer = await weather(romeo)
    assert answer.xml.find(f"{{{WEATHER}}}sunny") is not None, answer


async def scene(muster, folder, base):
    accounts = dict(line.split() for line in (folder / "accounts").read_text().splitlines() if line.strip())
    for node in range(3):
        if not runs(int((folder / f"node-{node}" / "pid").read_text())):
            await restart(muster, folder, node, base, signal.SIGTERM)
    owner = await owner_of(muster, folder, DOMAIN)
    home = (owner + 1) % 3
    bridge = Bridge((folder.parent / "bridge.secret").read_text().strip(), base + 10 * home + 4)
    bridge.connect("127.0.0.1", base + 10 * home + 4)
    await bridge.wait_until("privileges_advertised", WAIT)
    romeo, juliet = (
        Client(f"{jid}/rights", accounts[jid], base + 10 * home, str(folder / "ca.pem"))
        for jid in ("romeo@localhost", "juliet@localhost")
    )
    await asyncio.gather(romeo.start(), juliet.start())
    await acts(bridge, romeo, juliet, "before")
    await restart(muster, folder, owner, base, signal.SIGKILL)
    await acts(bridge, romeo, juliet, "after")

    # Who waits for an answer of a component that is gone hears of it.
    bridge.answers = False
    while not bridge.asked.empty():
        bridge.asked.get_nowait()
    asked = asyncio.ensure_future(weather(romeo))
    await asyncio.wait_for(bridge.asked.get(), WAIT)
    await until_async(lambda: bridge.has_confirmed)
    # The node has read the confirmation when it answers a later request.
    await bridge.plugin["xep_0356"].get_roster(romeo.boundjid.bare)
    bridge.abort()
    try:
        await asked
        raise AssertionError("an answer without a component")
    except slixmpp.exceptions.IqError as error:
        print("privileges: rosters, messages and delegated requests, also after kill -9 of the owner; without the component:", error.iq["error"]["condition"])
    await asyncio.gather(romeo.disconnect(), juliet.disconnect())


if __name__ == "__main__":
    program, directory, port = sys.argv[1:]
    asyncio.run(scene(program, Path(directory), int(port)))
