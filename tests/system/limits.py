#!/usr/bin/env python3
"""The documented maxima at their full size, against real processes with default limits.

Usage: limits.py MUSTER DIRECTORY NODES [contacts] [rooms] [occupants]

Each case states how many stanzas of each kind every client must get. It fails if a number differs, a client gets an error,
or a connection ends. The variable PORT moves the ports.
"""
import asyncio
import base64
import collections
import hashlib
import hmac
import os
import re
import resource
import shutil
import subprocess
import sys
import time
from pathlib import Path

CONTACTS, ROOMS, OCCUPANTS = 5000, 500, 2000
# The messages in the archive of each of the many rooms, and their other occupants.
MESSAGES, MEMBERS = 20, 10
# This time without a stanza for any client counts as a hang.
HANG_SECONDS = 40

MUSTER, DIRECTORY, NODES = sys.argv[1], Path(sys.argv[2]).resolve(), int(sys.argv[3])
PORT = int(os.environ.get('PORT', 17222))
PROTOCOL = 'http://jabber.org/protocol/'
NOTIFIED = ['eu.siacs.conversations.axolotl.devicelist', PROTOCOL + 'nick', PROTOCOL + 'mood']
FEATURES = sorted([node + '+notify' for node in NOTIFIED] + [PROTOCOL + 'disco#info'])
VER = base64.b64encode(hashlib.sha1(('client/pc//<' + '<'.join(FEATURES) + '<').encode()).digest()).decode()
CAPS = f"<c xmlns='{PROTOCOL}caps' hash='sha-1' node='urn:limits' ver='{VER}'/>"
INFO = (f"<query xmlns='{PROTOCOL}disco#info' node='urn:limits#{VER}'><identity category='client' type='pc'/>"
        + ''.join(f"<feature var='{feature}'/>" for feature in FEATURES) + '</query>')
HEADER = "<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' to='localhost' version='1.0'>"
REQUEST = re.compile(rb"<iq [^>]*type='get'[^>]*>")
STANZAS = {'<presence ': 1, '<message ': 1, '<iq ': 1, '<forwarded ': -1}
failures = []


class Client(asyncio.BufferedProtocol):
    """Counts texts in its stream. It parses no XML, so one process can read millions of stanzas."""
    last_received, buffer = time.monotonic(), memoryview(bytearray(1 << 20))

    def __init__(self, name):
        self.name, self.rest, self.counts, self.goals = name, b'', collections.Counter(), {}
        self.handled, self.is_open, self.has_caps, self.reached = None, True, False, None

    def connection_made(self, transport):
        self.transport = transport

    def connection_lost(self, error):
        if self.is_open:
            failures.append(f'{self.name} lost its connection')

    def get_buffer(self, size):
        return self.buffer

    def buffer_updated(self, size):
        Client.last_received = time.monotonic()
        # A counted text has no `>` before its end, so this cut splits none.
        data, end, self.rest = (self.rest + self.buffer[:size]).rpartition(b'>')
        data += end
        if (at := data.find(b'error')) >= 0:
            failures.append(f'{self.name} got {data[max(at - 200, 0):at + 400]}')
        for text in self.goals:
            self.counts[text] += data.count(text.encode())
        if self.handled is not None:
            self.handled += sum(sign * data.count(text.encode()) for text, sign in STANZAS.items())
            if b'<r ' in data:
                self.send_late(f"<a xmlns='urn:xmpp:sm:3' h='{self.handled}'/>")
        for request in REQUEST.findall(data) if self.has_caps else []:
            id, asker = (re.search(f" {name}='([^']*)", request.decode())[1] for name in ('id', 'from'))
            self.send_late(f"<iq type='result' id='{id}' to='{asker}'>{INFO}</iq>")
        if self.reached and all(self.counts[text] >= count for text, count in self.goals.items()):
            self.reached.set()

    def send(self, xml):
        if not self.transport.is_closing():
            self.transport.write(xml.encode())

    def send_late(self, xml):
        """Sends after the round-trip time of a mobile network."""
        asyncio.get_running_loop().call_later(0.2, self.send, xml)

    def expect(self, goals):
        """From now on the client counts these texts."""
        self.goals, self.counts, self.reached = goals, collections.Counter(), asyncio.Event()

    async def ask(self, xml, goals):
        self.expect(goals)
        self.send(xml)
        await self.reached.wait()

    async def sync(self, xml=''):
        """Returns when the server has handled these stanzas."""
        await self.ask(xml + iq('get', "<ping xmlns='urn:xmpp:ping'/>", 'localhost', 'sync'), {"id='sync'": 1})

    async def close(self):
        self.is_open = False
        await self.ask('</stream:stream>', {'</stream:stream>': 1})
        self.transport.close()


async def log_in(user, device='r', node=0, is_managed=False):
    port = PORT - 1 + 10 * (node % NODES)
    _, client = await asyncio.get_running_loop().create_connection(lambda: Client(f'{user}/{device}'), '127.0.0.1', port)
    plain = base64.b64encode(f'\0{user}\0password'.encode()).decode()
    await client.ask(HEADER, {'</stream:features>': 1})
    await client.ask(f"<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>{plain}</auth>", {'<success': 1})
    await client.ask(HEADER, {'</stream:features>': 1})
    await client.ask(iq('set', f"<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>{device}</resource></bind>"), {'</iq>': 1})
    if is_managed:
        await client.ask("<enable xmlns='urn:xmpp:sm:3' resume='true'/>", {'<enabled': 1})
        client.handled = 0
    return client


async def each(things, work, at_once=50):
    turn = asyncio.Semaphore(at_once)

    async def one(thing):
        async with turn:
            return await work(thing)
    return await asyncio.gather(*map(one, things))


def crowd(count, managed_every=0):
    return each(range(count), lambda k: log_in(f'c{k}', node=k, is_managed=managed_every and k % managed_every == 0))


async def check(title, clients):
    """Waits until all clients have what they expect, and compares the numbers."""
    began = time.monotonic()
    for client in clients:
        await client.reached.wait()
    failures.extend(f'{title}: {it.name} got {dict(it.counts)}, not {it.goals}' for it in clients if dict(it.counts) != it.goals)
    print(f'{title}: {len(clients)} clients, {dict(clients[-1].counts)}, {time.monotonic() - began:.1f} s', flush=True)


def iq(kind, payload, to=None, id='q'):
    return f"<iq type='{kind}' id='{id}'" + (f" to='{to}'" if to else '') + f'>{payload}</iq>'


def pubsub(kind, request):
    return iq(kind, f"<pubsub xmlns='{PROTOCOL}pubsub'>{request}</pubsub>")


def form(kind, name, value):
    return (f"<x xmlns='jabber:x:data' type='submit'><field var='FORM_TYPE' type='hidden'><value>{PROTOCOL}{kind}</value></field>"
            f"<field var='{name}'><value>{value}</value></field></x>")


def join(room, nick):
    return f"<presence to='{room}/{nick}'><x xmlns='{PROTOCOL}muc'/><status>joined</status></presence>"


async def create(owner, room):
    await owner.ask(join(room, 'owner'), {'<subject': 1})
    persistent = form('muc#roomconfig', 'muc#roomconfig_persistentroom', 1)
    await owner.ask(iq('set', f"<query xmlns='{PROTOCOL}muc#owner'>{persistent}</query>", room), {"type='result'": 1})


async def subscribe_all():
    """Gives one user all contacts, and each contact three items."""
    user, others = await log_in('star'), await crowd(CONTACTS)
    items = ''.join(pubsub('set', f"<publish node='{node}'><item id='current'><x xmlns='urn:x'>{'x' * 200}</x></item></publish>")
                    for node in NOTIFIED)
    await each(others, lambda other: other.ask(items, {"type='result'": len(NOTIFIED)}))
    await user.sync(iq('get', "<query xmlns='jabber:iq:roster'/>"))
    # Each side approves the other in advance (RFC 6121 §3.4).
    await each(others, lambda other: other.sync("<presence type='subscribed' to='star@localhost'/>"))
    await user.sync(''.join(f"<presence type='{kind}' to='c{k}@localhost'/>" for kind in ('subscribed', 'subscribe') for k in range(CONTACTS)))
    user.expect({"subscription='both'": CONTACTS})
    for other in others:
        other.send("<presence type='subscribe' to='star@localhost'/>")
    await user.reached.wait()
    await each(others + [user], Client.close)


async def contacts():
    others = await crowd(CONTACTS)
    await each(others, lambda other: other.sync('<presence><status>contact</status></presence>'))
    for title, is_managed, is_inactive in [('managed', True, False), ('unmanaged', False, False), ('inactive', True, True)]:
        devices = [await log_in('star', f'{title}{k}', k, is_managed) for k in range(2)]
        for other in others:
            other.expect({f'{title}</': len(devices)})
        for device in devices:
            device.has_caps = True
            device.expect({"subscription='both'": CONTACTS, 'contact</': CONTACTS, '<event ': CONTACTS * len(NOTIFIED)})
            device.send(iq('get', "<query xmlns='jabber:iq:roster'/>") + "<inactive xmlns='urn:xmpp:csi:0'/>" * is_inactive
                        + f'<presence><status>{title}</status>{CAPS}</presence>')
        await check(f'the contacts see two {title} devices', others)
        # The server may hold stanzas for an inactive device. The numbers must be right whenever it becomes active.
        while is_inactive and time.monotonic() - Client.last_received < 2:
            await asyncio.sleep(0.2)
        for device in devices:
            device.send("<active xmlns='urn:xmpp:csi:0'/>")
        await check(f'two {title} devices log in', devices)
        for device in devices:
            device.expect({'again</': CONTACTS})
        for other in others:
            other.send("<presence><status>contact</status><x xmlns='urn:x'>again</x></presence>")
        await check('all contacts change their presence at once', devices)
        await each(devices, Client.close)
    await each(others, Client.close)


async def rooms():
    others, names = await crowd(ROOMS), [f'r{k}@conference.localhost' for k in range(ROOMS)]

    async def fill(k):
        await create(others[k], names[k])
        await others[k].ask(f"<message to='{names[k]}' type='groupchat'><body>old</body></message>" * MESSAGES, {'old</': MESSAGES})
    await each(range(ROOMS), fill)
    await each(range(ROOMS), lambda k: others[k].ask(''.join(join(names[k - j], k) for j in range(1, MEMBERS)), {'<subject': MEMBERS - 1}))
    user, node = await log_in('reader'), 'urn:xmpp:bookmarks:1'
    options = f"<publish-options>{form('pubsub#publish-options', 'pubsub#max_items', 'max')}</publish-options>"
    user.expect({"type='result'": ROOMS})
    for name in names:
        user.send(pubsub('set', f"<publish node='{node}'><item id='{name}'><conference xmlns='{node}' autojoin='true'/></item></publish>{options}"))
    await check('a client stores all bookmarks at once', [user])
    await user.close()
    for title, is_managed in [('managed', True), ('unmanaged', False)]:
        devices = [await log_in('reader', f'{title}{k}', k, is_managed) for k in range(2)]
        for device in devices:
            device.expect({'autojoin': ROOMS, "category='conference'": ROOMS, '<subject': ROOMS, "affiliation='owner'": ROOMS,
                           '<fin ': ROOMS, '<result ': ROOMS * MESSAGES})
            device.send(pubsub('get', f"<items node='{node}'/>") + '<presence/>' + ''.join(
                iq('get', f"<query xmlns='{PROTOCOL}disco#info'/>", name)
                + join(name, 'reader').replace("muc'/>", "muc'><history maxstanzas='0'/></x>")
                + iq('set', "<query xmlns='urn:xmpp:mam:2'/>", name) for name in names))
        await check(f'two {title} devices enter all rooms and read their archives', devices)
        for device in devices:
            device.expect({'new</': ROOMS})
        for other, name in zip(others, names):
            other.send(f"<message to='{name}' type='groupchat'><body>new</body><no-store xmlns='urn:xmpp:hints'/></message>")
        await check('each room sends a message', devices)
        await each(devices, Client.close)
    await each(others, Client.close)


async def occupants():
    everybody, room = await crowd(OCCUPANTS, managed_every=20), 'hall@conference.localhost'
    owner, *others, late = everybody
    await create(owner, room)
    owner.expect({'joined</': OCCUPANTS - 2})
    for k, other in enumerate(others):
        other.expect({'joined</': OCCUPANTS - 1, '<subject': 1})
        other.send(join(room, k))
    await check('all enter at once', [owner] + others)
    for occupant in everybody:
        occupant.expect({'joined</': OCCUPANTS if occupant is late else 1})
    late.send(join(room, 'late'))
    await check('the last one gets the whole list', everybody)
    for occupant in everybody:
        occupant.expect({'hello</': 1, 'changed</': 1})
    owner.send(f"<message to='{room}' type='groupchat'><body>hello</body></message>")
    late.send(f"<presence to='{room}/late'><status>changed</status></presence>")
    await check('a message and a presence reach all', everybody)
    for occupant in everybody:
        occupant.expect({'<destroy': 1})
    owner.send(iq('set', f"<query xmlns='{PROTOCOL}muc#owner'><destroy/></query>", room))
    await check('the room is destroyed', everybody)
    await each(everybody, Client.close)


async def watch(case):
    """Runs a case until its end, its first failure or a hang."""
    Client.last_received, task = time.monotonic(), asyncio.create_task(case())
    while not task.done() and not failures:
        await asyncio.wait([task], timeout=0.5)
        if time.monotonic() - Client.last_received > HANG_SECONDS:
            failures.append('a client waits for stanzas that do not come')
    if failures:
        sys.exit('\n'.join([f'{case.__name__} on {NODES} nodes has failed:'] + failures[:5]))
    task.result()


def keys(bits):
    """The SCRAM keys of the password (RFC 5803). All users share them, so the import derives none."""
    digest, salt = f'sha{bits}', b'0123456789abcdef'
    salted = hashlib.pbkdf2_hmac(digest, b'password', salt, 4096)
    parts = salt, hashlib.new(digest, hmac.digest(salted, b'Client Key', digest)).digest(), hmac.digest(salted, b'Server Key', digest)
    return 'SCRAM-SHA-{}$4096:{}${}:{}'.format(bits, *(base64.b64encode(part).decode() for part in parts))


def muster(*arguments, **variables):
    environment = dict(os.environ, MUSTER_AUTH__ITERATIONS='4096', **variables)
    subprocess.run([MUSTER, *map(str, arguments)], env=environment, check=True, stdout=subprocess.DEVNULL)


def start(**variables):
    muster('up', '--nodes', NODES, '--dir', DIRECTORY, '--port', PORT, '--plaintext', '--no-rate-limits', '--detach', **variables)


def main():
    cases = [case for case in (contacts, rooms, occupants) if case.__name__ in sys.argv[4:] or not sys.argv[4:]]
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    shutil.rmtree(DIRECTORY, ignore_errors=True)
    try:
        # A real user collects contacts over years. The cases run after a restart with the default limit.
        start(MUSTER_LIMITS__WORK_PER_MINUTE_MAX='100000000')
        users = ['star', 'reader'] + [f'c{k}' for k in range(CONTACTS if contacts in cases else OCCUPANTS)]
        secret = ' '.join(map(keys, (1, 256, 512)))
        (DIRECTORY / 'users').write_text(''.join(f'{user}@localhost {secret}\n' for user in users))
        muster('user', 'import', DIRECTORY / 'users', '--config', DIRECTORY / 'node-0/muster.toml')
        if contacts in cases:
            asyncio.run(watch(subscribe_all))
        muster('down', '--dir', DIRECTORY)
        start()
        for case in cases:
            print(f'== {case.__name__} on {NODES} nodes', flush=True)
            asyncio.run(watch(case))
    finally:
        muster('down', '--dir', DIRECTORY)


if __name__ == '__main__':
    main()
