"""biboumi brings an IRC channel to Muster while the node that it is connected to is killed.

Usage: gateways.py DIR PORT IRC   (the folder with biboumi.cfg and the cluster's folder `muster`; the STARTTLS port of its first node;
the address of the IRC server). biboumi connects to port PORT + 90.
"""

import asyncio
import contextlib
import os
import signal
import sqlite3
import sys
from pathlib import Path

from balance import spread
from kit import until_async
from slix import WAIT, Client

CHANNEL = "#verona"
MESSAGES = 120


class Nurse:
    """Somebody in the channel who has nothing but IRC."""

    async def start(self, server):
        self.reader, self.writer = await asyncio.open_connection(server, 6667)
        self.heard, self.came = [], asyncio.Event()
        self.say("NICK Nurse", "USER nurse 0 * :Nurse", f"JOIN {CHANNEL}")
        self.reading = asyncio.create_task(self.read())
        await until_async(lambda: any(f"366 Nurse {CHANNEL}" in line for line in self.heard))

    def say(self, *lines):
        self.writer.write("".join(f"{line}\r\n" for line in lines).encode())

    async def read(self):
        while line := (await self.reader.readline()).decode().rstrip():
            if line.startswith("PING"):
                self.say(line.replace("PING", "PONG", 1))
            self.heard.append(line)

    def texts(self):
        """What others have said in the channel."""
        start = f" PRIVMSG {CHANNEL} :"
        return [line.split(start, 1)[1] for line in self.heard if start in line]


async def scene(folder, base, irc):
    cluster = folder / "muster"
    chosen = []
    balance = spread([base + 4, base + 14, base + 24], chosen.append)
    await asyncio.start_server(balance, "127.0.0.1", base + 90)
    with open(folder / "biboumi.log", "wb") as log:
        biboumi = await asyncio.create_subprocess_exec("biboumi", folder / "biboumi.cfg", stdout=log, stderr=log)
    try:
        await until_async(lambda: chosen)
        # biboumi lets a user say ten things at once and then one each second.
        with contextlib.closing(sqlite3.connect(folder / "biboumi.sqlite", timeout=WAIT)) as settings, settings:
            columns = "owner_, server_, ports_, tlsports_, throttlelimit_"
            settings.execute(f"INSERT INTO ircserveroptions_ ({columns}) VALUES ('romeo@localhost', ?, '6667', '', -1)", (irc,))
        await channel(cluster, base, irc, chosen)
    finally:
        biboumi.terminate()
        await biboumi.wait()


def accounts(cluster):
    return dict(line.split() for line in (cluster / "accounts").read_text().splitlines() if line.strip())


async def channel(cluster, base, irc, chosen):
    known = accounts(cluster)
    jid = next(jid for jid in known if jid.startswith("romeo"))
    nurse = Nurse()
    await nurse.start(irc)
    killed = (chosen[-1] - base) // 10
    # He is at another node than the gateway.
    romeo = Client(f"{jid}/orchard", known[jid], base + 10 * ((killed + 1) % 3), str(cluster / "ca.pem"))
    romeo.register_plugin("xep_0198")
    await romeo.start()
    room, muc = f"{CHANNEL}@irc.localhost", romeo.plugin["xep_0045"]
    await muc.join_muc_wait(room, "Romeo", timeout=WAIT)
    assert set(muc.get_roster(room)) == {"Nurse", "Romeo"}, muc.get_roster(room)
    heard = []
    romeo.add_event_handler("groupchat_message", lambda message: message["mucnick"] == "Nurse" and heard.append(message["body"]))

    for number in range(MESSAGES):
        if number == MESSAGES // 2:
            # On a busy machine the node can have a backlog, which would be lost with it.
            await until_async(lambda: str(number - 5) in heard)
            os.kill(int((cluster / f"node-{killed}" / "pid").read_text()), signal.SIGKILL)
        romeo.send_message(room, str(number), mtype="groupchat")
        nurse.say(f"PRIVMSG {CHANNEL} :{number}")
        # biboumi writes nothing while there is something to read.
        await asyncio.sleep(0.05)
    nurse.say(f"PRIVMSG {CHANNEL} :Good night")
    sent = [str(number) for number in range(MESSAGES)]
    await until_async(lambda: "Good night" in heard and set(nurse.texts()) == set(sent))
    # What was on its way to biboumi may come twice, and what was on its way from it may be lost: XEP-0114 has no acknowledgements.
    first = list(dict.fromkeys(nurse.texts()))
    assert first == sent, f"to the channel: {first}"
    assert heard == sorted(heard[:-1], key=int) + heard[-1:], f"from the channel: {heard}"
    twice, lost = len(nurse.texts()) - MESSAGES, MESSAGES + 1 - len(heard)
    assert lost < MESSAGES // 4, f"from the channel: {heard}"
    print(f"biboumi: kill -9 of its node, {MESSAGES} messages each way, in order; {twice} came twice to the channel, {lost} were lost by biboumi")
    await romeo.disconnect()


if __name__ == "__main__":
    folder, port, server = sys.argv[1:]
    asyncio.run(scene(Path(folder), int(port), server))
