#!/usr/bin/env python3
"""Measures the synchronisation of one node on SQLite with a real slapd over TLS.

Usage: directory_bench.py MUSTER DIRECTORY USERS GROUPS [PHOTO_BYTES]

Each user is in one group, and every tenth group contains the next one. The run fails if the first synchronisation needs more than
a minute of CPU or 200 MB, if an unchanged directory causes a write, or if a removed user keeps access for a minute.
"""
import base64
import json
import os
import re
import shutil
import sys
import time
from pathlib import Path

from kit import LONG_HANG_SECONDS, admin_request, free_port, run, spawn, until

MUSTER, DIRECTORY = Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve()
USERS, GROUPS, PHOTO_BYTES = int(sys.argv[3]), int(sys.argv[4]), int((sys.argv[5:] or [0])[0])
BASE, PASSWORD = 'dc=example,dc=org', os.urandom(16).hex()
os.environ.update(PATH=os.environ['PATH'] + ':/usr/sbin', LDAPTLS_CACERT=str(DIRECTORY / 'server.pem'))
LDAP, HTTP = f'ldaps://127.0.0.1:{free_port()}', f'127.0.0.1:{free_port()}'
SLAPD_CONF = ''.join(f'include /etc/ldap/schema/{name}.schema\n' for name in ('core', 'cosine', 'inetorgperson', 'nis')) + f'''
moduleload /usr/lib/ldap/back_mdb.so
TLSCertificateFile server.pem
TLSCertificateKeyFile server.key
database mdb
directory ldap
maxsize 17179869184
dbnosync
suffix "{BASE}"
rootdn "cn=admin,{BASE}"
rootpw {PASSWORD}
index objectClass,uid eq
index gidNumber pres
'''
MUSTER_TOML = f'''
[node]
data = "data"
[storage]
path = "muster.db"
[[listener]]
kind = "http"
address = "{HTTP}"
[[domain]]
name = "localhost"
search = true
[domain.accounts.ldap]
urls = ["{LDAP}"]
base = "{BASE}"
bind_dn = "cn=admin,{BASE}"
password_file = "password"
ca_file = "server.pem"
'''


def entries():
    yield f'dn: {BASE}\nobjectClass: domain\ndc: example\n\n'
    for n in range(USERS):
        photo = f'jpegPhoto:: {base64.b64encode(bytes([255, 216]) + os.urandom(PHOTO_BYTES)).decode()}\n' if PHOTO_BYTES else ''
        yield (f'dn: uid=user{n},{BASE}\nobjectClass: inetOrgPerson\nuid: user{n}\ncn: Given{n} Family{n}\ngivenName: Given{n}\n'
               f'sn: Family{n}\nmail: user{n}@example.org\n{photo}\n')
    for n in range(GROUPS):
        members = [f'uid=user{user}' for user in range(n, USERS, GROUPS)] + [f'cn=Team {n + 1}'] * (n % 10 == 0)
        yield f'dn: cn=Team {n},{BASE}\nobjectClass: groupOfNames\ncn: Team {n}\n' + ''.join(f'member: {it},{BASE}\n' for it in members) + '\n'


def prepare():
    shutil.rmtree(DIRECTORY, ignore_errors=True)
    (DIRECTORY / 'ldap').mkdir(parents=True)
    os.chdir(DIRECTORY)
    os.umask(0o077)
    for name, text in {'slapd.conf': SLAPD_CONF, 'muster.toml': MUSTER_TOML, 'password': PASSWORD}.items():
        (DIRECTORY / name).write_text(text)
    with open(DIRECTORY / 'entries.ldif', 'w') as file:
        file.writelines(entries())
    run('openssl', 'req', '-x509', '-newkey', 'rsa:2048', '-nodes', '-keyout', 'server.key', '-out', 'server.pem', '-subj', '/CN=ldap',
        '-addext', 'subjectAltName=IP:127.0.0.1')
    # An AppArmor profile can confine the installed program to the files of the system's server.
    shutil.copy(shutil.which('slapd'), DIRECTORY)
    run('./slapd', '-T', 'add', '-q', '-f', 'slapd.conf', '-l', 'entries.ldif')


def get(path):
    return admin_request(f'http://{HTTP}{path}', 'data')


def metric(name):
    return float(re.search(rf'^{re.escape(name)} (\S+)', get('/metrics').decode(), re.M)[1])


def report():
    return json.loads(get('/api/v1/directories/localhost'))['report']


def seconds_until(is_reached):
    begin = time.monotonic()
    until('the expected state', lambda: node.poll() is not None or is_reached(), LONG_HANG_SECONDS, 0.25)
    assert node.poll() is None, f'the node has ended; see the logs in {DIRECTORY}'
    return time.monotonic() - begin


def after_passes(count):
    goal = metric('muster_directory_passes_total') + count
    return seconds_until(lambda: metric('muster_directory_passes_total') >= goal)


def measure():
    """Prints the figures, and returns whether all are within their limits."""
    cpu, writes = lambda: metric('process_cpu_seconds_total'), lambda: metric('muster_storage_seconds_count{op="write"}')
    peak = lambda: int(re.search(r'VmHWM:\s+(\d+)', Path(f'/proc/{node.pid}/status').read_text())[1]) * 1024 / 1e6
    is_complete = lambda it: (it['users'], it['groups'], it['is_behind'], it['error'], it['skipped_count']) == (USERS, GROUPS, False, None, 0)
    seconds = seconds_until(lambda: is_complete(report()))
    first = cpu()
    print(f'{USERS} users in {GROUPS} groups: {seconds:.1f} s, {first:.1f} s of CPU, {peak():.0f} MB at most', flush=True)

    after_passes(1)
    cpu_before, writes_before = cpu(), writes()
    seconds = after_passes(2)
    used, written = cpu() - cpu_before, writes() - writes_before
    print(f'unchanged: a pass every {seconds / 2:.1f} s, {used / 2:.2f} s of CPU each ({used / seconds:.1%} of a core), {written:.0f} writes', flush=True)

    # The user is removed just after a pass, which is the worst time.
    run('ldapdelete', '-x', '-H', LDAP, '-D', f'cn=admin,{BASE}', '-y', 'password', f'uid=user0,{BASE}')
    seconds = seconds_until(lambda: json.loads(get('/api/v1/accounts/user0@localhost'))['enabled'] is False)
    print(f'a removed user lost access after {seconds:.1f} s; {peak():.0f} MB at most in the whole run')
    return first < 60 and peak() < 200 and written == 0 and seconds < 60


prepare()
spawn('slapd', './slapd', '-d', 'none', '-f', 'slapd.conf', '-h', LDAP)
node = spawn('muster', MUSTER, 'serve', '--config', 'muster.toml')
sys.exit(0 if measure() else 'a figure is beyond its limit')
