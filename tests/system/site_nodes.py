"""Nodes and clients for the tests of sites with real processes. The first argument of the test names the server's binary."""
import base64
import contextlib
import json
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

MUSTER = str(Path(sys.argv[1]).resolve())
# This time without the expected state counts as a hang.
HANG_SECONDS = 60
DOMAIN, PASSWORD = 'verona.lit', 'wherefore art thou'
PROCESSES, PORTS = [], set()


def free_port():
    """The system can offer a port again while its process has not started."""
    while True:
        with socket.create_server(('127.0.0.1', 0)) as bound:
            if (port := bound.getsockname()[1]) not in PORTS:
                PORTS.add(port)
                return port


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


class Node:
    """The only node of a site."""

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
        until(f'{self.name} creates {name}', lambda: self.muster('user', 'add', f'{name}@{self.domain}', stdin=PASSWORD + '\n') or True)


class Stream:
    """A connection to a node. It keeps all received text."""

    def __init__(self, port):
        self.socket, self.received = socket.create_connection(('127.0.0.1', port), HANG_SECONDS), ''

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
            self.received += data.decode()
        return found


class Client(Stream):
    """An available client."""

    def __init__(self, node, name):
        super().__init__(node.client_port)
        header = f"<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' to='{node.domain}' version='1.0'>"
        plain = base64.b64encode(f'\0{name}\0{PASSWORD}'.encode()).decode()
        for request, answer in [
            (header, '</stream:features>'), (f"<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>{plain}</auth>", '<success|</failure>'),
            (header, 'xmpp-bind'), ("<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>", '</jid>'),
            ('<presence/>', '<presence'),
        ]:
            self.send(request)
            if self.expect(answer)[0] == '</failure>':
                raise RuntimeError(f'the login has failed: {self.received}')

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


def run_test(main):
    """Runs a test in a new directory, and ends its processes. Shows their logs after a failure."""
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        try:
            main()
            print('passed')
        except BaseException:
            for log in sorted(Path().glob('*.log')):
                print(f'--- {log}', *log.read_text().splitlines()[-15:], sep='\n', file=sys.stderr)
            raise
        finally:
            for process in reversed(PROCESSES):
                process.send_signal(signal.SIGQUIT if 'postgres' in ' '.join(process.args) else signal.SIGKILL)
                process.wait()
