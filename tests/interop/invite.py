"""Invitations, across nodes: a link made by a client, or by an operator, brings a newcomer to an account and a first contact.

Usage: invite.py MUSTER DIR PORT,PORT,PORT   (the binary; the folder of `muster up`; STARTTLS ports of its nodes).
"""

import asyncio
import re
import subprocess
import sys
import time
from pathlib import Path
from xml.etree import ElementTree as ET

import aiohttp

from kit import until_async
from slix import WAIT, Client

COMMANDS = "http://jabber.org/protocol/commands"


async def befriended(client, contact):
    await until_async(lambda: client.client_roster[contact]["subscription"] == "both")


async def invite(client):
    """The links that the server's command gives: for browsers, and for apps."""
    iq = client.make_iq_set(ito=client.boundjid.domain)
    iq.append(ET.fromstring(f"<command xmlns='{COMMANDS}' node='urn:xmpp:invite#invite' action='execute'/>"))
    answer = (await iq.send(timeout=WAIT)).xml
    fields = {field.get("var"): field.findtext("{jabber:x:data}value") for field in answer.iter("{jabber:x:data}field")}
    return fields["landing-url"], fields["uri"]


async def newcomer(name, password, port, ca, inviter):
    """Logs in for the first time: the inviter is a contact already."""
    client = Client(f"{name}@{inviter.boundjid.domain}/first", password, port, ca)
    await client.start()
    await asyncio.gather(befriended(client, inviter.boundjid.bare), befriended(inviter, client.boundjid.bare))
    inviter.send_message(client.boundjid.bare, "Welcome", mtype="chat")
    await client.hears("Welcome")
    await client.disconnect()


async def by_web(page, name, password):
    async with aiohttp.ClientSession() as session:
        async with session.get(page) as response:
            assert response.status == 200 and "Make an account" in await response.text(), response
        async with session.post(page, data={"username": name, "password": password}) as response:
            assert response.status == 200 and f"{name}@" in await response.text(), await response.text()
        async with session.post(page, data={"username": name + "2", "password": password}) as response:
            assert response.status == 404, "an invitation works once"


async def by_client(uri, name, password, port, domain):
    """Pre-authenticated registration (XEP-0445) on a stream that is not logged in."""
    token = re.search("preauth=(\\w+)", uri)[1]
    reader, writer = await asyncio.open_connection("127.0.0.1", port + 1, ssl=tls(), server_hostname=domain)

    async def says(text, until):
        writer.write(text.encode())
        heard = ""
        while until not in heard:
            heard += (await asyncio.wait_for(reader.read(65536), WAIT)).decode()
        return heard

    stream = f"<stream:stream to='{domain}' version='1.0' xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'>"
    assert "urn:xmpp:ibr-token:0" in await says(stream, "</stream:features>")
    answer = await says(f"<iq type='set' id='1' to='{domain}'><preauth xmlns='urn:xmpp:pars:0' token='{token}'/></iq>", ">")
    assert "result" in answer, answer
    query = f"<query xmlns='jabber:iq:register'><username>{name}</username><password>{password}</password></query>"
    answer = await says(f"<iq type='set' id='2' to='{domain}'>{query}</iq>", ">")
    assert "result" in answer, answer
    writer.close()


def tls():
    import ssl

    return ssl.create_default_context(cafile=str(folder / "ca.pem"))


async def scene(muster, ports):
    accounts = dict(line.split() for line in (folder / "accounts").read_text().splitlines() if line.strip())
    romeo_jid = next(jid for jid in accounts if jid.startswith("romeo"))
    ca, domain = str(folder / "ca.pem"), romeo_jid.split("@")[1]
    romeo = Client(romeo_jid + "/inviter", accounts[romeo_jid], ports[0], ca)
    await romeo.start()
    stamp = str(time.time_ns())[-9:]

    page, _ = await invite(romeo)
    await by_web(page, "web" + stamp, "queen mab")
    await newcomer("web" + stamp, "queen mab", ports[1], ca, romeo)
    print("invited by a client: an account by the web page, and a contact, across nodes")

    _, uri = await invite(romeo)
    await by_client(uri, "app" + stamp, "queen mab", ports[2], domain)
    await newcomer("app" + stamp, "queen mab", ports[0], ca, romeo)
    print("invited by a client: an account by pre-authenticated registration, and a contact")

    config = str(folder / "node-1" / "muster.toml")
    made = subprocess.run([muster, "invitation", "add", "--name", "cli" + stamp, "--from", romeo_jid, "--config", config],
                          capture_output=True, text=True, check=True)
    page = made.stdout.split()[0]
    async with aiohttp.ClientSession() as session:
        async with session.post(page, data={"password": "queen mab"}) as response:
            assert response.status == 200, await response.text()
    await newcomer("cli" + stamp, "queen mab", ports[2], ca, romeo)
    print("invited by an operator: the reserved name, and a contact")
    await romeo.disconnect()


if __name__ == "__main__":
    folder = Path(sys.argv[2])
    asyncio.run(scene(sys.argv[1], [int(port) for port in sys.argv[3].split(",")]))
