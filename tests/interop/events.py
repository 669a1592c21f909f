"""Publish-subscribe with slixmpp, across nodes: avatars, bookmarks, and the service of the domain.

Usage: events.py DIR PORT,PORT,...   (the folder of `make up`; STARTTLS ports of its nodes). Each client connects to another node.
"""

import asyncio
import hashlib
import sys
import time
from pathlib import Path
from xml.etree import ElementTree

from kit import until_async
from slix import WAIT, Client

PICTURE = hashlib.sha512(b"But soft").digest() * 1_000
PLUGINS = ("xep_0048", "xep_0049", "xep_0054", "xep_0059", "xep_0060", "xep_0084", "xep_0115", "xep_0153", "xep_0163", "xep_0402")


class Subscriber(Client):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        for plugin in PLUGINS:
            self.register_plugin(plugin)
        self.plugin["xep_0060"].map_node_event("urn:xmpp:bookmarks:1", "bookmark")
        self.plugin["xep_0163"].add_interest("urn:xmpp:bookmarks:1")

    def hears_of(self, event, is_meant=lambda stanza: True):
        """Call it before what causes the event."""
        heard = asyncio.get_running_loop().create_future()
        self.add_event_handler(event, lambda stanza: heard.done() or not is_meant(stanza) or heard.set_result(stanza))
        return asyncio.wait_for(heard, WAIT)


async def avatar(romeo, juliet):
    digest = romeo.plugin["xep_0084"].generate_id(PICTURE)

    def is_picture(event):
        # Juliet first receives what Romeo published last, which may be that he has no avatar.
        infos = event["pubsub_event"]["items"]["item"]["avatar_metadata"]["items"]
        return any(info["id"] == digest for info in infos)

    heard = juliet.hears_of("avatar_metadata_publish", is_picture)
    await romeo.plugin["xep_0084"].publish_avatar(PICTURE)
    info = {"id": digest, "type": "image/png", "bytes": str(len(PICTURE))}
    await romeo.plugin["xep_0084"].publish_avatar_metadata([info])
    await heard
    found = await juliet.plugin["xep_0084"].retrieve_avatar(romeo.boundjid.bare, digest)
    assert found["pubsub"]["items"]["item"]["avatar_data"]["value"] == PICTURE
    vcard = (await juliet.plugin["xep_0054"].get_vcard(romeo.boundjid.bare))["vcard_temp"]
    assert vcard["PHOTO"]["BINVAL"] == PICTURE, vcard
    print("avatar: event, picture and vCard, across nodes")


async def bookmarks(romeo, phone):
    heard = phone.hears_of("bookmark_publish")
    conference = ElementTree.Element("{urn:xmpp:bookmarks:1}conference", name="Hall", autojoin="true")
    await romeo.plugin["xep_0060"].publish(None, "urn:xmpp:bookmarks:1", id="hall@conference.localhost", payload=conference)
    assert (await heard)["pubsub_event"]["items"]["item"]["id"] == "hall@conference.localhost"
    old = await phone.plugin["xep_0048"].get_bookmarks(method="xep_0049")
    rooms = [str(room["jid"]) for room in old["private"]["bookmarks"]["conferences"]]
    assert rooms == ["hall@conference.localhost"], rooms
    print("bookmarks: event at the other client, and the same in private XML")


async def service(romeo, juliet):
    address = (await juliet.plugin["xep_0030"].get_items(juliet.boundjid.domain))["disco_items"]["items"]
    address = next(str(jid) for jid, _, name in address if str(jid).startswith("pubsub."))
    node, pubsub = f"sonnets-{time.time_ns()}", juliet.plugin["xep_0060"]
    await pubsub.create_node(address, node)
    await romeo.plugin["xep_0060"].subscribe(address, node)
    heard = romeo.hears_of("pubsub_publish")
    sonnet = ElementTree.Element("{urn:example}sonnet")
    await pubsub.publish(address, node, id="18", payload=sonnet)
    assert (await heard)["pubsub_event"]["items"]["item"]["id"] == "18"
    started, count = time.monotonic(), 500
    await asyncio.gather(*(pubsub.publish(address, node, id=str(number), payload=sonnet) for number in range(count)))
    print(f"service: {count / (time.monotonic() - started):.0f} publications a second")
    items = (await romeo.plugin["xep_0060"].get_items(address, node))["pubsub"]["items"]
    assert len(items["substanzas"]) == 10, items
    heard = romeo.hears_of("pubsub_delete")
    await pubsub.delete_node(address, node)
    await heard
    print("service: node of one user, subscribed by another, across nodes")


async def scene(folder):
    accounts = dict(line.split() for line in (folder / "accounts").read_text().splitlines() if line.strip())
    ports = [int(port) for port in sys.argv[2].split(",")]
    names = [jid for name in ("romeo", "romeo", "juliet") for jid in accounts if jid.startswith(name)]
    clients = [
        Subscriber(f"{jid}/events{number}", accounts[jid], ports[number % len(ports)], str(folder / "ca.pem"))
        for number, jid in enumerate(names)
    ]
    await asyncio.gather(*(client.start() for client in clients))
    romeo, phone, juliet = clients
    # They subscribe to each other without asking (slixmpp accepts by itself).
    romeo.send_presence_subscription(juliet.boundjid.bare)
    await until_async(lambda: romeo.client_roster[juliet.boundjid.bare]["subscription"] == "both")
    await avatar(romeo, juliet)
    await bookmarks(romeo, phone)
    await service(romeo, juliet)
    await asyncio.gather(*(client.disconnect() for client in clients))


asyncio.run(scene(Path(sys.argv[1])))
