"""Servers that do not answer, answer one byte a second, or never end a line: nobody else waits for them.

Usage: federation_hostile.py DIR PORT DIR PORT PORT,PORT,PORT   (as for federation.py; then where the silent, the slow and the endless
server are called, as silent.example, slow.example and endless.example)
"""

import asyncio
import sys
import time
from pathlib import Path

from federation import Person
from slix import WAIT

OPENED = b"<?xml version='1.0'?><stream:stream xmlns='jabber:server' xmlns:stream='http://etherx.jabber.org/streams' version='1.0' id='"
SILENT = 300


async def silent(_writer):
    await asyncio.sleep(1000)


async def slow(writer):
    for byte in OPENED + bytes(1000):
        writer.write(bytes([byte]))
        await writer.drain()
        await asyncio.sleep(1)


async def endless(writer):
    writer.write(OPENED)
    while True:
        writer.write(b"x" * 65536)
        await writer.drain()


def server(behave):
    async def serve(_reader, writer):
        try:
            await behave(writer)
        except (ConnectionError, asyncio.CancelledError):
            writer.transport.abort()

    return serve


async def scene(ours, port, theirs, their_port, ports):
    for behave, at in zip((silent, slow, endless), ports):
        await asyncio.start_server(server(behave), "127.0.0.1", at)
    admin, nurse = Person(ours, "admin", port, "tower"), Person(theirs, "nurse", their_port, "tower")
    await asyncio.gather(admin.start(), nurse.start())
    begin = time.monotonic()
    # More names than a node calls at once.
    names = [f"x{number}.silent.example" for number in range(SILENT)] + ["silent.example", "slow.example", "endless.example"]
    for name in names:
        admin.send_message(f"somebody@{name}", "Anybody there?", mtype="chat")
    admin.send_message(nurse.bare, "Nurse?", mtype="chat")
    await nurse.hears("Nurse?")
    took = time.monotonic() - begin
    early = [admin.inbox.get_nowait() for _ in range(admin.inbox.qsize())]
    assert all(message["from"].domain != "slow.example" for message in early), "the message waited for the slow server"
    for message in early:
        admin.inbox.put_nowait(message)
    # Half a minute later the others come, too; that is tested elsewhere.
    told = set()
    while len(told) < SILENT // 2 or "endless.example" not in told:
        message = await asyncio.wait_for(admin.inbox.get(), WAIT)
        assert message["type"] == "error" and "not delivered" in message["error"]["text"], message
        told.add(message["from"].domain)
    print(f"{len(names)} servers that do not answer: others waited {took:.1f} s")
    await asyncio.gather(admin.disconnect(), nurse.disconnect())


if __name__ == "__main__":
    folder, port, peer, peer_port, ports = sys.argv[1:]
    hostile = [int(port) for port in ports.split(",")]
    asyncio.run(scene(Path(folder), int(port), Path(peer), int(peer_port), hostile))
