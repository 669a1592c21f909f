"""Programs hear every message of a room through a web hook and a stream of Redis, while each node is restarted and one is killed.

Usage: programs.py MUSTER DIR PORT HOOK REDIS   (the binary; the folder of `make up`; the STARTTLS port of its first node; the port of
the web hook; the port of the Redis server)
"""

import asyncio
import base64
import hashlib
import hmac
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

from slix import WAIT, Client

PAUSE = 0.02


class Hook:
    """A program that takes events by HTTP. It refuses some of them at first."""

    def __init__(self, secret):
        self.key, self.ids, self.refused = base64.b64decode(secret), {}, 0

    async def serve(self, port):
        await asyncio.start_server(self.answer, "127.0.0.1", port)

    async def answer(self, reader, writer):
        try:
            while await reader.readline():
                headers = {}
                while (line := (await reader.readline()).decode().strip()):
                    name, value = line.split(":", 1)
                    headers[name.lower()] = value.strip()
                body = await reader.readexactly(int(headers["content-length"]))
                writer.write(b"HTTP/1.1 %s\r\ncontent-length: 0\r\n\r\n" % self.take(headers, body))
                await writer.drain()
        except (ConnectionError, asyncio.IncompleteReadError, asyncio.CancelledError):
            pass
        finally:
            writer.close()

    def take(self, headers, body):
        signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
        signature = base64.b64encode(hmac.digest(self.key, signed, hashlib.sha256)).decode()
        assert headers["webhook-signature"] == f"v1,{signature}", headers
        if len(self.ids) == 10 and not self.refused:
            self.refused += 1
            return b"503 Later"
        self.ids.setdefault(headers["webhook-id"], json.loads(body)["body"])
        return b"204 Taken"


async def stream(port):
    """The events in the stream: text by id, each once, in the order in which they first came; the number of entries."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(b"XRANGE muster:events - +\r\n")

    async def value():
        line = (await reader.readline()).decode().strip()
        kind, rest = line[0], line[1:]
        assert kind in "*$", line
        if kind == "*":
            return [await value() for _ in range(int(rest))]
        return (await reader.readexactly(int(rest) + 2))[:-2].decode()

    entries = [fields for _, fields in await value()]
    writer.close()
    ids = {}
    for fields in entries:
        fields = dict(zip(fields[::2], fields[1::2]))
        ids.setdefault(fields["id"], json.loads(fields["event"])["body"])
    return ids, len(entries)


def runs(pid):
    """The main thread of a killed process can be a zombie while other threads still hold its ports."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
        return "State:\tZ" not in status or "Threads:\t1\n" not in status
    except (FileNotFoundError, ProcessLookupError):
        return False


async def restart(muster, folder, node, port, how):
    """Ends a node, if it runs, and starts it again."""
    pid_file = folder / f"node-{node}" / "pid"
    pid = int(pid_file.read_text())
    if runs(pid):
        os.kill(pid, how)
    while runs(pid):
        await asyncio.sleep(0.05)
    with open(folder / f"node-{node}" / "log", "ab") as log:
        command = (muster, "serve", "--config", folder / f"node-{node}" / "muster.toml")
        # The node must outlive this program. asyncio kills its own children at exit.
        process = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True)
    pid_file.write_text(f"{process.pid}\n")
    for _ in range(40 * WAIT):
        try:
            reader, writer = await asyncio.open_connection("127.0.0.1", port + 10 * node + 58)
            writer.write(b"GET /ready HTTP/1.0\r\n\r\n")
            status = await reader.readline()
            writer.close()
            if b" 200 " in status:
                return
        except ConnectionError:
            pass
        await asyncio.sleep(0.1)
    raise TimeoutError(f"node-{node} does not become ready")


async def scene(muster, folder, base, hook_port, redis_port):
    for node in range(3):
        if not runs(int((folder / f"node-{node}" / "pid").read_text())):
            await restart(muster, folder, node, base, signal.SIGTERM)
    hook = Hook((folder.parent / "hook.secret").read_text())
    await hook.serve(hook_port)
    accounts = dict(line.split() for line in (folder / "accounts").read_text().splitlines() if line.strip())
    jid = next(jid for jid in accounts if jid.startswith("juliet"))
    juliet = Client(f"{jid}/programs", accounts[jid], base, str(folder / "ca.pem"))
    await juliet.start()
    room = f"hall@conference.{juliet.boundjid.domain}"
    await juliet.plugin["xep_0045"].join_muc_wait(room, "Juliet")
    await juliet.plugin["xep_0045"].set_room_config(room, await juliet.plugin["xep_0045"].get_room_config(room))

    # An event ends the task, because a cancellation could leave the last message unconfirmed.
    said, restarted = [], asyncio.Event()

    async def speaks():
        while not restarted.is_set():
            said.append(str(len(said)))
            juliet.send_message(room, said[-1], mtype="groupchat")
            await juliet.hears(said[-1])
            await asyncio.sleep(PAUSE)

    speaking = asyncio.create_task(speaks())
    # Her own node stays, because a client that returns is the subject of other tests.
    for node, how in ((1, signal.SIGTERM), (2, signal.SIGTERM), (1, signal.SIGKILL)):
        await restart(muster, folder, node, base, how)
    restarted.set()
    await speaking

    for _ in range(20 * WAIT):
        added, entries = await stream(redis_port)
        if len(hook.ids) == len(added) == len(said):
            break
        await asyncio.sleep(0.2)
    assert list(hook.ids.values()) == said, (len(said), list(hook.ids.values()))
    assert list(added.values()) == said, (len(said), list(added.values()))
    assert hook.refused == 1, "it was never refused, so nothing was tried again"
    print(f"programs: {len(said)} messages of a room, in order, through two restarts and a kill -9; {entries - len(added)} came twice")
    await juliet.disconnect()


if __name__ == "__main__":
    muster, folder, port, hook, redis = sys.argv[1:]
    asyncio.run(scene(muster, Path(folder), int(port), int(hook), int(redis)))
