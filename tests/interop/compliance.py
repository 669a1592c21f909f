"""Asks a running cluster for each requirement that XEP-0479 (version 0.1.0) has for servers, and prints the table of docs/compliance.md.

Usage: compliance.py DIR PORT   (the folder of `muster up` with a component and STUN servers; the STARTTLS port of its first node).
Exits non-zero if a requirement is not met, or if docs/compliance.md shows another table.
"""

import asyncio
import base64
import hashlib
import re
import ssl
import sys
import traceback
from pathlib import Path
from xml.etree import ElementTree as ET

import aiohttp
from slixmpp.xmlstream.handler import Callback
from slixmpp.xmlstream.matcher import MatchXPath

from kit import until_async
from slix import WAIT, Client

DOCS = Path(__file__).parent / "../../docs/compliance.md"
STREAM = "http://etherx.jabber.org/streams"
DISCO = "http://jabber.org/protocol/disco#info"
PUBSUB = "http://jabber.org/protocol/pubsub"
PICTURE = hashlib.sha512(b"But soft").digest() * 4
ROWS = []


def requirement(category, level, feature, specifications):
    """A row of the table; the function raises if the server lacks it. Level: from which level on it is required."""

    def add(check):
        ROWS.append((category, level, feature, specifications, check))
        return check

    return add


class Asker(Client):
    """A client that sends what it is told to, and remembers what the server offers."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.offered = ""
        offers = MatchXPath(f"{{{STREAM}}}features")
        self.register_handler(Callback("offers", offers, lambda features: self.offer(str(features))))

    def offer(self, features):
        self.offered = features

    async def ask(self, kind, to, xml):
        iq = self.make_iq(ito=to, itype=kind)
        iq.append(ET.fromstring(xml))
        return (await iq.send(timeout=WAIT)).xml

    async def announced(self, to):
        info = await self.ask("get", to, f"<query xmlns='{DISCO}'/>")
        names = {feature.get("var") for feature in info.iter(f"{{{DISCO}}}feature")}
        return names | {f"{one.get('category')}/{one.get('type')}" for one in info.iter(f"{{{DISCO}}}identity")}

    async def publish(self, node, item, payload, options=""):
        publish = f"<publish node='{node}'><item id='{item}'>{payload}</item></publish>{options}"
        await self.ask("set", None, f"<pubsub xmlns='{PUBSUB}'>{publish}</pubsub>")


class Stage:
    """The cluster, and two people on it."""

    def __init__(self, folder, port):
        self.folder, self.port = folder, port
        self.ca = str(folder / "ca.pem")
        self.accounts = dict(line.split() for line in (folder / "accounts").read_text().splitlines() if line.strip())
        self.domain = next(iter(self.accounts)).split("@")[1]
        self.http = f"127.0.0.1:{port + 58}"
        self.romeo, self.phone = self.client("romeo", "desk"), self.client("romeo", "phone")
        self.juliet = self.client("juliet", "balcony")

    def client(self, name, resource):
        jid = f"{name}@{self.domain}"
        return Asker(f"{jid}/{resource}", self.accounts[jid], self.port, self.ca)

    def tls(self, protocols=()):
        context = ssl.create_default_context(cafile=self.ca)
        context.set_alpn_protocols(list(protocols))
        return context


async def said(reader, until):
    """What the server writes, up to this text."""
    heard = b""
    while until not in heard.decode():
        more = await asyncio.wait_for(reader.read(65536), WAIT)
        assert more, f"closed after {heard.decode()!r}"
        heard += more
    return heard.decode()


def header(to, ns="jabber:client"):
    return f"<stream:stream to='{to}' version='1.0' xmlns='{ns}' xmlns:stream='{STREAM}'>".encode()


@requirement("Core", "Core", "Core features", "RFC 6120")
async def core(stage):
    assert stage.romeo.boundjid.resource, "a resource is bound"
    answer = await stage.romeo.ask("get", stage.domain, "<ping xmlns='urn:xmpp:ping'/>")
    assert answer.get("type") == "result"


@requirement("Core", "Core", "TLS", "RFC 7590")
async def tls(stage):
    reader, writer = await asyncio.open_connection("127.0.0.1", stage.port)
    writer.write(header(stage.domain))
    features = await said(reader, "</stream:features>")
    assert "<required" in features and "mechanism" not in features, features
    writer.close()


@requirement("Core", "Advanced", "Direct TLS", "XEP-0368")
async def direct_tls(stage):
    context = stage.tls(["xmpp-client"])
    reader, writer = await asyncio.open_connection("127.0.0.1", stage.port + 1, ssl=context, server_hostname=stage.domain)
    assert writer.get_extra_info("ssl_object").selected_alpn_protocol() == "xmpp-client"
    writer.write(header(stage.domain))
    assert "SCRAM-SHA-256" in await said(reader, "</stream:features>")
    writer.close()


@requirement("Core", "Core", "Feature discovery", "XEP-0030")
async def discovery(stage):
    assert "server/im" in await stage.romeo.announced(stage.domain)


@requirement("Core", "Core", "Server extensibility", "XEP-0114")
async def components(stage):
    name, secret = (stage.folder / "components").read_text().split()[:2]
    reader, writer = await asyncio.open_connection("127.0.0.1", stage.port + 4)
    writer.write(header(name, "jabber:component:accept"))
    identifier = re.search(r"\bid=(['\"])(.*?)\1", await said(reader, "id="))[2]
    writer.write(f"<handshake>{hashlib.sha1((identifier + secret).encode()).hexdigest()}</handshake>".encode())
    assert "<handshake" in await said(reader, "handshake")

    async def answer_all():
        # Requests that an earlier connection of the component did not answer come again.
        while True:
            for iq in re.findall("<iq.*?</iq>", await said(reader, "</iq>")):
                iq = ET.fromstring(iq)
                writer.write(f"<iq type='result' id='{iq.get('id')}' from='{name}' to='{iq.get('from')}'/>".encode())

    answering = asyncio.create_task(answer_all())
    answer = await stage.romeo.ask("get", name, "<ping xmlns='urn:xmpp:ping'/>")
    answering.cancel()
    assert answer.get("type") == "result"
    writer.close()


@requirement("Core", "Advanced", "Event publishing", "XEP-0163")
async def events(stage):
    assert "pubsub/pep" in await stage.romeo.announced(stage.romeo.boundjid.bare)
    await stage.romeo.publish("urn:example:mood", "current", "<mood xmlns='urn:example'/>")
    items = f"<pubsub xmlns='{PUBSUB}'><items node='urn:example:mood'/></pubsub>"
    assert (await stage.phone.ask("get", None, items)).find(".//{urn:example}mood") is not None


@requirement("Web", "Core", "Web connection mechanisms", "RFC 7395, XEP-0206")
async def web(stage):
    async with aiohttp.ClientSession() as session:
        async with session.ws_connect(f"http://{stage.http}/xmpp-websocket", protocols=["xmpp"]) as socket:
            await socket.send_str(f"<open xmlns='urn:ietf:params:xml:ns:xmpp-framing' to='{stage.domain}' version='1.0'/>")
            assert "<open" in (await socket.receive()).data and "features" in (await socket.receive()).data
        body = (
            f"<body rid='1' to='{stage.domain}' ver='1.11' wait='1' hold='1' xmpp:version='1.0' content='text/xml; charset=utf-8' "
            "xmlns='http://jabber.org/protocol/httpbind' xmlns:xmpp='urn:xmpp:xbosh'/>"
        )
        async with session.post(f"http://{stage.http}/http-bind", data=body) as response:
            text = await response.text()
            assert response.status == 200 and "sid=" in text and "features" in text, text


@requirement("IM", "Core", "Core features", "RFC 6121")
async def messaging(stage):
    stage.romeo.send_presence_subscription(stage.juliet.boundjid.bare)
    await until_async(lambda: stage.romeo.client_roster[stage.juliet.boundjid.bare]["subscription"] == "both")
    stage.romeo.send_message(stage.juliet.boundjid.bare, "But soft!", mtype="chat")
    await stage.juliet.hears("But soft!")


@requirement("IM", "Advanced", "User avatar compatibility", "XEP-0398, XEP-0153")
async def avatars(stage):
    assert "urn:xmpp:pep-vcard-conversion:0" in await stage.romeo.announced(stage.romeo.boundjid.bare)
    digest = hashlib.sha1(PICTURE).hexdigest()
    picture = base64.b64encode(PICTURE).decode()
    await stage.romeo.publish("urn:xmpp:avatar:data", digest, f"<data xmlns='urn:xmpp:avatar:data'>{picture}</data>")
    info = f"<info bytes='{len(PICTURE)}' id='{digest}' type='image/png'/>"
    await stage.romeo.publish("urn:xmpp:avatar:metadata", digest, f"<metadata xmlns='urn:xmpp:avatar:metadata'>{info}</metadata>")
    vcard = await stage.juliet.ask("get", stage.romeo.boundjid.bare, "<vCard xmlns='vcard-temp'/>")
    assert base64.b64decode(vcard.findtext(".//{vcard-temp}BINVAL")) == PICTURE


@requirement("IM", "Core", "vcard-temp", "XEP-0054")
async def vcards(stage):
    await stage.juliet.ask("set", None, "<vCard xmlns='vcard-temp'><FN>Juliet</FN></vCard>")
    vcard = await stage.romeo.ask("get", stage.juliet.boundjid.bare, "<vCard xmlns='vcard-temp'/>")
    assert vcard.findtext(".//{vcard-temp}FN") == "Juliet"


@requirement("IM", "Core", "Outbound message synchronization", "XEP-0280")
async def carbons(stage):
    copied = asyncio.get_running_loop().create_future()
    path = "{jabber:client}message/{urn:xmpp:carbons:2}sent"
    stage.phone.register_handler(Callback("copy", MatchXPath(path), lambda message: copied.done() or copied.set_result(str(message))))
    await stage.phone.ask("set", None, "<enable xmlns='urn:xmpp:carbons:2'/>")
    stage.romeo.send_message(stage.juliet.boundjid.full, "for all", mtype="chat")
    assert "for all" in await asyncio.wait_for(copied, WAIT)


@requirement("IM", "Advanced", "User blocking", "XEP-0191")
async def blocking(stage):
    item = "<item jid='tybalt@example.org'/>"
    await stage.romeo.ask("set", None, f"<block xmlns='urn:xmpp:blocking'>{item}</block>")
    blocked = await stage.phone.ask("get", None, "<blocklist xmlns='urn:xmpp:blocking'/>")
    assert "tybalt@example.org" in ET.tostring(blocked, "unicode")
    await stage.romeo.ask("set", None, f"<unblock xmlns='urn:xmpp:blocking'>{item}</unblock>")


@requirement("IM", "Core", "Group chat", "XEP-0045, XEP-0249")
async def rooms(stage):
    room = f"compliance@conference.{stage.domain}"
    await stage.romeo.plugin["xep_0045"].join_muc_wait(room, "Romeo")
    persistent = "<field var='muc#roomconfig_persistentroom'><value>1</value></field>"
    form = f"<x xmlns='jabber:x:data' type='submit'>{persistent}</x>"
    await stage.romeo.ask("set", room, f"<query xmlns='http://jabber.org/protocol/muc#owner'>{form}</query>")
    invited = asyncio.get_running_loop().create_future()
    path = "{jabber:client}message/{jabber:x:conference}x"
    stage.juliet.register_handler(Callback("invitation", MatchXPath(path), lambda message: invited.done() or invited.set_result(str(message))))
    message = stage.romeo.make_message(stage.juliet.boundjid.bare)
    message.append(ET.fromstring(f"<x xmlns='jabber:x:conference' jid='{room}'/>"))
    message.send()
    assert room in await asyncio.wait_for(invited, WAIT)
    await stage.juliet.plugin["xep_0045"].join_muc_wait(room, "Juliet")
    stage.juliet.send_message(room, "In the room", mtype="groupchat")
    await stage.romeo.hears("In the room")


@requirement("IM", "Advanced", "Advanced group chat", "XEP-0048, XEP-0313, XEP-0402, XEP-0410")
async def advanced_rooms(stage):
    room = f"compliance@conference.{stage.domain}"
    assert "urn:xmpp:mam:2" in await stage.romeo.announced(room)
    answer = await stage.romeo.ask("set", room, "<query xmlns='urn:xmpp:mam:2'/>")
    assert answer.find("{urn:xmpp:mam:2}fin") is not None
    assert "urn:xmpp:bookmarks:1#compat" in await stage.romeo.announced(stage.romeo.boundjid.bare)
    await stage.romeo.publish("urn:xmpp:bookmarks:1", room, "<conference xmlns='urn:xmpp:bookmarks:1' name='Hall'/>")
    old = await stage.phone.ask("get", None, "<query xmlns='jabber:iq:private'><storage xmlns='storage:bookmarks'/></query>")
    assert room in ET.tostring(old, "unicode"), "the old kind of bookmark has the room"
    # Later suites use the same account.
    retract = f"<retract node='urn:xmpp:bookmarks:1'><item id='{room}'/></retract>"
    await stage.romeo.ask("set", None, f"<pubsub xmlns='http://jabber.org/protocol/pubsub'>{retract}</pubsub>")
    assert (await stage.romeo.ask("get", f"{room}/Romeo", "<ping xmlns='urn:xmpp:ping'/>")).get("type") == "result"


@requirement("IM", "Advanced", "Persistent storage of private data via PubSub", "XEP-0223")
async def private_items(stage):
    fields = {"FORM_TYPE": f"{PUBSUB}#publish-options", "pubsub#persist_items": "true", "pubsub#access_model": "whitelist"}
    fields = "".join(f"<field var='{name}'><value>{value}</value></field>" for name, value in fields.items())
    options = f"<publish-options><x xmlns='jabber:x:data' type='submit'>{fields}</x></publish-options>"
    await stage.romeo.publish("urn:example:secret", "current", "<secret xmlns='urn:example'/>", options)
    items = f"<pubsub xmlns='{PUBSUB}'><items node='urn:example:secret'/></pubsub>"
    assert (await stage.phone.ask("get", None, items)).find(".//{urn:example}secret") is not None
    try:
        await stage.juliet.ask("get", stage.romeo.boundjid.bare, items)
    except Exception as refused:  # slixmpp has several kinds of error for a refusal
        assert "error" in repr(refused).lower(), refused
    else:
        raise AssertionError("a contact reads what is private")


@requirement("IM", "Advanced", "Private XML storage", "XEP-0049")
async def private_xml(stage):
    await stage.romeo.ask("set", None, "<query xmlns='jabber:iq:private'><note xmlns='urn:example'>text</note></query>")
    found = await stage.phone.ask("get", None, "<query xmlns='jabber:iq:private'><note xmlns='urn:example'/></query>")
    assert found.findtext(".//{urn:example}note") == "text"


@requirement("IM", "Advanced", "Stream management", "XEP-0198")
@requirement("Mobile", "Core", "Stream management", "XEP-0198")
async def management(stage):
    managed = stage.client("juliet", "managed")
    managed.register_plugin("xep_0198")
    enabled = asyncio.get_running_loop().create_future()
    managed.add_event_handler("sm_enabled", lambda stanza: enabled.done() or enabled.set_result(stanza))
    await managed.start()
    assert (await asyncio.wait_for(enabled, WAIT))["resume"], "the session can be resumed"
    await managed.disconnect()


@requirement("IM", "Advanced", "History storage and retrieval", "XEP-0313")
async def archive(stage):
    with_juliet = f"<field var='with'><value>{stage.juliet.boundjid.bare}</value></field>"
    form = f"<x xmlns='jabber:x:data' type='submit'><field var='FORM_TYPE'><value>urn:xmpp:mam:2</value></field>{with_juliet}</x>"
    found = asyncio.get_running_loop().create_future()
    path = "{jabber:client}message/{urn:xmpp:mam:2}result"
    stage.romeo.register_handler(Callback("result", MatchXPath(path), lambda message: found.done() or found.set_result(str(message))))
    await stage.romeo.ask("set", None, f"<query xmlns='urn:xmpp:mam:2'>{form}</query>")
    assert "But soft!" in await asyncio.wait_for(found, WAIT)


@requirement("IM", "Core", "File upload", "XEP-0363")
async def upload(stage):
    request = f"<request xmlns='urn:xmpp:http:upload:0' filename='a.png' size='{len(PICTURE)}' content-type='image/png'/>"
    slot = await stage.romeo.ask("get", f"upload.{stage.domain}", request)
    put, get = (slot.find(f".//{{urn:xmpp:http:upload:0}}{name}") for name in ("put", "get"))
    headers = {header.get("name"): header.text for header in put} | {"Content-Type": "image/png"}
    async with aiohttp.ClientSession() as session:
        async with session.put(put.get("url"), data=PICTURE, headers=headers, ssl=stage.tls()) as response:
            assert response.status == 201, response
        async with session.get(get.get("url"), ssl=stage.tls()) as response:
            assert await response.read() == PICTURE


@requirement("Mobile", "Core", "Client state indication", "XEP-0352")
async def client_state(stage):
    assert "urn:xmpp:csi:0" in stage.romeo.offered, stage.romeo.offered
    stage.phone.send_raw("<inactive xmlns='urn:xmpp:csi:0'/><active xmlns='urn:xmpp:csi:0'/>")
    await core(stage)


@requirement("Mobile", "Advanced", "Third-party push notifications", "XEP-0357")
async def push(stage):
    assert "urn:xmpp:push:0" in await stage.romeo.announced(stage.romeo.boundjid.bare)
    app = f"jid='pubsub.{stage.domain}' node='compliance'"
    await stage.romeo.ask("set", None, f"<enable xmlns='urn:xmpp:push:0' {app}/>")
    await stage.romeo.ask("set", None, f"<disable xmlns='urn:xmpp:push:0' {app}/>")


@requirement("A/V calling", "Core", "STUN and TURN server discovery", "XEP-0215")
async def calls(stage):
    services = await stage.romeo.ask("get", stage.domain, "<services xmlns='urn:xmpp:extdisco:2'/>")
    assert services.find(".//{urn:xmpp:extdisco:2}service").get("type") in ("stun", "turn")


async def main(folder, port):
    stage = Stage(folder, port)
    people = (stage.romeo, stage.phone, stage.juliet)
    await asyncio.gather(*(person.start() for person in people))
    categories = ["Core", "Web", "IM", "Mobile", "A/V calling"]
    # The order of the checks matters, the order of the table is that of the specification.
    results = {}
    for row in ROWS:
        try:
            await asyncio.wait_for(row[4](stage), 2 * WAIT)
            results[row] = "yes"
        except Exception:
            traceback.print_exc()
            results[row] = "**no**"
    table = ["| Category | Required from | Feature | Specifications | Met |", "|---|---|---|---|---|"]
    for row in sorted(ROWS, key=lambda row: categories.index(row[0])):
        table.append("| " + " | ".join((*row[:4], results[row])) + " |")
    table = "\n".join(table)
    print(table)
    await asyncio.gather(*(person.disconnect() for person in people))
    missing = sum(result != "yes" for result in results.values())
    if missing:
        return f"{missing} requirements are not met"
    if table not in DOCS.read_text():
        return "docs/compliance.md shows another table: it must have the one above"
    return None


if __name__ == "__main__":
    sys.exit(asyncio.run(main(Path(sys.argv[1]), int(sys.argv[2]))))
