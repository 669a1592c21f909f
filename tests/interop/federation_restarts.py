"""Each node is restarted in turn, while a user exchanges messages with users of other servers and with a gateway.
No message may be lost, repeated or returned.

ejabberd runs with one correction, a hook in the script `federation`. Without it, ejabberd 23.01 loses messages that it has never written.
It routes them to the process of a closed stream, until `ejabberd_s2s` has noticed the end of that process.
No peer can prevent this: a closing tag, a stream error and the end of TLS or TCP all have that effect.
The hook keeps such messages for the next stream. It repeats no written message, so it hides no loss in Muster.

Usage: federation_restarts.py MUSTER DIR PORT [DIR PORT]...   (the binary; the folder of `muster up` and the STARTTLS port of its
first node; the folder and the port of each other domain)
"""

import asyncio
import contextlib
import itertools
import signal
import sys
from collections import Counter
from pathlib import Path

import slixmpp
from federation import Person
from kit import listens, until_async
from programs import restart

GATEWAY = "gateway.muster.example"
ROUNDS = 2
# The seconds between two messages of a sender to a receiver, and of traffic before and after a restart.
INTERVAL, MARGIN = 0.05, 1


class Gateway(slixmpp.ComponentXMPP):
    """A component that tries the nodes in turn. It keeps its messages while it has no connection."""

    def __init__(self, secret, ports):
        super().__init__(GATEWAY, secret)
        self.register_plugin("xep_0199")
        self.ports, self.is_open, self.waiting = itertools.cycle(ports), False, []
        self.add_event_handler("session_start", self.opened)
        self.add_event_handler("stream_error", lambda _: setattr(self, "is_open", False))
        self.add_event_handler("disconnected", lambda _: self.dial())

    def dial(self):
        self.is_open = False
        self.connect("127.0.0.1", next(filter(listens, self.ports)))

    def opened(self, _):
        self.is_open = True
        while self.waiting:
            self.write(self.waiting.pop(0))

    def write(self, message):
        """The queue of slixmpp would drop its messages at the end of the stream."""
        self.send_raw(str(message)) if self.is_open else self.waiting.append(message)


class Ledger:
    """The ids of all messages."""

    def __init__(self):
        self.sent, self.received, self.returned = [], Counter(), {}

    def watch(self, party):
        party.add_event_handler("message", lambda it: it["type"] == "error" or self.received.update([it["id"]]))
        party.add_event_handler("message_error", lambda it: self.returned.update({it["id"]: str(it["error"])}))

    def send(self, sender, receiver):
        is_gateway = isinstance(sender, Gateway)
        message = sender.make_message(receiver.boundjid, "Hist!", mtype="chat", mfrom=sender.boundjid if is_gateway else None)
        message["id"] = f"{sender.boundjid.domain} to {receiver.boundjid.domain} {len(self.sent)}"
        self.sent.append(message["id"])
        sender.write(message) if is_gateway else message.send()

    def missing(self):
        return [it for it in self.sent if it not in self.received and it not in self.returned]

    def exchange(self, romeo, others):
        for other in others:
            self.send(romeo, other)
            self.send(other, romeo)

    async def talk(self, romeo, others):
        while True:
            self.exchange(romeo, others)
            await asyncio.sleep(INTERVAL)

    async def check(self, romeo, others):
        """A last message in each direction follows all repetitions."""
        self.exchange(romeo, others)
        with contextlib.suppress(TimeoutError):
            await until_async(lambda: not self.missing())
        repeated = [it for it, count in self.received.items() if count > 1]
        assert not (self.missing() or repeated or self.returned), f"lost: {self.missing()}; repeated: {repeated}; returned: {self.returned}"


async def scene(muster, folder, base, peers):
    secrets = dict(line.split()[:2] for line in (folder / "components").read_text().splitlines())
    gateway, ledger = Gateway(secrets[GATEWAY], [base + 10 * node + 4 for node in range(3)]), Ledger()
    juliets = [Person(Path(peer), "juliet", int(port), "tomb") for peer, port in zip(peers[::2], peers[1::2])]
    gateway.dial()
    await asyncio.gather(until_async(lambda: gateway.is_open), *(juliet.start() for juliet in juliets))
    others = [gateway, *juliets]
    for other in others:
        ledger.watch(other)

    # Romeo is always at another node than the one that restarts.
    romeos = [Person(folder, "romeo", base + 10 * ((turn + 1) % 3), "tomb") for turn in range(3 * ROUNDS)]
    for node, romeo in zip(itertools.cycle(range(3)), romeos):
        ledger.watch(romeo)
        await romeo.start()
        await ledger.check(romeo, others)
        talk = asyncio.create_task(ledger.talk(romeo, others))
        await asyncio.sleep(MARGIN)
        await restart(muster, folder, node, base, signal.SIGTERM)
        await asyncio.sleep(MARGIN)
        talk.cancel()
        await ledger.check(romeo, others)
        await romeo.disconnect()
        print(f"node-{node} was restarted: {len(ledger.sent)} messages so far, none lost, repeated or returned", flush=True)


if __name__ == "__main__":
    asyncio.run(scene(sys.argv[1], Path(sys.argv[2]), int(sys.argv[3]), sys.argv[4:]))
