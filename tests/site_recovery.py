#!/usr/bin/env python3
"""The loss of a site, with real processes on loopback addresses.

A site on PostgreSQL continues on its promoted standby, and the primary site on a restored backup. The old sites return and are refused.

Usage: site_recovery.py MUSTER
"""
import base64
import contextlib
import glob
import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

MUSTER = str(Path(sys.argv[1]).resolve())
POSTGRES = Path(max(glob.glob('/usr/lib/postgresql/*/bin')))
# PostgreSQL does not run as root.
AS_POSTGRES = ['setpriv', '--reuid=postgres', '--regid=postgres', '--clear-groups', '--'] if os.getuid() == 0 else []
# This time without the expected state counts as a hang.
HANG_SECONDS = 60
DOMAIN, PASSWORD = 'verona.lit', 'wherefore art thou'
PROCESSES = []


def free_port():
    with socket.create_server(('127.0.0.1', 0)) as bound:
        return bound.getsockname()[1]


def until(what, probe):
    """Waits until the probe returns a true value, and returns it."""
    deadline, error = time.monotonic() + HANG_SECONDS, None
    while time.monotonic() < deadline:
        try:
            if value := probe():
                print(what, flush=True)
                return value
        except (OSError, RuntimeError) as caught:
            error = caught
        time.sleep(0.2)
    raise AssertionError(f'this did not happen: {what} ({error})')


def run(*command, stdin=''):
    done = subprocess.run([str(word) for word in command], input=stdin, capture_output=True, text=True, timeout=HANG_SECONDS)
    if done.returncode:
        raise RuntimeError(f'{command}: {done.stderr}')
    return done.stdout


def refusal(action):
    try:
        action()
    except RuntimeError as error:
        return str(error)
    raise AssertionError('the command was not refused')


def spawn(name, *command):
    with open(f'{name}.log', 'a') as log:
        PROCESSES.append(subprocess.Popen([str(word) for word in command], stdout=log, stderr=log))
    return PROCESSES[-1]


class Database:
    """A PostgreSQL server, or the standby of another one."""

    def __init__(self, name, primary=None):
        self.name, self.port, self.data = name, free_port(), Path('postgres', name).resolve()
        if primary:
            self.tool('pg_basebackup', '-h', '127.0.0.1', '-p', primary.port, '-U', 'muster', '-c', 'fast', '-RNC', '-S', name)
        else:
            self.tool('initdb', '-U', 'muster', '-A', 'trust', '--locale=C', '-E', 'UTF8', '-N')
        self.storage = f'kind = "postgres"\nurl = "postgres://muster@127.0.0.1:{self.port}/postgres"'
        self.start()

    def tool(self, name, *arguments):
        return run(*AS_POSTGRES, POSTGRES / name, '-D', self.data, *arguments)

    def start(self):
        self.process = spawn(self.name, *AS_POSTGRES, POSTGRES / 'postgres', '-D', self.data, '-h', '127.0.0.1', '-p', self.port, '-k', '')
        until(f'the database {self.name} runs', lambda: self.query('SELECT 1'))

    def stop(self):
        self.tool('pg_ctl', 'stop', '-m', 'immediate')
        self.process.wait()

    def query(self, sql):
        return run(POSTGRES / 'psql', '-h', '127.0.0.1', '-p', self.port, '-U', 'muster', '-Atc', sql, 'postgres').strip()


class Node:
    """The only node of a site."""

    def __init__(self, name, storage=None, secret='sites.secret'):
        self.name, self.file, self.client_port, self.address = name, Path(f'{name}.toml'), free_port(), f'127.0.0.1:{free_port()}'
        self.file.write_text(f'''node = {{ id = "{name}", data = "{name}", threads = 1, drain_delay_seconds = 0 }}
            auth.secret_file = "{secret}"
            sites.listen = "{self.address}"
            domain = [{{ name = "{DOMAIN}", admins = ["admin@{DOMAIN}"] }}]
            listener = [{{ kind = "client", address = "127.0.0.1:{self.client_port}", tls = "none" }},
                        {{ kind = "http", address = "127.0.0.1:{free_port()}" }}]
            [storage]
            ''' + (storage or f'path = "{name}.db"'))

    def muster(self, *words, stdin=''):
        return run(MUSTER, *words, '--config', self.file, stdin=stdin)

    def spawn(self):
        self.process = spawn(self.name, MUSTER, 'serve', '--config', self.file)

    def start(self):
        self.spawn()
        until(f'{self.name} runs', lambda: '"up"' in self.muster('cluster', 'status', '--json'))

    def kill(self):
        self.process.kill()
        self.process.wait()

    def status(self):
        return json.loads(self.muster('site', 'status', '--json'))

    def site(self, name):
        return next(site for site in self.status()['sites'] if site['name'] == name)

    def add_user(self, name):
        until(f'{self.name} creates {name}', lambda: self.muster('user', 'add', f'{name}@{DOMAIN}', stdin=PASSWORD + '\n') or True)

    def expect_stop(self):
        for attempt in ('after it has reached another site', 'at its next start'):
            self.spawn()
            assert self.process.wait(HANG_SECONDS) == 64
            assert 'was recovered elsewhere' in Path(f'{self.name}.log').read_text().splitlines()[-1]
            print(f'{self.name} stops {attempt}')


class Client:
    """An available client."""

    def __init__(self, node, name):
        self.socket, self.received = socket.create_connection(('127.0.0.1', node.client_port), HANG_SECONDS), ''
        header = f"<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' to='{DOMAIN}' version='1.0'>"
        plain = base64.b64encode(f'\0{name}\0{PASSWORD}'.encode()).decode()
        for request, answer in [
            (header, '</stream:features>'), (f"<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>{plain}</auth>", '<success'),
            (header, 'xmpp-bind'), ("<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>", '</jid>'),
            ('<presence/>', '<presence'),
        ]:
            self.socket.sendall(request.encode())
            self.expect(answer)

    def expect(self, text):
        while text not in self.received:
            data = self.socket.recv(65536)
            if not data:
                raise RuntimeError(f'the connection has ended without {text}: {self.received}')
            self.received += data.decode()

    def chat(self, name, body):
        self.socket.sendall(f"<message type='chat' to='{name}@{DOMAIN}'><body>{body}</body></message>".encode())


def linked(verona, mantua):
    until('the link is up', lambda: verona.site('mantua')['link'] == mantua.site('verona')['link'] == 'up')


def talk(verona, mantua, word):
    """Exchanges messages between the sites, and returns both clients."""
    romeo = until('romeo logs in', lambda: Client(verona, 'romeo'))
    juliet = until('juliet logs in', lambda: Client(mantua, 'juliet'))
    for sender, name, receiver in [(romeo, 'juliet', juliet), (juliet, 'romeo', romeo)]:
        sender.chat(name, f'{word} for {name}')
        receiver.expect(f'{word} for {name}')
    return romeo, juliet


def set_up(database):
    for name in ('verona.secret', 'sites.secret'):
        Path(name).touch(0o600)
        Path(name).write_text(secrets.token_hex(32))
    verona, mantua = Node('verona', secret='verona.secret'), Node('mantua', database.storage)
    verona.start()
    mantua.start()
    verona.add_user('romeo')
    mantua.add_user('admin')
    verona.muster('site', 'init', 'verona', '--address', verona.address)
    token = verona.muster('site', 'add', 'mantua', '--address', mantua.address).splitlines()[-1]
    assert 'muster site secret' in refusal(lambda: mantua.muster('site', 'join', token))
    Path('sites.secret').unlink()
    verona.muster('site', 'secret', 'sites.secret')
    mantua.kill()
    mantua.start()
    assert f'admin@{DOMAIN} was removed' in until('mantua joins', lambda: mantua.muster('site', 'join', '-', stdin=token))
    linked(verona, mantua)
    mantua.add_user('juliet')
    until('verona knows juliet', lambda: verona.site('mantua')['accounts'] == 1)
    assert 'is the home of 1 accounts' in refusal(lambda: verona.muster('site', 'remove', 'mantua'))
    return verona, mantua


def recover_from_standby(verona, old, database, standby):
    romeo, juliet = talk(verona, old, 'first')
    until('the status has the lag of the standby', lambda: old.status()['standby_lag_seconds'] is not None)
    position = database.query('SELECT pg_current_wal_lsn()')
    until('the standby has all data', lambda: standby.query(f"SELECT pg_last_wal_replay_lsn() >= '{position}'") == 't')
    standby.stop()
    romeo.chat('juliet', 'missed by the standby')
    juliet.expect('missed by the standby')
    until('the lag grows without the standby', lambda: old.status()['standby_lag_seconds'] > 5)
    assert 'mantua' in refusal(lambda: old.muster('site', 'recover')) and old.site('mantua')['generation'] == 0
    old.kill()
    database.stop()
    romeo.chat('juliet', 'sent during the outage')
    standby.start()
    standby.tool('pg_ctl', 'promote')
    new = Node('mantua-new', standby.storage)
    print(new.muster('site', 'recover', '--address', new.address))
    new.start()
    linked(verona, new)
    assert verona.site('mantua')['generation'] == new.site('mantua')['generation'] > 0
    _, juliet = talk(verona, new, 'second')
    for body in ('missed by the standby', 'sent during the outage'):
        assert juliet.received.count(f'<body>{body}') == 1, juliet.received
    new.add_user('mantua-nurse')
    # The restart shows that the store has the generation.
    verona.kill()
    verona.start()
    database.start()
    old.expect_stop()
    return new


def recover_from_backup(old, mantua):
    old.muster('backup', 'verona.backup')
    old.kill()
    new = Node('verona-new')
    assert 'muster site recover' in new.muster('restore', 'verona.backup')
    new.muster('site', 'recover', '--address', new.address)
    new.start()
    linked(new, mantua)
    old.expect_stop()
    talk(new, mantua, 'third')
    mantua.add_user('tybalt')
    print(new.muster('site', 'status'))


def main():
    os.chmod('.', 0o755)
    os.mkdir('postgres')
    if AS_POSTGRES:
        shutil.chown('postgres', 'postgres')
    database = Database('database')
    standby = Database('standby', database)
    verona, mantua = set_up(database)
    recover_from_backup(verona, recover_from_standby(verona, mantua, database, standby))
    print('passed')


with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
    try:
        main()
    except BaseException:
        for log in sorted(Path().glob('*.log')):
            print(f'--- {log}', *log.read_text().splitlines()[-15:], sep='\n', file=sys.stderr)
        raise
    finally:
        for process in reversed(PROCESSES):
            process.send_signal(signal.SIGQUIT if 'postgres' in ' '.join(process.args) else signal.SIGKILL)
            process.wait()
