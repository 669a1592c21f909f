"""A server that breaks the rules: forged senders, wrong keys and certificates, floods, endless elements. Others notice nothing.

Usage: federation_peer.py DIR PORT SERVER_PORT OWN_PORT   (for a cluster that takes 6,000 stanzas a minute from one domain: the folder of
`make up`, and the STARTTLS port for clients and the port for servers of a node; then the port where this server is called as
evil.example and below)
"""

import asyncio
import contextlib
import re
import ssl
import subprocess
import sys
import time
from pathlib import Path

from federation import Person

EVIL = "evil.example"
HEADER = (
    "<?xml version='1.0'?><stream:stream xmlns='jabber:server' xmlns:db='jabber:server:dialback' version='1.0' "
    "xmlns:stream='http://etherx.jabber.org/streams' from='{}' to='{}' id='1'>"
)
STARTTLS = "<{} xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>"
# Far over the limit of messages from one domain.
FLOOD = 30_000
# That limit. A domain can use one minute of it at once, and can owe ten further seconds.
STANZAS_PER_SECOND, BURST_SECONDS = 100, 70
CONNECTIONS = 500


def certify(folder, name, *, ca=None, days=30, purpose="serverAuth", domain=EVIL):
    """Makes a certificate; its file and its key."""
    certificate, key, extensions = (folder / f"{name}.{end}" for end in ("pem", "key", "extensions"))
    extensions.write_text(f"subjectAltName=DNS:{domain}\nextendedKeyUsage={purpose}\nbasicConstraints=critical,CA:FALSE\n")
    curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    request = subprocess.run(
        ["openssl", "req", *curve, "-subj", f"/CN={domain}", "-keyout", key], check=True, capture_output=True
    ).stdout
    sign = ["-CA", ca / "ca.pem", "-CAkey", ca / "ca.key", "-set_serial", "7"] if ca else ["-signkey", key]
    made = ["-days", str(days), "-extfile", extensions, "-out", certificate]
    subprocess.run(["openssl", "x509", "-req", *sign, *made], input=request, check=True, capture_output=True)
    return certificate, key


def context(files, side=ssl.PROTOCOL_TLS_CLIENT):
    made = ssl.SSLContext(side)
    made.check_hostname, made.verify_mode = False, ssl.CERT_NONE
    made.load_cert_chain(*files)
    return made


class Link:
    """A stream that this server opens."""

    def __init__(self, reader, writer):
        self.reader, self.writer, self.seen = reader, writer, ""

    def write(self, text):
        self.writer.write(text.encode())

    async def until(self, pattern):
        """Reads until this matches; None if the other side ends the stream first."""
        while not (found := re.search(pattern, self.seen)):
            data = await asyncio.wait_for(self.reader.read(65536), 60)
            if not data:
                return None
            self.seen += data.decode(errors="replace")
        self.seen = self.seen[found.end() :]
        return found

    async def is_ended(self):
        return await self.until("</stream:stream>") is not None or self.reader.at_eof()

    @classmethod
    async def open(cls, port, files, to, name=EVIL):
        """Over TLS; its features are the next thing to read."""
        link = cls(*await asyncio.open_connection("127.0.0.1", port, limit=1 << 22))
        link.write(HEADER.format(name, to) + STARTTLS.format("starttls"))
        assert await link.until("<proceed"), link.seen
        await link.writer.start_tls(context(files))
        link.seen = ""
        link.write(HEADER.format(name, to))
        return link

    @classmethod
    async def prove(cls, port, files, to, key="right"):
        """By dialback. None if the other side refuses."""
        link = await cls.open(port, files, to)
        link.write(f"<db:result from='{EVIL}' to='{to}'>{key}</db:result>")
        verdict = await link.until("<db:result [^>]*type=['\"](\\w+)")
        return link if verdict and verdict[1] == "valid" else None


def answering(files):
    """What this server does if it is called: it knows the key `right`, and reads no stanza."""

    async def serve(reader, writer):
        link = Link(reader, writer)
        try:
            opened = await link.until("<stream:stream [^>]*from=['\"]([^'\"]+)")
            link.write(HEADER.format(EVIL, opened[1]) + f"<stream:features>{STARTTLS.format('starttls')}</stream:features>")
            await link.until("<starttls[^>]*>")
            link.write(STARTTLS.format("proceed"))
            await writer.start_tls(context(files, ssl.PROTOCOL_TLS_SERVER))
            link.seen = ""
            await link.until("<stream:stream [^>]*>")
            link.write(HEADER.format(EVIL, opened[1]) + "<stream:features/>")
            asked = await link.until("<db:(result|verify) [^>]*>([^<]*)</db")
            if asked and asked[1] == "verify":
                verdict = "valid" if asked[2] == "right" else "invalid"
                link.write(f"<db:verify from='{EVIL}' to='{opened[1]}' id='1' type='{verdict}'/>")
            elif asked:
                link.write(f"<db:result from='{EVIL}' to='{opened[1]}' type='valid'/>")
            await asyncio.sleep(1000)
        except (ConnectionError, TypeError, ssl.SSLError, asyncio.CancelledError):
            writer.transport.abort()

    return serve


async def certificates(port, folder, to):
    """Only the certificate that is valid is accepted without dialback."""
    wrong = {
        "expired": certify(folder, "expired", ca=folder, days=0),
        "for another name": certify(folder, "other", ca=folder, domain="good.example"),
        "for clients only": certify(folder, "client", ca=folder, purpose="clientAuth"),
        "self-signed": certify(folder, "self"),
    }
    # OpenSSL 3.5 refuses a negative number of days. With 0 days a certificate expires after this second.
    await asyncio.sleep(1.1)
    right = certify(folder, "right", ca=folder)
    for name, files in {"valid": right, **wrong}.items():
        link = await Link.open(port, files, to)
        features = await link.until("<stream:features>.*</stream:features>")
        assert ("EXTERNAL" in features[0]) == (name == "valid"), f"{name}: {features[0]}"
        link.write("<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='EXTERNAL'>=</auth>")
        assert await link.until("<success" if name == "valid" else "<failure"), f"{name}: {link.seen}"
        link.writer.close()
    return wrong["self-signed"]


def message(sender, to, body, size=0):
    return f"<message from='{sender}' to='{to}' type='chat'><body>{body}</body><x xmlns='x'>{'x' * size}</x></message>"


async def forgeries(port, files, victim):
    to = victim.boundjid.domain
    assert await Link.prove(port, files, to, "wrong") is None, "a wrong key is accepted"
    link = await Link.prove(port, files, to)
    for sender in (f"nurse@good.{EVIL}", f"romeo@{to}", to, f"a b@{EVIL}"):
        link.write(message(sender, victim.boundjid, "Forged"))
    link.write(f"<db:result from='{EVIL}' to='{to}'>right</db:result>")
    assert await link.until("<db:result"), "a wrong sender ends the stream"
    link.writer.close()
    # Names whose servers never answer, on one stream.
    link = await Link.open(port, files, to)
    for number in range(200):
        link.write(f"<db:result from='x{number}.{EVIL}' to='{to}'>wrong</db:result>")
    assert await link.is_ended(), "a stream may claim any number of names"


async def endless(port, files, to):
    """An element without an end, before and after the proof."""
    for link in (await Link.open(port, files, to), await Link.prove(port, files, to)):
        link.write("<message><body>")
        with contextlib.suppress(ConnectionError):
            for _ in range(1000):
                link.write("x" * 65536)
                await link.writer.drain()
                # Without a turn of the loop, the writer does not notice the end of the connection.
                await asyncio.sleep(0)
        link.writer.transport.abort()


async def flood(port, files, victim):
    link = await Link.prove(port, files, victim.boundjid.domain)
    reading = asyncio.create_task(link.is_ended())
    with contextlib.suppress(ConnectionError):
        for _ in range(FLOOD // 100):
            link.write(message(f"a@{EVIL}/x", victim.boundjid, "Flood") * 100)
            await link.writer.drain()
    reading.cancel()
    link.writer.transport.abort()


async def crowd(port, files, to):
    """Connections that do nothing, and some that prove who they are."""
    idle = [asyncio.open_connection("127.0.0.1", port) for _ in range(CONNECTIONS)]
    idle = [link for link in await asyncio.gather(*idle, return_exceptions=True) if isinstance(link, tuple)]
    proved = await asyncio.gather(*(Link.prove(port, files, to) for _ in range(50)), return_exceptions=True)
    accepted = sum(isinstance(link, Link) for link in proved)
    assert accepted <= 32, f"{accepted} connections of one domain"
    for writer in [writer for _, writer in idle] + [link.writer for link in proved if isinstance(link, Link)]:
        writer.transport.abort()


async def unread(sender):
    """Messages to a server that reads nothing."""
    for number in range(1500):
        sender.send_message(f"a@{EVIL}", "x" * 5000, mtype="chat")
        await asyncio.sleep(0 if number % 50 else 0.01)


async def talk(folder, port):
    """Two people write to each other, in a process of their own. For each line of input: the longest time that a message took."""
    romeo, juliet = (Person(folder, name, port, "peer") for name in ("romeo", "juliet"))
    await asyncio.gather(romeo.start(), juliet.start())
    longest, number = 0, 0
    asked = asyncio.create_task(asyncio.to_thread(sys.stdin.readline))
    while True:
        number += 1
        begin = time.monotonic()
        romeo.send_message(juliet.boundjid, str(number), mtype="chat")
        await juliet.hears(str(number))
        longest = max(longest, time.monotonic() - begin)
        if asked.done():
            if not asked.result():
                return
            print(longest, flush=True)
            longest, asked = 0, asyncio.create_task(asyncio.to_thread(sys.stdin.readline))
        await asyncio.sleep(0.05)


def memory(folder):
    """Of the largest node, in MiB."""
    status = [Path(f"/proc/{pid.read_text().strip()}/status").read_text() for pid in folder.glob("node-*/pid")]
    return max(int(re.search(r"VmRSS:\s+(\d+)", text)[1]) for text in status) // 1024


async def scene(folder, port, server_port, own_port):
    victim = Person(folder, "admin", port, "peer")
    await victim.start()
    to, pipe = victim.boundjid.domain, subprocess.PIPE
    others = await asyncio.create_subprocess_exec(sys.executable, __file__, "talk", folder, str(port), stdin=pipe, stdout=pipe)
    files = await certificates(server_port, folder, to)
    await asyncio.start_server(answering(files), "127.0.0.1", own_port)
    begin = time.monotonic()
    for what, act in {
        "forged senders and keys": forgeries(server_port, files, victim),
        "endless elements": endless(server_port, files, to),
        f"{FLOOD} messages": flood(server_port, files, victim),
        # Its connections count for the limits until the node notices their end. So no later attack opens one.
        f"{CONNECTIONS} connections": crowd(server_port, files, to),
        "a server that does not read": unread(victim),
    }.items():
        await act
        # The other process answers only if all its messages have arrived.
        others.stdin.write(b"\n")
        longest = float(await others.stdout.readline())
        print(f"{what}: others waited {longest:.2f} s at most, {memory(folder)} MiB", flush=True)
        assert memory(folder) < 600
    heard = [victim.inbox.get_nowait()["body"] for _ in range(victim.inbox.qsize())]
    # A node can delay the excess or refuse it, so only the rate is certain.
    allowed = STANZAS_PER_SECOND * (BURST_SECONDS + time.monotonic() - begin)
    assert "Forged" not in heard and 0 < heard.count("Flood") <= allowed, (heard.count("Flood"), allowed)
    others.stdin.close()
    await asyncio.gather(others.wait(), victim.disconnect())


if __name__ == "__main__":
    if sys.argv[1] == "talk":
        asyncio.run(talk(Path(sys.argv[2]), int(sys.argv[3])))
    else:
        asyncio.run(scene(Path(sys.argv[1]), *map(int, sys.argv[2:])))
