#!/usr/bin/env python3
"""Juliet uses Gajim. After one `ldapmodify`, a new colleague is in her contact list, with the name from the directory.

Usage: gajim_directory.py MUSTER DIRECTORY   (under xvfb-run and dbus-run-session; the variable PORT moves the ports)
"""
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

MUSTER, DIRECTORY, PORT = sys.argv[1], Path(sys.argv[2]).resolve(), os.environ.get('PORT', '17222')
CLUSTER = DIRECTORY / 'cluster'
HANG_SECONDS = 300


def await_contact(gajim, jid, name):
    """Reads Gajim's events until its contact list has this user in the shared group."""
    for line in gajim.stdout:
        if line.startswith('{') and json.loads(line) == {'event': 'contact', 'jid': jid, 'name': name, 'groups': ['Verona']}:
            return print(f'Gajim has {name} ({jid}) in the group Verona')
    sys.exit(f'Gajim has ended; see {DIRECTORY}/gajim.log')


signal.signal(signal.SIGALRM, lambda *_: sys.exit(f'a contact is missing; see {DIRECTORY}/gajim.log'))
signal.alarm(HANG_SECONDS)
shutil.rmtree(DIRECTORY, ignore_errors=True)
DIRECTORY.mkdir(parents=True)
gajim = None
try:
    up = [MUSTER, 'up', '--nodes', '3', '--directory', 'ldap', '--domain', 'localhost', '--dir', CLUSTER, '--port', PORT, '--detach']
    hints = subprocess.run(up, check=True, stdout=subprocess.PIPE, text=True).stdout
    password = re.search(r'^juliet@\S+ (\S+)$', (CLUSTER / 'accounts').read_text(), re.M)[1]
    gajim = subprocess.Popen(
        ['/usr/bin/python3', Path(__file__).with_name('gajim_driver.py'), DIRECTORY / 'profile', CLUSTER / 'ca.pem', 'juliet@localhost', PORT],
        env={**os.environ, 'PASSWORD': password, 'HOME': DIRECTORY, 'GIO_USE_NETWORK_MONITOR': 'base', 'NO_AT_BRIDGE': '1', 'no_proxy': '*'},
        stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=open(DIRECTORY / 'gajim.log', 'w'), text=True)
    next(line for line in gajim.stdout if 'signed-in' in line)
    subprocess.run(re.search(r'LDAPTLS_CACERT=.*', hints)[0], shell=True, check=True)
    await_contact(gajim, 'mercutio@localhost', 'Mercutio Escalus')
finally:
    if gajim:
        gajim.kill()
    subprocess.run([MUSTER, 'down', '--dir', CLUSTER], stdout=subprocess.DEVNULL)
