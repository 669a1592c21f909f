"""The functions that the tests of the image and of the chart share."""
import functools
import json
import secrets
import sys
from pathlib import Path

import kit

HERE = Path(__file__).resolve().parent
SOURCES = HERE.parents[1]
USERS, PASSWORD = 6, secrets.token_hex(12)
# The time limit of each wait. It only detects a hang.
HANG_SECONDS = 600
until = functools.partial(kit.until, seconds=HANG_SECONDS, interval=2)


def expect(what, actual, expected):
    if actual != expected:
        sys.exit(f'FAILED: {what}: {actual!r} in place of {expected!r}')


def accounts(domain):
    """The accounts of chat.py, as input of `muster user import`."""
    return ''.join(f'user{number}@{domain} {PASSWORD}\n' for number in range(USERS))


def members(status):
    """The state of each node in the output of `muster cluster status --json`."""
    return {node['member']['node']: node['member']['state'] for node in json.loads(status or '{}').get('nodes', [])}


class Chat:
    """Reads the reports of chat.py. `log` is a function that returns its output."""

    def __init__(self, log):
        self.log = log

    def reports(self):
        reports = [json.loads(line) for line in self.log().splitlines() if line.startswith('{') and line.endswith('}')]
        expect('faults of the users', next((report['faults'] for report in reports if report['faults']), []), [])
        return reports or [{'received': 0, 'resumed': 0}]

    def continues(self, step):
        """Waits until the users have received further messages. Returns the last report."""
        goal = self.reports()[-1]['received'] + 3 * USERS * (USERS + 1)
        report = until(f'users chat after: {step}', lambda: (last := self.reports()[-1])['received'] >= goal and last)
        print(f'ok: {step} ({report["received"]} messages received, {report["resumed"]} resumptions)', flush=True)
        return report

    def ends(self):
        """Waits for the last report after SIGTERM."""
        report = until('the users end', lambda: next((report for report in self.reports() if report.get('done')), None))
        print(f'ok: no session lost; {report["sent"]} messages sent, {report["received"]} deliveries, each once and in order', flush=True)
