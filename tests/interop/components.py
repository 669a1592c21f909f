"""Three instances of a component share a domain. An instance, its node and the owner of the domain are killed while people talk to it.

Usage: components.py MUSTER DIR PORT DOMAIN SECRET [partitioned]   (the binary; the folder of `make up`; the STARTTLS port of its first
node; the name and the secret of the component). The components connect to port PORT + 90.
"""

import asyncio
import contextlib
import os
import re
import signal
import sys
from pathlib import Path

from balance import spread
from programs import restart, runs
from kit import until_async
from slix import Client

MESSAGES = 1_000
# The unanswered messages of a person. So the number of repetitions does not depend on the speed of the machine.
WINDOW = 40
# What an earlier run has left does not count.
RUN = str(os.getpid())
PEOPLE = ("romeo", "juliet", "admin")


class Person(Client):
    """Somebody who tells the component numbers, and hears each of them again."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.register_plugin("xep_0198")
        self.heard, self.refused = [], []
        self.add_event_handler("message", self.hear)
        self.add_event_handler("stream_error", lambda error: print(f"{self.boundjid}: {error}", flush=True))

    def missing(self, sent):
        assert self.is_connected(), f"{self.boundjid} was disconnected"
        return sorted({*range(sent)} - {*self.heard, *self.refused})

    def hear(self, message):
        if message["from"].domain == DOMAIN:
            is_error = message["type"] == "error"
            run, _, number = message["id" if is_error else "body"].partition("-")
            if run == RUN:
                (self.refused if is_error else self.heard).append(int(number))


async def owner_of(muster, folder, domain):
    """The number of the node that owns the session of the component."""
    config = folder / "node-0" / "muster.toml"
    process = await asyncio.create_subprocess_exec(muster, "cluster", "ring", domain, "--config", config, stdout=asyncio.subprocess.PIPE)
    lines = (await process.communicate())[0].decode().splitlines()
    return int(next(line.split()[1] for line in lines if line.startswith("owner")).removeprefix("node-"))


async def scene(muster, folder, base, secret):
    accounts = dict(line.split() for line in (folder / "accounts").read_text().splitlines() if line.strip())
    for node in range(3):
        if not runs(int((folder / f"node-{node}" / "pid").read_text())):
            await restart(muster, folder, node, base, signal.SIGTERM)
    chosen = []
    await asyncio.start_server(spread([base + 4, base + 14, base + 24], chosen.append), "127.0.0.1", base + 90)
    bots, file = [], folder.parent / "received"
    file.unlink(missing_ok=True)

    async def start():
        number = len(bots)
        command = (sys.executable, Path(__file__).with_name("bot.py"), DOMAIN, secret, str(base + 90), file)
        with open(folder.parent / "bots.log", "ab") as log:
            bots.append(await asyncio.create_subprocess_exec(*command, stderr=log))
        await until_async(lambda: len(chosen) > number)

    owner = await owner_of(muster, folder, DOMAIN)
    # The people's own node lives: how clients return is the subject of other tests.
    home, other = (owner + 1) % 3, (owner + 2) % 3
    jids = [jid for jid in accounts if jid.split("@")[0] in PEOPLE]
    people = [Person(f"{jid}/components", accounts[jid], base + 10 * home, str(folder / "ca.pem")) for jid in jids]

    async def kill(node):
        await restart(muster, folder, node, base, signal.SIGKILL)

    try:
        for _ in range(3):
            await start()
        await asyncio.gather(*(person.start() for person in people))
        await talk(people, bots, start, lambda: kill(other), lambda: kill(owner))
        for person in people:
            check(person, file.read_text())
    finally:
        for bot in bots:
            if bot.returncode is None:
                bot.kill()
            await bot.wait()


async def talk(people, bots, start, kill_node, kill_owner):
    faults = []
    for number in range(MESSAGES):
        if number == MESSAGES // 4:
            bots[0].kill()
            faults.append(asyncio.create_task(start()))
        if number == MESSAGES // 2:
            faults.append(asyncio.create_task(kill_node()))
        if number == 3 * MESSAGES // 4:
            await faults[-1]
            faults.append(asyncio.create_task(kill_owner()))
        for person in people:
            message = person.make_message(f"echo@{DOMAIN}", f"{RUN}-{number}", mtype="chat")
            message["id"] = message["body"]
            message.send()
        await asyncio.sleep(0.01)
        await answered(people, number + 1 - WINDOW)
    await asyncio.gather(*faults)
    await answered(people, MESSAGES)


async def answered(people, count):
    with contextlib.suppress(TimeoutError):
        await until_async(lambda: not any(person.missing(count) for person in people))
    for person in people:
        assert not person.missing(count), f"{person.boundjid}: neither answered nor refused: {person.missing(count)}"


def check(person, notes):
    received = [int(number) for number in re.findall(rf"{person.boundjid.user} {RUN}-(\d+)", notes)]
    assert {*received} >= {*person.heard}
    # Answers that come through connections of different partitions have no order.
    for numbers in [received] if IS_PARTITIONED else [received, person.heard]:
        first = list(dict.fromkeys(numbers))
        assert first == sorted(first), f"{person.boundjid}: out of order: {first}"
    twice = len(person.heard) - len({*person.heard})
    # What a lost connection had not confirmed comes again.
    assert twice < MESSAGES // 10, f"{person.boundjid}: {twice} came twice"
    print(f"components: {MESSAGES} messages of {person.boundjid.user} in order, {len(person.refused)} refused, {twice} answered twice")


if __name__ == "__main__":
    program, directory, port, DOMAIN, secret, *IS_PARTITIONED = sys.argv[1:]
    asyncio.run(scene(program, Path(directory), int(port), secret))
