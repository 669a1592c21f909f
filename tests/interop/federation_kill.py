"""The node that owns the connections to another server is killed while people of both servers write to each other.

Usage: federation_kill.py DIR PORT DIR PORT PID [keeps]   (as for federation.py; the process that is killed, to which nobody here is
connected; whether the other server keeps what was not acknowledged, so that it can lose nothing)
"""

import asyncio
import os
import signal
import sys
from pathlib import Path

from federation import Person
from slix import WAIT

MESSAGES = 200


def numbers(client):
    """The numbers that have come to a client, each once, in the order in which they first came."""
    heard, errors = [], set()

    def came(message):
        if message["type"] != "error" and message["body"] not in heard:
            heard.append(message["body"])

    # The event "message" needs a body. Prosody returns a message without its body if it has dialled the dying node.
    client.add_event_handler("message", came)
    client.add_event_handler("message_error", lambda message: errors.add(message["id"]))
    return heard, errors


async def scene(ours, port, theirs, their_port, owner, keeps):
    romeo, juliet = Person(ours, "romeo", port, "tomb"), Person(theirs, "juliet", their_port, "tomb")
    for client in (romeo, juliet):
        client.register_plugin("xep_0198")
    await asyncio.gather(romeo.start(), juliet.start())
    for one, other in ((romeo, juliet), (juliet, romeo)):
        one.send_message(other.boundjid, "Are you there?", mtype="chat")
        await other.hears("Are you there?")

    (at_romeo, bounced), (at_juliet, refused) = numbers(romeo), numbers(juliet)
    sent = []
    for number in range(MESSAGES):
        if number == MESSAGES // 2:
            os.kill(owner, signal.SIGKILL)
        for one, other in ((romeo, juliet), (juliet, romeo)):
            message = one.make_message(other.boundjid, str(number), mtype="chat")
            message["id"] = str(number)
            message.send()
        sent.append(str(number))
        await asyncio.sleep(0.01)

    def missing():
        return [number for number in sent if number not in at_juliet and number not in bounced]

    for _ in range(3 * WAIT * 10):
        if not missing():
            break
        await asyncio.sleep(0.1)
    assert not missing(), f"neither delivered nor reported: {missing()}"
    order = [int(number) for number in at_juliet]
    assert order == sorted(order), order
    # The other server may know no stream management. Then it can lose what was on its way, but must get through again.
    for _ in range(WAIT):
        juliet.send_message(romeo.boundjid, "Still there?", mtype="chat")
        await asyncio.sleep(1)
        if "Still there?" in at_romeo:
            break
    assert "Still there?" in at_romeo, at_romeo
    lost = [number for number in sent if number not in at_romeo and number not in refused]
    print(f"{juliet.boundjid.domain}: kill -9 of the owner, {MESSAGES} messages each way")
    print(f"  to it: {len(at_juliet)} delivered in order, {len(bounced)} reported; from it: {len(refused)} reported, {len(lost)} lost by it")
    assert not (keeps and lost), f"acknowledged and lost: {lost}"
    await asyncio.gather(romeo.disconnect(), juliet.disconnect())


if __name__ == "__main__":
    folder, port, peer, peer_port, pid, *keeps = sys.argv[1:]
    asyncio.run(scene(Path(folder), int(port), Path(peer), int(peer_port), int(pid), bool(keeps)))
