#!/usr/bin/env python3
"""Measures requests whose cost must not grow with the service, on one node with SQLite.

Usage: growth_bench.py MUSTER DIRECTORY [ACCOUNTS ...]

A service has a tenth as many rooms as accounts, and as many subscribers of one node as rooms. Half of the rooms are public.
The script writes the lists into the store directly. So the node must build its indexes, which is measured too.
The run fails if a request is refused, or if it needs more than twice the CPU at the last size than at the one before.
"""
import hashlib
import json
import os
import shutil
import sqlite3
import statistics
import sys
import time
from pathlib import Path

from kit import LONG_HANG_SECONDS, Stream, admin_request, free_port, spawn, stop, until

MUSTER, DIRECTORY = Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve()
SIZES = [int(size) for size in sys.argv[3:]] or [20_000, 200_000, 1_000_000]
ROOMS, PUBSUB, PASSWORD = 'conference.localhost', 'pubsub.localhost', os.urandom(16).hex()
PUBSUB_NS, RSM = 'http://jabber.org/protocol/pubsub', 'http://jabber.org/protocol/rsm'
# A request is repeated so often, or for so many seconds.
REPETITIONS, SECONDS_MAX = 100, 1
# Smaller differences in CPU are noise, in milliseconds.
NOISE = 0.3
CLIENT_PORT, HTTP = free_port(), f'127.0.0.1:{free_port()}'
MUSTER_TOML = f'''
[node]
data = "data"
drain_delay_seconds = 0
[storage]
path = "muster.db"
[limits]
work_per_minute_max = 1000000000
[[listener]]
kind = "client"
address = "127.0.0.1:{CLIENT_PORT}"
tls = "none"
rate_limited = false
[[listener]]
kind = "http"
address = "{HTTP}"
[[domain]]
name = "localhost"
search = true
admins = ["admin@localhost"]
quota = {{ accounts_max = 10000000, rooms_max = 1000000 }}
'''


class Refused(Exception):
    """The answer to a request lacks the expected text."""


class Client(Stream):
    def __init__(self, name):
        super().__init__(CLIENT_PORT, LONG_HANG_SECONDS)
        self.log_in(name, 'localhost', PASSWORD)

    def ask(self, kind, to, payload, expected="type='result'"):
        answer = self.exchange(f"<iq type='{kind}' id='q' {to and f'to={to!r}'}>{payload}</iq>", '</iq>|<iq [^>]*/>')
        if expected not in answer:
            raise Refused(answer[-500:])


def api(path, body=None):
    return admin_request(f'http://{HTTP}/api/v1{path}', DIRECTORY / 'data', body)


class Node:
    def __enter__(self):
        self.process = spawn('muster', MUSTER, 'serve', '--config', 'muster.toml', cwd=DIRECTORY)
        until('the node starts', lambda: self.process.poll() is not None or api('/accounts?limit=1'), LONG_HANG_SECONDS)
        assert self.process.poll() is None, f'the node does not start; see the log in {DIRECTORY}'
        return self

    def __exit__(self, *_):
        stop(self.process)

    def cpu(self):
        """The CPU time of all threads, in seconds. Linux derives the id of this clock from that of the process."""
        return time.clock_gettime((~self.process.pid << 3) | 2)

    def wait_until_idle(self):
        """Returns the seconds until the node uses less than 2 % of a core."""
        begin = time.monotonic()
        while time.monotonic() < begin + LONG_HANG_SECONDS:
            since, before = time.monotonic(), self.cpu()
            time.sleep(2)
            if self.cpu() - before < 0.04:
                return since - begin
        sys.exit('the node stays busy')


def word(number):
    """A word of six letters. Different numbers rarely give the same word."""
    return ''.join(chr(97 + byte % 26) for byte in hashlib.md5(str(number).encode()).digest()[:6])


def records(accounts):
    """The owner, collection, field and value of each record."""
    for n in range(accounts):
        yield 'localhost', 'accounts', f'user{n:07}@localhost', ''
    for n in range(accounts):
        entry = {'first': word(n % 100), 'last': word(n), 'nick': '', 'email': f'user{n}@example.org'}
        yield 'localhost', 'directory', f'user{n:07}@localhost', json.dumps(entry)
    node, until = f'{hashlib.sha256(b"news").hexdigest()[:32]}@{PUBSUB}', int(time.time() + 86400) * 1000
    for n in range(accounts // 10):
        room = f'room{n:06}@{ROOMS}'
        listing = {'name': f'Hall {word(n)}', 'description': f'About {word(n % 100)}', 'public': n % 2 == 0, 'is_open': True}
        yield ROOMS, 'rooms', room, json.dumps(listing)
        if n % 10 == 0:
            yield ROOMS, 'room-occupants', room, json.dumps({'occupants': 1 + n % 97, 'until': until})
        yield node, 'features', f'pubsub\nnews\nsuser{n:07}@localhost', '"subscribed"'


def prepare(accounts):
    shutil.rmtree(DIRECTORY, ignore_errors=True)
    DIRECTORY.mkdir(parents=True)
    (DIRECTORY / 'muster.toml').write_text(MUSTER_TOML)
    with Node():
        for name in 'admin', 'juliet':
            api('/accounts', {'jid': f'{name}@localhost', 'password': PASSWORD})
        Client('admin').ask('set', PUBSUB, f"<pubsub xmlns='{PUBSUB_NS}'><create node='news'/></pubsub>")
        Client('juliet').ask('set', '', "<vCard xmlns='vcard-temp'><N><GIVEN>Juliet</GIVEN><FAMILY>Capulet</FAMILY></N></vCard>")
    store = sqlite3.connect(DIRECTORY / 'muster.db')
    with store:
        store.executemany('INSERT INTO fields (owner, collection, field, value) VALUES (?, ?, ?, CAST(? AS BLOB))', records(accounts))
    store.close()


def requests(accounts):
    """The requests by name. Pages have 20 entries, and begin in the middle of their lists."""
    admin, juliet = Client('admin'), Client('juliet')
    page = lambda cursor='': f"<set xmlns='{RSM}'><max>20</max>{cursor}</set>"
    room, user = f'room{accounts // 20:06}@{ROOMS}', f'user{accounts // 20:07}@localhost'
    rooms = lambda cursor: juliet.ask('get', ROOMS, f"<query xmlns='http://jabber.org/protocol/disco#items'>{page(cursor)}</query>", '<item ')
    users = lambda fields, expected: admin.ask('set', 'localhost', f"<query xmlns='jabber:iq:search'>{fields}</query>", expected)
    own = lambda kind, name: juliet.ask(kind, PUBSUB, f"<pubsub xmlns='{PUBSUB_NS}'><{name} node='news' jid='juliet@localhost'/></pubsub>")
    subscribers = f"<pubsub xmlns='{PUBSUB_NS}#owner'><subscriptions node='news'/>{page(f'<after>{user}</after>')}</pubsub>"
    count = "<command xmlns='http://jabber.org/protocol/commands' node='http://jabber.org/protocol/admin#get-registered-users-num'/>"

    def channels(**fields):
        form = ''.join(f"<field var='{name}'><value>{value}</value></field>" for name, value in fields.items())
        form = f"<x xmlns='jabber:x:data' type='submit'>{form}</x>"
        juliet.ask('get', ROOMS, f"<search xmlns='urn:xmpp:channel-search:0:search'>{form}{page()}</search>", '<item ')

    return {
        'list of rooms': lambda: rooms(f'<after>{room}</after>'),
        'list of rooms, backwards': lambda: rooms(f'<before>{room}</before>'),
        'rooms with a rare word': lambda: channels(q=word(102)),
        'rooms with a frequent word': lambda: channels(q='hall'),
        'largest rooms': lambda: channels(all=1, key='{urn:xmpp:channel-search:0:order}nusers'),
        'users with a rare name': lambda: users('<last>capulet</last>', 'juliet@'),
        'users with a frequent name': lambda: users(f'<first>{word(7)}</first>', "type='result'"),
        'users by their user name': lambda: users(f'<nick>user{accounts - 1:07}</nick>', '<item '),
        'subscribe and unsubscribe': lambda: (own('set', 'subscribe'), own('set', 'unsubscribe')),
        'own subscriptions': lambda: own('get', 'subscriptions'),
        'page of subscribers': lambda: admin.ask('get', PUBSUB, subscribers, '<subscription '),
        'number of accounts': lambda: admin.ask('set', 'localhost', count, 'registeredusersnum'),
        'API: page of accounts': lambda: api(f'/accounts?limit=20&prefix=user{accounts // 100 - 1:05}'),
        'API: page of rooms': lambda: api(f'/rooms?limit=20&after={room}'),
        'API: domain with its counts': lambda: api('/domains/localhost'),
    }


def measure(node, request):
    """The mean CPU and the median latency after the first request, in milliseconds. None: the request is refused."""
    # The API allows 200 requests a second.
    time.sleep(1)
    try:
        request()
        latencies, before = [], node.cpu()
        while len(latencies) < REPETITIONS and (len(latencies) < 3 or sum(latencies) < SECONDS_MAX):
            begin = time.monotonic()
            request()
            latencies.append(time.monotonic() - begin)
        return (node.cpu() - before) / len(latencies) * 1000, statistics.median(latencies) * 1000
    except Refused as answer:
        print(f'refused: {answer}', file=sys.stderr)
        return None


def run(accounts):
    prepare(accounts)
    with Node() as node:
        seconds, cpu, all_requests = node.wait_until_idle(), node.cpu(), requests(accounts)
        begin = time.monotonic()
        all_requests['own subscriptions']()
        print(f'{accounts} accounts: the start and the indexes took {seconds:.0f} s and {cpu:.1f} s of CPU; '
              f'loading the node with {accounts // 10} subscribers took {(time.monotonic() - begin) * 1000:.0f} ms', flush=True)
        return {name: measure(node, request) for name, request in all_requests.items()}


os.umask(0o077)
results = [run(accounts) for accounts in SIZES]
print('\n| CPU / latency in ms |' + ''.join(f' {accounts:,} accounts |' for accounts in SIZES) + '\n|---|' + '---:|' * len(SIZES))
faults = []
for name in results[0]:
    row = [result[name] for result in results]
    print(f'| {name} |' + ''.join(f' {it[0]:.2f} / {it[1]:.2f} |' if it else ' refused |' for it in row))
    if None in row or len(row) > 1 and row[-1][0] > 2 * row[-2][0] + NOISE:
        faults.append(name)
sys.exit(f'refused, or more expensive in a larger service: {"; ".join(faults)}' if faults else 0)
