"""Programs of other projects work with their default settings, at a node with default limits.

Usage: software.py MUSTER WORK [PROGRAM...]   (the binary; a directory for the packages of npm and pip; all programs if none is named)
"""
import os
import secrets
import shutil
import socket
import sys
from pathlib import Path

from kit import HANG_SECONDS, PASSWORD, Client, Node, free_port, run, spawn, test_directory, until

HERE, WORK = Path(__file__).resolve().parent, Path(sys.argv[2]).resolve()
STARTTLS, HTTPS, COMPONENTS = free_port(), free_port(), free_port()
SECRET = secrets.token_hex(32)
JOIN = "<presence to='{}/Juliet'><x xmlns='http://jabber.org/protocol/muc'/></presence>"

SLIXMPP = '''
import sys, slixmpp
password, port, body = sys.argv[1:]
bot = slixmpp.ClientXMPP('bot@localhost', password)
bot.add_event_handler('session_start', lambda _: (bot.send_message('juliet@localhost', body, mtype='chat'), bot.disconnect()))
bot.connect(('127.0.0.1', int(port)))
bot.loop.run_until_complete(bot.disconnected)
'''

# A network with contacts that repeat messages. slidge turns the name in its group into a nickname with a leading space.
SLIDGE = '''
import slidge
class Contact(slidge.LegacyContact):
    async def on_message(self, message): self.send_text('echo of ' + message.body)
class Roster(slidge.LegacyRoster[Contact]): pass
class Room(slidge.LegacyMUC):
    async def update_info(self): self.name = 'Feast'
    async def fill_participants(self): yield await self.get_participant('🎉 The joker 🎉')
class Bookmarks(slidge.LegacyBookmarks[Room]):
    async def fill(self): await self.by_legacy_id('feast')
class Session(slidge.BaseSession[Roster, Bookmarks]):
    async def login(self): return 'Connected'
class Gateway(slidge.BaseGateway[Session]):
    COMPONENT_NAME, GROUPS = 'Echo', True
    async def validate(self, user_jid, registration_form): pass
'''


def sendxmpp(juliet):
    run('sendxmpp', '--tls', '--tls-ca-path', 'tls.crt', '-u', 'bot', '-p', PASSWORD, '-j', f'localhost:{STARTTLS}', 'juliet@localhost', input='Perl')
    juliet.expect('<body>Perl')


def go_sendxmpp(juliet):
    run('go-sendxmpp', '-u', 'bot@localhost', '-p', PASSWORD, '-j', f'localhost:{STARTTLS}', 'juliet@localhost', input='Go')
    juliet.expect('<body>Go')


def slixmpp(juliet):
    """Each login begins with mechanisms that fail. Together they would exceed limits.failures_per_account_max."""
    for number in range(8):
        run('/usr/bin/python3', '-c', SLIXMPP, PASSWORD, STARTTLS, f'alert {number}', timeout=HANG_SECONDS)
        juliet.expect(f'<body>alert {number}')


def javascript(_):
    run('node', shutil.copy(HERE / 'software.mjs', WORK), HTTPS, PASSWORD, timeout=HANG_SECONDS)


def wait_for_component(juliet, domain):
    def answers():
        query = f"<iq type='get' id='up' to='{domain}'><query xmlns='http://jabber.org/protocol/disco#info'/></iq>"
        return '<identity' in juliet.exchange(query, "(?s)<iq [^>]*id=.up.*?</iq>")
    until(f'{domain} is connected', answers, interval=0.5)


def slidge(juliet):
    Path('echo.py').write_text(SLIDGE)
    spawn('slidge', WORK / 'venv/bin/python', '-m', 'slidge', '--legacy-module', 'echo', '--jid', 'slidge.localhost', '--secret', SECRET,
          '--port', COMPONENTS, '--home-dir', Path('slidge-data').resolve())
    wait_for_component(juliet, 'slidge.localhost')
    juliet.ask('set', 'slidge.localhost', "<query xmlns='jabber:iq:register'><username>juliet</username><password>any</password></query>")
    juliet.expect('Connected')
    juliet.send(JOIN.format('feast@slidge.localhost'))
    juliet.expect('feast@slidge.localhost/ The joker')
    juliet.chat('friend', 'a word', 'slidge.localhost')
    juliet.expect('echo of a word')


def biboumi(juliet):
    # biboumi connects to port 6667, so the IRC server has an address of its own.
    irc = '127.18.22.3'
    Path('ngircd.conf').write_text(f'[Global]\nName = irc.example\nInfo = A test\nListen = {irc}\n[Options]\nPAM = no\nDNS = no\nIdent = no\n')
    Path('biboumi.cfg').write_text(f'hostname=irc.localhost\npassword={SECRET}\nport={COMPONENTS}\ndb_name=biboumi.sqlite\nidentd_port=0\n')
    spawn('ngircd', '/usr/sbin/ngircd', '--nodaemon', '--config', 'ngircd.conf')
    spawn('biboumi', 'biboumi', 'biboumi.cfg')
    nurse = until('ngircd listens', lambda: socket.create_connection((irc, 6667), HANG_SECONDS))
    nurse.sendall('NICK Nurse\r\nUSER nurse 0 * :Nurse\r\nJOIN #verona,#☃\r\n'.encode())
    wait_for_component(juliet, 'irc.localhost')
    juliet.send(JOIN.format(f'#verona%{irc}@irc.localhost'))
    juliet.expect('irc.localhost/Nurse')
    nurse.sendall('INVITE Juliet #☃\r\nPRIVMSG #verona :after the invitation\r\n'.encode())
    juliet.expect('after the invitation')
    assert Path('biboumi.log').read_text().count('Authenticated with the XMPP server') == 1, 'biboumi has lost its connection'


def tsung(juliet):
    """The session of Tsung's example jabber_starttls.xml, and a message."""
    def request(kind, ack='local', attributes='', content=''):
        return f'<request><jabber type="{kind}" ack="{ack}" {attributes}>{content}</jabber></request>'
    message = "&lt;message to='juliet@localhost' type='chat'&gt;&lt;body&gt;Erlang&lt;/body&gt;&lt;/message&gt;"
    steps = [request('connect', content=f'<xmpp_authenticate username="bot" passwd="{PASSWORD}"/>'), request('starttls', 'bidi_ack'),
             *map(request, ['connect', 'auth_sasl', 'connect', 'auth_sasl_bind', 'auth_sasl_session', 'iq:roster:get']),
             request('presence:initial', 'no_ack'), request('raw', 'no_ack', f'data="{message}"'), request('close')]
    Path('tsung.xml').write_text(f'''<?xml version="1.0"?><!DOCTYPE tsung SYSTEM "/usr/share/tsung/tsung-1.0.dtd">
        <tsung><clients><client host="localhost" use_controller_vm="true"/></clients>
        <servers><server host="127.0.0.1" port="{STARTTLS}" type="tcp"/></servers>
        <load><arrivalphase phase="1" duration="1" unit="minute"><users maxnumber="1" arrivalrate="2" unit="second"/></arrivalphase></load>
        <options><option type="ts_jabber" name="domain" value="localhost"/></options>
        <sessions><session bidi="true" probability="100" name="chat" type="ts_jabber">{''.join(steps)}</session></sessions></tsung>''')
    # Erlang would start a port mapper that outlives the test.
    os.environ['ERL_EPMD_PORT'] = str(free_port())
    spawn('epmd', 'epmd')
    until('epmd listens', lambda: run('epmd', '-names'))
    run('tsung', '-n', '-f', Path('tsung.xml').resolve(), 'start', timeout=HANG_SECONDS)
    juliet.expect('<body>Erlang')


def start_node():
    os.umask(0o077)
    Path('secret').write_text(SECRET)
    run('openssl', 'req', '-x509', '-newkey', 'rsa:2048', '-nodes', '-subj', '/CN=localhost', '-out', 'tls.crt', '-keyout', 'tls.key',
        '-addext', 'subjectAltName=DNS:localhost,DNS:guests.localhost')
    os.environ.update(HOME=os.getcwd(), SSL_CERT_FILE=os.path.abspath('tls.crt'), NODE_EXTRA_CA_CERTS=os.path.abspath('tls.crt'))
    node = Node('muster', secret='secret', domain='localhost')
    node.configure('[[domain]]\nname = "guests.localhost"\nanonymous_only = true\n[tls]\ncertificate = "tls.crt"\nkey = "tls.key"')
    for kind, port, more in [('client', STARTTLS, ''), ('component', COMPONENTS, ''), ('http', HTTPS, 'tls = "direct"\nserves = ["websocket", "bosh"]')]:
        node.configure(f'[[listener]]\nkind = "{kind}"\naddress = "127.0.0.1:{port}"\n{more}')
    for name in 'slidge', 'irc':
        node.configure(f'[[component]]\nname = "{name}.localhost"\nsecret_file = "secret"')
    node.start()
    for name in 'juliet', 'bot':
        node.add_user(name)
    return node


PROGRAMS = {test.__name__: test for test in (sendxmpp, go_sendxmpp, slixmpp, javascript, slidge, biboumi, tsung)}
with test_directory():
    muster = start_node()
    for program in sys.argv[3:] or PROGRAMS:
        receiver = Client(muster, 'juliet')
        PROGRAMS[program](receiver)
        receiver.leave()
        print(f'{program}: passed', flush=True)
