#!/usr/bin/env python3
"""Users who chat in pairs and in a room, with stream management, until SIGTERM. It needs only the standard library.

Usage: chat.py DOMAIN CA PASSWORD USERS HOST:PORT...   (the accounts are user0, user1, ...; the ports use direct TLS)

It prints its counters as JSON each second, last with "done". A lost session, and a lost, repeated or refused message, is a fault.
"""
import asyncio
import base64
import collections
import json
import random
import signal
import ssl
import sys
from xml.etree.ElementTree import XMLPullParser, tostring

DOMAIN, CA, PASSWORD, USERS, ADDRESSES = *sys.argv[1:4], int(sys.argv[4]), sys.argv[5:]
ROOM, SM, MUC = f'hall@conference.{DOMAIN}', "xmlns='urn:xmpp:sm:3'", 'http://jabber.org/protocol/muc'
TLS = ssl.create_default_context(cafile=CA)
# A connection that is silent for so long is replaced. Four times as long without an end counts as a hang.
SILENCE_SECONDS = 30
counters, faults = collections.Counter(sent=0, received=0, resumed=0), []


def name(element):
    return element.tag.rpartition('}')[2]


class User:
    def __init__(self, number):
        self.name, self.partner = f'user{number}', f'user{(number + 1) % USERS}@{DOMAIN}/test'
        self.session, self.writer, self.is_online, self.has_joined = None, None, False, asyncio.Event()
        self.unacked, self.acked, self.handled, self.sent = collections.deque(), 0, 0, 0
        self.expected = collections.Counter()

    def write(self, xml):
        self.writer.write(xml.encode())

    def send(self, stanza):
        self.unacked.append(stanza)
        if self.is_online:
            self.write(f'{stanza}<r {SM}/>')

    def confirm(self, count):
        while self.acked < int(count):
            self.unacked.popleft()
            self.acked += 1

    async def read(self):
        """The next child of the stream."""
        while True:
            for event, element in self.parser.read_events():
                self.depth += 1 if event == 'start' else -1
                if event == 'end' and self.depth == 1:
                    return element
            data = await asyncio.wait_for(self.reader.read(65536), SILENCE_SECONDS)
            if not data:
                raise ConnectionError('closed')
            self.parser.feed(data)

    async def ask(self, xml, *answers):
        self.write(xml)
        answer = await self.read()
        if name(answer) not in answers:
            raise ConnectionError(tostring(answer).decode())
        return answer

    async def open_stream(self):
        self.parser, self.depth = XMLPullParser(['start', 'end']), 0
        streams = "xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'"
        await self.ask(f"<stream:stream {streams} to='{DOMAIN}' version='1.0'>", 'features')

    async def connect(self):
        host, port = random.choice(ADDRESSES).rsplit(':', 1)
        self.reader, self.writer = await asyncio.wait_for(asyncio.open_connection(host, port, ssl=TLS, server_hostname=DOMAIN), 10)
        await self.open_stream()
        plain = base64.b64encode(f'\0{self.name}\0{PASSWORD}'.encode()).decode()
        await self.ask(f"<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>{plain}</auth>", 'success')
        await self.open_stream()
        if self.session:
            answer = await self.ask(f"<resume {SM} previd='{self.session}' h='{self.handled}'/>", 'resumed', 'failed')
            if name(answer) == 'failed':
                raise RuntimeError(f'{self.name} has lost its session: {tostring(answer).decode()}')
            self.confirm(answer.get('h'))
            counters['resumed'] += 1
        else:
            await self.ask("<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>test</resource></bind></iq>", 'iq')
            self.session = (await self.ask(f"<enable {SM} resume='true'/>", 'enabled')).get('id')
        self.write(''.join(self.unacked) + f'<r {SM}/>')
        self.is_online = True

    def handle(self, element):
        kind, body = element.get('type'), element.findtext('{jabber:client}body')
        self.handled += name(element) in ('message', 'presence', 'iq')
        if name(element) == 'a':
            self.confirm(element.get('h'))
        elif name(element) == 'r':
            self.write(f"<a {SM} h='{self.handled}'/>")
        elif kind in ('error', 'unavailable'):
            faults.append(f'{self.name} got {tostring(element).decode()}')
        elif body:
            source = element.get('from')
            if int(body) != self.expected[source]:
                faults.append(f'{self.name} got message {body} of {source} in place of {self.expected[source]}')
            self.expected[source] = int(body) + 1
            counters['received'] += 1
        elif name(element) == 'presence' and element.get('from') == f'{ROOM}/{self.name}':
            self.has_joined.set()

    async def run(self):
        while True:
            try:
                await self.connect()
                while True:
                    self.handle(await self.read())
            except (OSError, TimeoutError) as error:
                print(f'{self.name} connects again: {error!r}', file=sys.stderr, flush=True)
            except RuntimeError as error:
                return faults.append(str(error))
            self.is_online = False
            if self.writer:
                self.writer.transport.abort()
            await asyncio.sleep(0.2)

    def talk(self):
        for to, kind in (self.partner, 'chat'), (ROOM, 'groupchat'):
            self.send(f"<message to='{to}' type='{kind}'><body>{self.sent}</body></message>")
        self.sent += 1
        counters['sent'] += 2


def report(**more):
    # A report has the first faults. The others can explain them.
    while faults[5:]:
        print(faults.pop(5), file=sys.stderr)
    print(json.dumps({**counters, 'faults': faults, **more}), flush=True)


async def enter(users):
    for user in users:
        user.send(f"<presence to='{ROOM}/{user.name}'><x xmlns='{MUC}'><history maxstanzas='0'/></x></presence>")
        await user.has_joined.wait()
        if user is users[0]:
            user.send(f"<iq to='{ROOM}' type='set' id='c'><query xmlns='{MUC}#owner'><x xmlns='jabber:x:data' type='submit'/></query></iq>")
            while user.unacked:
                await asyncio.sleep(0.1)


async def settle(users):
    """Returns when each message is acknowledged, and has reached the partner or all occupants."""
    while not faults and (counters['received'] < counters['sent'] // 2 * (1 + USERS) or any(user.unacked for user in users)):
        for user in users:
            if user.is_online:
                user.write(f'<r {SM}/>')
        await asyncio.sleep(0.5)


async def main():
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    users = [User(number) for number in range(USERS)]
    tasks = [asyncio.create_task(user.run()) for user in users]
    try:
        await asyncio.wait_for(enter(users), 4 * SILENCE_SECONDS)
        while not stop.is_set():
            for user in users:
                user.talk()
                await asyncio.sleep(1 / USERS)
            report()
        await asyncio.wait_for(settle(users), 4 * SILENCE_SECONDS)
    except TimeoutError:
        faults.append('messages are missing' if counters['sent'] else 'the users could not join the room')
    faults.extend(repr(task.exception()) for task in tasks if task.done() and task.exception())
    report(done=True)


if __name__ == '__main__':
    asyncio.run(main())
    sys.exit(bool(faults))
