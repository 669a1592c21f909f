#!/usr/bin/env python3
"""The users of chat.py without the room. Each one writes to the next at a fixed rate, until SIGTERM.

Usage: timed_chat.py DOMAIN CA PASSWORD USERS HOST:PORT...

It prints "ready" when all users are online. At the end it writes chat.json with the faults, the times of all resumptions,
and the times at which each message was written and received. Times are seconds of the monotonic clock.
The delay of a message includes the time in which its sender or its recipient has no connection.
"""
import asyncio
import gc
import itertools
import json
import signal
import time
from pathlib import Path

from chat import SILENCE_SECONDS, SM, USERS, User, counters, faults
from kit import until_async

# The messages of one user in a second.
RATE = 2
deliveries, resumptions = [], []


class TimedUser(User):
    async def connect(self):
        is_resuming = self.session is not None
        await super().connect()
        if is_resuming:
            resumptions.append(time.monotonic())

    def handle(self, element):
        if element.get('type') == 'chat':
            deliveries.append({'sent': float(element.get('id')), 'received': time.monotonic()})
        super().handle(element)

    def talk(self):
        self.send(f"<message to='{self.partner}' type='chat' id='{time.monotonic()}'><body>{self.sent}</body></message>")
        self.sent += 1
        counters['sent'] += 1


async def settle(users):
    """Returns when each message is acknowledged and has arrived."""
    while not faults and (counters['received'] < counters['sent'] or any(user.unacked for user in users)):
        for user in users:
            if user.is_online:
                user.write(f'<r {SM}/>')
        await asyncio.sleep(0.5)


async def main():
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    users = [TimedUser(number) for number in range(USERS)]
    tasks = [asyncio.create_task(user.run()) for user in users]
    await until_async(lambda: all(user.is_online for user in users))
    print('ready', flush=True)

    began = time.monotonic()
    for user in itertools.takewhile(lambda _: not stop.is_set(), itertools.cycle(users)):
        user.talk()
        await asyncio.sleep(began + counters['sent'] / (RATE * USERS) - time.monotonic())

    try:
        await asyncio.wait_for(settle(users), 4 * SILENCE_SECONDS)
    except TimeoutError:
        faults.append('messages are missing or not acknowledged')
    faults.extend(repr(task.exception()) for task in tasks if task.done() and task.exception())
    result = {'sent': counters['sent'], 'faults': faults, 'deliveries': deliveries, 'resumptions': resumptions}
    Path('chat.json').write_text(json.dumps(result))


# A collection would count as a delay of the server.
gc.disable()
asyncio.run(main())
