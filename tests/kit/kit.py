"""Processes, nodes, clients and waiting for the tests in Python. Each directory of such tests has a symbolic link to this file."""
import asyncio
import atexit
import base64
import contextlib
import hashlib
import json
import os
import random
import re
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

# This time without the expected state counts as a hang. Benchmarks and commands get the longer time.
HANG_SECONDS, LONG_HANG_SECONDS = 120, 1200
DOMAIN, PASSWORD = 'verona.lit', 'wherefore art thou'
IS_ROOT = os.geteuid() == 0
# An HTTP client that ignores the proxies of the environment.
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
PROCESSES = []


def reserve_ports():
    """Yields free ports. As in node/dev/src/ports.rs, a UDP socket on the first port of a block reserves that block."""
    blocks = range(27_008, 32_768, 32)
    with contextlib.ExitStack() as locks:
        for first in random.SystemRandom().sample(blocks, len(blocks)):
            with contextlib.suppress(OSError):
                locks.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind(('127.0.0.1', first))
                yield from filter(is_free, range(first + 1, first + blocks.step))


def is_free(port):
    with contextlib.suppress(OSError), socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
        tcp.bind(('', port))
        udp.bind(('', port))
        return True


PORTS, PORTS_LOCK = reserve_ports(), threading.Lock()


def free_port():
    """A port that is free for TCP and UDP. No other test gets it while this process runs."""
    with PORTS_LOCK:
        return next(PORTS)


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def until(what, probe, seconds=HANG_SECONDS, interval=0.1):
    """Waits until the probe returns a true value, and returns it. An OSError or a RuntimeError means: not yet."""
    deadline, error = time.monotonic() + seconds, None
    while time.monotonic() < deadline:
        try:
            if value := probe():
                return value
        except (OSError, RuntimeError) as caught:
            error = caught
        time.sleep(interval)
    raise AssertionError(f'this did not happen: {what} (the last error: {error})')


async def until_async(holds, seconds=HANG_SECONDS):
    """Waits for a condition while other tasks run."""
    async with asyncio.timeout(seconds):
        while not holds():
            await asyncio.sleep(0.05)


def run(*command, input='', check=True, timeout=LONG_HANG_SECONDS, **options):
    """The output of a command. A failure raises a RuntimeError, or gives an empty text without `check`."""
    done = subprocess.run([str(word) for word in command], input=input, capture_output=True, text=True, timeout=timeout, **options)
    if done.returncode and check:
        raise RuntimeError(f'{command}: {done.stdout}{done.stderr}')
    return '' if done.returncode else done.stdout


def refusal(action):
    try:
        action()
    except RuntimeError as error:
        return str(error)
    raise AssertionError('the command was not refused')


def spawn(name, *command, cwd='.', **options):
    """Starts a process with its output in the file NAME.log of its directory."""
    with open(Path(cwd, f'{name}.log'), 'a') as log:
        PROCESSES.append(subprocess.Popen([str(word) for word in command], cwd=cwd, **{'stdout': log, 'stderr': log, **options}))
    return PROCESSES[-1]


def stop(process):
    process.terminate()
    process.wait(HANG_SECONDS)


def kill(process):
    """Ends a process at once. PostgreSQL also ends the processes of its connections."""
    process.send_signal(signal.SIGQUIT if any(word.endswith('/bin/postgres') for word in process.args) else signal.SIGKILL)
    process.wait()


@atexit.register
def end_processes(end=kill):
    while PROCESSES:
        end(PROCESSES.pop())


@contextlib.contextmanager
def test_directory():
    """Runs a test in a new directory, and ends its processes. Shows their logs after a failure."""
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        try:
            yield
        except BaseException:
            for log in sorted(Path().glob('*.log')):
                print(f'--- {log}', *log.read_text().splitlines()[-25:], sep='\n', file=sys.stderr)
            raise
        finally:
            end_processes()


def admin_request(url, data_directory, body=None, method=None):
    """The answer of a node to a request with the token in its data directory."""
    headers = {'Authorization': 'Bearer ' + Path(data_directory, 'admin-token').read_text().strip(), 'Content-Type': 'application/json'}
    return HTTP.open(urllib.request.Request(url, body and json.dumps(body).encode(), headers, method=method)).read()


class Postgres:
    """A running PostgreSQL server, or the standby of another one. Other users must be able to reach its data directory."""

    # PostgreSQL does not run as root.
    USER = {'user': 'postgres', 'group': 'postgres'} if IS_ROOT else {}

    def __init__(self, data, primary=None, programs=None):
        self.port, self.data = free_port(), Path(data).resolve()
        self.programs = programs or max(Path('/usr/lib/postgresql').glob('*/bin/initdb')).parent
        self.url = f'postgres://muster@127.0.0.1:{self.port}/postgres'
        self.storage = f'kind = "postgres"\nurl = "{self.url}"'
        self.data.mkdir(0o700)
        if IS_ROOT:
            shutil.chown(self.data, **self.USER)
        if primary:
            self.tool('pg_basebackup', '-d', primary.url, '-c', 'fast', '-RNC', '-S', self.data.name)
        else:
            self.tool('initdb', '-U', 'muster', '-A', 'trust', '--locale=C', '-E', 'UTF8', '-N')
        self.start()

    def tool(self, name, *arguments):
        return run(self.programs / name, '-D', self.data, *arguments, cwd=self.data, **self.USER)

    def start(self):
        options = ['-D', self.data, '-h', '127.0.0.1', '-p', self.port, '-k', '']
        self.process = spawn(self.data.name, self.programs / 'postgres', *options, cwd=self.data.parent, **self.USER)
        until(f'the database {self.data.name} runs', lambda: self.query('SELECT 1'))

    def stop(self):
        kill(self.process)

    def query(self, sql):
        return run(self.programs / 'psql', '-Atc', sql, self.url).strip()


class Node:
    """The only node of a site. The first argument of the test names the server's binary."""

    program = os.path.abspath(sys.argv[1]) if sys.argv[1:] else None

    def __init__(self, name, storage=None, secret='sites.secret', domain=DOMAIN):
        self.name, self.file, self.domain = name, Path(f'{name}.toml'), domain
        self.client_port, self.http_port, self.address = free_port(), free_port(), f'127.0.0.1:{free_port()}'
        self.file.write_text(f'''node = {{ id = "{name}", data = "{name}", threads = 1, drain_delay_seconds = 0 }}
            auth.secret_file = "{secret}"
            sites.listen = "{self.address}"
            [storage]
            {storage or f'path = "{name}.db"'}
            [[listener]]
            kind = "client"
            address = "127.0.0.1:{self.client_port}"
            tls = "none"
            [[listener]]
            kind = "http"
            address = "127.0.0.1:{self.http_port}"
            [[domain]]
            name = "{domain}"
            admins = ["admin@{domain}"]
            ''')

    def configure(self, tables):
        """Adds tables to the configuration, for the next start."""
        self.file.write_text(self.file.read_text() + tables + '\n')

    def muster(self, *words, stdin=''):
        return run(self.program, *words, '--config', self.file, input=stdin, timeout=HANG_SECONDS)

    def spawn(self):
        self.process = spawn(self.name, self.program, 'serve', '--config', self.file)

    def start(self):
        self.spawn()
        until(f'{self.name} runs', lambda: '"up"' in self.muster('cluster', 'status', '--json') and listens(self.client_port))

    def kill(self):
        kill(self.process)

    def status(self):
        return json.loads(self.muster('site', 'status', '--json'))

    def site(self, name):
        return next(site for site in self.status()['sites'] if site['name'] == name)

    def add_user(self, name):
        until(f'{self.name} creates {name}', lambda: self.muster('user', 'add', f'{name}@{self.domain}', stdin=PASSWORD + '\n') or True)


class Stream:
    """A connection to a node. It keeps all received text."""

    def __init__(self, port, seconds=HANG_SECONDS):
        self.socket, self.received = socket.create_connection(('127.0.0.1', port), seconds), ''
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def send(self, text):
        self.socket.sendall(text.encode())

    def expect(self, pattern):
        """Reads until the received text matches a regular expression, and returns the match."""
        while not (found := re.search(pattern, self.received)):
            try:
                data = self.socket.recv(65536)
            except TimeoutError:
                data = b''
            if not data:
                raise RuntimeError(f'the connection has ended or is silent without {pattern}: {self.received}')
            self.received += data.decode(errors='replace')
        return found

    def exchange(self, text, pattern):
        """Sends text, and takes the received text up to the end of a match."""
        self.send(text)
        end = self.expect(pattern).end()
        answer, self.received = self.received[:end], self.received[end:]
        return answer

    def handshake(self, name, secret):
        """Logs in as a component (XEP-0114)."""
        self.send(f"<stream:stream xmlns='jabber:component:accept' xmlns:stream='http://etherx.jabber.org/streams' to='{name}'>")
        stream_id = self.expect("<stream:stream [^>]*id='([^']+)'")[1]
        self.send(f'<handshake>{hashlib.sha1((stream_id + secret).encode()).hexdigest()}</handshake>')
        self.expect('<handshake')

    def log_in(self, name, domain, password, certificate=None, resource=None):
        """Logs in with PLAIN and binds a resource. With the file of a trusted certificate, it starts TLS first."""
        header = f"<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' to='{domain}' version='1.0'>"
        if certificate:
            self.exchange(header, '</stream:features>')
            self.exchange("<starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>", '<proceed[^>]*>')
            self.socket = ssl.create_default_context(cafile=certificate).wrap_socket(self.socket, server_hostname=domain)
        self.exchange(header, '</stream:features>')
        plain = base64.b64encode(f'\0{name}\0{password}'.encode()).decode()
        answer = self.exchange(f"<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>{plain}</auth>", '<success[^>]*>|</failure>')
        if '<success' not in answer:
            raise RuntimeError(f'the login has failed: {answer}')
        self.exchange(header, '</stream:features>')
        wish = f'<resource>{resource}</resource>' if resource else ''
        self.exchange(f"<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'>{wish}</bind></iq>", '</jid>.*?</iq>')


class Client(Stream):
    """An available client."""

    def __init__(self, node, name):
        super().__init__(node.client_port)
        self.log_in(name, node.domain, PASSWORD)
        self.send('<presence/>')
        self.expect('<presence')

    def chat(self, name, body, domain=DOMAIN):
        self.send(f"<message type='chat' to='{name}@{domain}'><body>{body}</body></message>")

    def ask(self, kind, to, payload):
        """Sends a request, and returns the XML of its result."""
        tag = f'request-{len(self.received)}'
        self.send(f"<iq type='{kind}' id='{tag}' to='{to}'>{payload}</iq>")
        answer = self.expect(f"<iq [^>]*id=.{tag}['\"][^>]*?(/>|>.*?</iq>)")[0]
        assert re.match("<iq [^>]*type=.result", answer), answer
        return answer

    def leave(self):
        self.send('</stream:stream>')
        self.expect('</stream:stream>')


def linked(verona, mantua):
    until('the link is up', lambda: verona.site('mantua')['link'] == mantua.site('verona')['link'] == 'up')
