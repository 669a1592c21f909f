#!/usr/bin/env python3
"""A room grows from 500 occupants to a very large size, and then its node is killed. Prints the cost of a delivery at both sizes.

Usage: large_room.py MUSTER DIRECTORY NODES OCCUPANTS

The same clients also fill rooms of 500. That figure separates the size of the room from the number of sessions.
The clients connect to the nodes that do not own the room, with one process for each node. All nodes own sessions.
The test fails if a client misses a message, gets one twice, gets an error or loses its connection.
"""
import asyncio
import base64
import hashlib
import hmac
import json
import multiprocessing
import os
import re
import resource
import shutil
import signal
import sqlite3
import subprocess
import sys
import time
import urllib.request
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from limits import DIRECTORY, MUSTER, NODES, PORT, create, each, failures, join, log_in, muster, start, watch

ROOM, SMALL, LARGE = 'hall@conference.localhost', 500, int(sys.argv[4])
MESSAGES = 10
# The time for the delayed work of a message, such as acknowledgements.
PAUSE_SECONDS = 3
CONFIG = ['--config', DIRECTORY / 'node-0/muster.toml']
# The state of one process with clients.
clients, runner = [], asyncio.new_event_loop()


def run(work, *arguments):
    async def large_room():
        await work(*arguments)
    runner.run_until_complete(watch(large_room))


async def enter(node, numbers):
    async def one(number):
        client = await log_in(f'c{number:06}', node=node, is_managed=True)
        await (client.ask(join(ROOM, number), {'<subject': 1}) if number else create(client, ROOM))
        return client
    clients.extend(await each(numbers, one, at_once=200))


def small_room(client):
    """The small room of a client, and the client's number in it."""
    room, number = divmod(int(client.name[1:7]), SMALL)
    return f'small{room}@conference.localhost', number


async def enter_small_rooms(creates):
    async def one(client):
        room, number = small_room(client)
        await (client.ask(join(room, number), {'<subject': 1}) if number else create(client, room))
    await each([it for it in clients if (small_room(it)[1] == 0) == creates], one)


async def talk_in_small_rooms(text):
    for client in clients:
        room, number = small_room(client)
        if number == 0:
            client.send(f"<message to='{room}' type='groupchat'><body>{text}</body></message>")
    await talk(False, [text])


async def expect(texts):
    for client in clients:
        client.expect({f'{text}</body>': 1 for text in texts})


async def talk(is_speaker, texts, victim=None):
    """Each client gets each text once. The speaker kills the process `victim` when the first message has returned."""
    if is_speaker:
        clients[0].send(''.join(f"<message to='{ROOM}' type='groupchat'><body>{text}</body></message>" for text in texts))
    if is_speaker and victim:
        while not any(clients[0].counts.values()):
            await asyncio.sleep(0.001)
        os.kill(victim, signal.SIGKILL)
    for client in clients:
        await client.reached.wait()
    await asyncio.sleep(PAUSE_SECONDS)
    failures.extend(f'{it.name} got {dict(it.counts)}' for it in clients if dict(it.counts) != it.goals)


def pid(node):
    return int((DIRECTORY / f'node-{node}/pid').read_text().split()[0])


def totals():
    """Frames and bytes between all nodes, their CPU microseconds, and the time."""
    text = ''.join(urllib.request.urlopen(f'http://127.0.0.1:{PORT + 58 + 10 * node}/metrics').read().decode() for node in range(NODES))
    sent = [sum(map(float, re.findall(rf'muster_link_{name}_total{{direction="out"}} (\S+)', text))) for name in ('messages', 'bytes')]
    threads = (file for node in range(NODES) for file in Path(f'/proc/{pid(node)}/task').glob('*/schedstat'))
    return *sent, sum(int(file.read_text().split()[0]) for file in threads) / 1000, time.monotonic()


def measure(work):
    before = totals()
    work()
    return [new - old for new, old in zip(totals(), before)]


def test():
    owner = int(re.search(r'owner +node-(\d+)', subprocess.check_output([MUSTER, 'cluster', 'ring', ROOM, *CONFIG], text=True))[1])
    nodes = [node for node in range(NODES) if node != owner]
    pools = [ProcessPoolExecutor(1, multiprocessing.get_context('spawn')) for _ in nodes]

    def on_all(work, arguments):
        for job in [pool.submit(run, work, *arguments(k)) for k, pool in enumerate(pools)]:
            job.result()

    def say(*texts, victim=None):
        on_all(expect, lambda _: (texts,))
        on_all(talk, lambda k: (k == 0, texts, victim))

    def say_in_small_rooms(text):
        on_all(expect, lambda _: ([text],))
        on_all(talk_in_small_rooms, lambda _: (text,))

    def report(title, size, say):
        say('welcome')
        *idle, idle_seconds = measure(lambda: on_all(asyncio.sleep, lambda _: (MESSAGES * PAUSE_SECONDS,)))
        *busy, seconds = measure(lambda: [say(f'm{k}') for k in range(MESSAGES)])
        cost = [(total - base * seconds / idle_seconds) / size / MESSAGES for total, base in zip(busy, idle)]
        print('{}, one delivery: {:.3f} frames, {:.0f} bytes, {:.0f} µs of CPU'.format(title, *cost), flush=True)

    pools[0].submit(run, enter, nodes[0], [0]).result()
    for first, size in (1, SMALL), (SMALL, LARGE):
        on_all(enter, lambda k: (nodes[k], range(first + k, size, len(nodes))))
        report(f'{size} occupants', size, say)
    for creates in True, False:
        on_all(enter_small_rooms, lambda _: (creates,))
    report(f'{LARGE // SMALL} rooms of {SMALL}', LARGE, say_in_small_rooms)
    began = time.monotonic()
    say('one', 'two', 'three', victim=pid(owner))
    print(f'node {owner} was killed; all occupants had three messages after {time.monotonic() - began - PAUSE_SECONDS:.0f} s', flush=True)
    say('afterwards')
    # An orderly stop would hand all sessions from node to node.
    for node in nodes:
        os.kill(pid(node), signal.SIGKILL)


def create_accounts():
    """Writes the accounts to the store. Their keys have one iteration, so that logins are cheap."""
    def keys(digest, salt=b'0123456789abcdef'):
        salted = hashlib.pbkdf2_hmac(digest, b'password', salt, 1)
        client, server = (hmac.digest(salted, name, digest) for name in (b'Client Key', b'Server Key'))
        parts = {'salt': salt, 'stored_key': hashlib.new(digest, client).digest(), 'server_key': server}
        return {'iterations': 1} | {name: base64.b64encode(part).decode() for name, part in parts.items()}
    value = json.dumps({digest: keys(digest) for digest in ('sha1', 'sha256', 'sha512')}).encode()
    store = sqlite3.connect(DIRECTORY / 'muster.db', timeout=60)
    for first in range(0, LARGE, SMALL):
        with store:
            rows = ((f'c{number:06}@localhost', value) for number in range(first, first + SMALL))
            store.executemany("INSERT INTO documents VALUES (?, 'credentials', ?)", rows)
    store.close()


def main():
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    shutil.rmtree(DIRECTORY, ignore_errors=True)
    limits = {'OCCUPANTS': LARGE, 'PRESENCE_OCCUPANTS': 100, 'HISTORY': 1, 'SENT_BYTES_PER_MINUTE': 1 << 33}
    try:
        start(MUSTER_NODE__THREADS='1', **{f'MUSTER_LIMITS__ROOM_{name}_MAX': str(value) for name, value in limits.items()})
        create_accounts()
        test()
    finally:
        muster('down', '--dir', DIRECTORY)


if __name__ == '__main__':
    main()
