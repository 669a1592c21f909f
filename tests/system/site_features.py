#!/usr/bin/env python3
"""Features between two sites, with real processes: components, files, other servers, push, the API, moves, and an OpenLDAP server.

Romeo's home is Verona, the primary site, and Juliet's is Mantua. Padua is a server of another domain.

Usage: site_features.py MUSTER
"""
import html
import json
import os
import re
import secrets
import shutil
import signal
import subprocess
import urllib.error
import urllib.request
from pathlib import Path

from kit import DOMAIN, HANG_SECONDS, PASSWORD, PROCESSES, Client, Node, Stream, free_port, linked, refusal, run, spawn, test_directory, until

OTHER = 'padua.lit'
# The component of Verona, that of Mantua, and the app server of Padua.
BOT, GATEWAY, APP_SERVER = f'bot.{DOMAIN}', f'gateway.{DOMAIN}', f'push.{OTHER}'
BASE, SECRET = 'dc=verona,dc=lit', secrets.token_hex(32)
LDAP_URL = f'ldaps://127.0.0.1:{free_port()}'


def http(method, url, body=None, **headers):
    """Returns the status and the body of the response."""
    request = urllib.request.Request(url, body, {name.replace('_', '-'): value for name, value in headers.items()}, method=method)
    try:
        response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=HANG_SECONDS)
    except urllib.error.HTTPError as error:
        response = error
    return response.status, response.read()


class Server(Node):
    """A node with listeners for components, other servers and files. Its certificate is self-signed, so other servers use dialback."""

    def __init__(self, name, **options):
        super().__init__(name, **options)
        self.ports = {kind: free_port() for kind in ('component', 'server', 'upload')}
        for kind, port in self.ports.items():
            self.configure(f'[[listener]]\nkind = "{kind}"\naddress = "127.0.0.1:{port}"' + '\ntls = "none"' * (kind == 'upload'))
        self.configure(f'''[tls]\ncertificate = "server.crt"\nkey = "server.key"
            [upload]\nstore = "directory"\ndirectory = "{name}-files"\nurl = "http://127.0.0.1:{self.ports['upload']}"''')

    def add_peer(self, peer):
        self.configure(f'[[peer]]\nname = "{peer.domain}"\naddress = "127.0.0.1:{peer.ports["server"]}"')

    def add_component(self, name, more=''):
        self.configure(f'[[component]]\nname = "{name}"\nsecret_file = "sites.secret"\n{more}')

    def api(self, method, path, body=None, **headers):
        token = Path(self.name, 'admin-token').read_text().strip()
        status, answer = http(method, f'http://127.0.0.1:{self.http_port}/api/v1{path}', body and json.dumps(body).encode(),
                              authorization=f'Bearer {token}', content_type='application/json', **headers)
        return status, json.loads(answer)

    def home_of(self, name):
        """The home of an account that exists and does not move."""
        status, account = self.api('GET', f'/accounts/{name}@{DOMAIN}')
        return status == 200 and not self.api('GET', f'/sites/moves/{name}@{DOMAIN}')[1].get('to') and account['site']

    def restart(self):
        self.kill()
        self.start()


class Component(Stream):
    """A connected component (XEP-0114)."""

    def __init__(self, node, name):
        super().__init__(node.ports['component'])
        self.handshake(name, SECRET)

    def answer(self, pattern, payload=''):
        """Answers the first request whose XML matches."""
        request = self.expect(f'<iq ((?!</iq>).)*{pattern}.*?</iq>')[0]
        self.received = self.received.replace(request, '')
        to, sender, tag = (re.search(f''' {name}=['"]([^'"]+)''', request)[1] for name in ('to', 'from', 'id'))
        self.send(f"<iq type='result' from='{to}' to='{sender}' id='{tag}'>{payload}</iq>")


def set_up():
    os.umask(0o077)
    Path('sites.secret').write_text(SECRET)
    Path('padua.secret').write_text(secrets.token_hex(32))
    run('openssl', 'req', '-x509', '-newkey', 'rsa:2048', '-nodes', '-keyout', 'server.key', '-out', 'server.crt', '-subj', '/CN=server',
        '-addext', f'subjectAltName=IP:127.0.0.1,DNS:{DOMAIN},DNS:*.{DOMAIN},DNS:{OTHER},DNS:*.{OTHER}')
    verona, mantua, padua = Server('verona'), Server('mantua'), Server('padua', secret='padua.secret', domain=OTHER)
    for site in (verona, mantua):
        site.add_peer(padua)
        site.add_component(BOT)
        site.add_component(GATEWAY, 'site = "mantua"')
    padua.add_peer(verona)
    padua.add_component(APP_SERVER)
    for node in (verona, mantua, padua):
        node.start()
    until('verona is the primary site', lambda: verona.muster('site', 'init', 'verona', '--address', verona.address))
    token = verona.muster('site', 'add', 'mantua', '--address', mantua.address).splitlines()[-1]
    until('mantua joins', lambda: mantua.muster('site', 'join', token))
    linked(verona, mantua)
    for node, name in [(verona, 'romeo'), (mantua, 'juliet'), (padua, 'petruchio')]:
        node.add_user(name)
    until('both sites know both accounts', lambda: verona.site('mantua')['accounts'] == mantua.site('verona')['accounts'] == 1)
    return verona, mantua, padua


def components(verona, mantua):
    for name, home, other, user in [(BOT, verona, mantua, 'juliet'), (GATEWAY, mantua, verona, 'romeo')]:
        assert re.search(f'host-unknown.*{home.name}', refusal(lambda: Component(other, name)))
        component, client = Component(home, name), Client(other, user)
        client.chat('echo', 'to the component', name)
        component.expect('to the component')
        component.send(f"<message type='chat' from='echo@{name}' to='{user}@{DOMAIN}'><body>from the component</body></message>")
        client.expect('from the component')
        client.send(f"<iq type='get' id='v' to='{name}'><query xmlns='jabber:iq:version'/></iq>")
        component.answer('jabber:iq:version', "<query xmlns='jabber:iq:version'><name>Echo</name></query>")
        client.expect('<name>Echo')
        client.leave()
        component.send('</stream:stream>')
        component.expect('</stream:stream>')
        print(f'{name} serves a user of {other.name}')


def upload(client, site, content):
    """Uploads a file, checks that this site stores it, and returns its URL."""
    request = f"<request xmlns='urn:xmpp:http:upload:0' filename='letter.txt' size='{len(content)}' content-type='text/plain'/>"
    slot = client.ask('get', f'upload.{DOMAIN}', request)
    put, get = (html.unescape(re.search(f'''<{name} url=['"]([^'"]+)''', slot)[1]) for name in ('put', 'get'))
    assert get.startswith(f'http://127.0.0.1:{site.ports["upload"]}/'), slot
    assert http('PUT', put, content, content_type='text/plain')[0] == 201
    assert http('GET', get) == (200, content)
    client.leave()
    return get


def move_through_a_restart(asked, name, site):
    command = [Node.program, 'site', 'move', f'{name}@{DOMAIN}', site, '--config', str(asked.file)]
    PROCESSES.append(move := subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True))
    first = move.stdout.readline()
    move.send_signal(signal.SIGSTOP)
    assert f'for {site}' in first, first
    asked.restart()
    move.send_signal(signal.SIGCONT)
    rest = move.communicate(timeout=3 * HANG_SECONDS)[0]
    assert move.returncode == 0 and f'is {site}.' in rest, rest
    print('the command follows a move through a restart of its node')


def files(verona, mantua):
    mantua.add_user('nurse')
    until('verona knows the nurse', lambda: verona.site('mantua')['accounts'] == 2)
    # A traveller's file is stored at the home.
    old = upload(Client(verona, 'nurse'), mantua, b'before the move')
    move_through_a_restart(verona, 'nurse', 'verona')
    new = upload(until('the nurse logs in', lambda: Client(verona, 'nurse')), verona, b'after the move')
    assert http('GET', old) == (200, b'before the move')
    assert [site.api('DELETE', f'/accounts/nurse@{DOMAIN}')[0] for site in (mantua, verona)] == [403, 200]
    until('both sites delete the files of the removed account', lambda: http('GET', old)[0] == http('GET', new)[0] == 404)


def federation(mantua, padua):
    """Padua connects only to Verona. So Verona verifies the dialback key of Mantua, and passes on the stanzas for Juliet."""
    juliet, petruchio = Client(mantua, 'juliet'), Client(padua, 'petruchio')
    juliet.chat('petruchio', 'to Padua', OTHER)
    petruchio.expect('to Padua')
    petruchio.chat('juliet', 'from Padua')
    juliet.expect('from Padua')
    assert 'Muster' in juliet.ask('get', OTHER, "<query xmlns='jabber:iq:version'/>")
    petruchio.send(f"<presence type='subscribe' to='juliet@{DOMAIN}'/>")
    juliet.expect('type=.subscribe')
    juliet.send(f"<presence type='subscribed' to='petruchio@{OTHER}'/><presence><status>At the window</status></presence>")
    petruchio.expect('At the window')
    room = f'cell@conference.{DOMAIN}'
    for client, nick in [(juliet, 'Juliet'), (petruchio, 'Petruchio')]:
        client.send(f"<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>")
        client.expect('code=.110')
        if client is juliet:
            juliet.ask('set', room, "<query xmlns='http://jabber.org/protocol/muc#owner'><x xmlns='jabber:x:data' type='submit'/></query>")
    petruchio.send(f"<message type='groupchat' to='{room}'><body>in the room</body></message>")
    for client in (juliet, petruchio):
        client.expect('in the room')
    juliet.leave()
    print('a user and a room of Mantua talk with another server')


def register_device(mantua, service, node):
    juliet = Client(mantua, 'juliet')
    juliet.ask('set', f'juliet@{DOMAIN}', f"<enable xmlns='urn:xmpp:push:0' jid='{service}' node='{node}'/>")
    juliet.leave()


def push(verona, mantua, padua):
    services = [(Component(verona, BOT), BOT, 'phone'), (Component(padua, APP_SERVER), APP_SERVER, 'tablet')]
    for _, name, device in services:
        register_device(mantua, name, device)
    romeo = Client(verona, 'romeo')
    romeo.chat('juliet', 'wake up')
    for service, name, device in services:
        service.answer(f'node=.{device}.*last-message-body')
        print(f'{name} wakes a device of Mantua')
    romeo.leave()


def messages_during_a_cut(verona, mantua):
    mantua.kill()
    until('the link is down', lambda: verona.site('mantua')['link'] == 'down')
    send = lambda name, body, **headers: verona.api('POST', '/messages', {'to': f'{name}@{DOMAIN}', 'body': body}, **headers)
    status, answer = send('juliet', 'without a key')
    assert status == 200 and answer['queued'], answer
    for (status, answer), reason in [(send('juliet', 'with a key', idempotency_key='a'), 'Idempotency-Key'), (send('mantua-nobody', 'a'), 'exists')]:
        assert status == 503 and 'mantua' in answer['error'] and reason in answer['error'], answer
    verona.kill()
    verona.spawn()
    # Without the home registry, Verona would look for the account in its own store.
    def answer_after_the_start():
        answer = verona.api('GET', f'/accounts/juliet@{DOMAIN}')
        return answer[0] != 401 and 'starting' not in str(answer) and answer
    status, answer = until('verona answers after its start', answer_after_the_start)
    assert status == 503 and 'mantua' in answer['error'], answer
    mantua.start()
    juliet = until('juliet logs in', lambda: Client(mantua, 'juliet'))
    juliet.expect('without a key')
    linked(verona, mantua)
    assert send('juliet', 'with a key', idempotency_key='a')[1]['queued'] is False
    juliet.expect('with a key')
    assert juliet.received.count('<body>without a key') == juliet.received.count('<body>with a key') == 1, juliet.received
    print('a message of the API waits on disk through a cut and a restart')


def start_directory(places):
    Path('ldap').mkdir()
    Path('slapd.conf').write_text(''.join(f'include /etc/ldap/schema/{name}.schema\n' for name in ('core', 'cosine', 'inetorgperson')) + '\n'.join([
        'moduleload /usr/lib/ldap/back_mdb.so', 'TLSCertificateFile server.crt', 'TLSCertificateKeyFile server.key',
        'database mdb', 'directory ldap', f'suffix "{BASE}"', f'rootdn "cn=admin,{BASE}"', f'rootpw {SECRET}', '']))
    # An AppArmor profile can confine the installed program to the files of the system's server.
    shutil.copy(shutil.which('slapd', path=os.environ['PATH'] + ':/usr/sbin'), '.')
    spawn('slapd', './slapd', '-d', '0', '-f', 'slapd.conf', '-h', LDAP_URL)
    os.environ['LDAPTLS_CACERT'] = 'server.crt'
    until('the directory runs', lambda: change_directory(f'dn: {BASE}\nobjectClass: domain\ndc: verona\n'))
    for name, place in places.items():
        change_directory(f'dn: uid={name},{BASE}\nobjectClass: inetOrgPerson\nuid: {name}\ncn: {name}\nsn: {name}\nuserPassword: {PASSWORD}\n'
                         + (f'l: {place}\n' if place else ''))


def change_directory(ldif):
    return run('ldapmodify', '-a', '-x', '-H', LDAP_URL, '-D', f'cn=admin,{BASE}', '-w', SECRET, input=ldif)


def directory(verona, mantua):
    users = {'abram': ('Verona', 'verona'), 'balthasar': ('MANTUA', 'mantua'), 'gregory': ('Lombardy', 'mantua'),
             'peter': (None, 'verona'), 'sampson': ('Atlantis', 'verona')}
    start_directory({name: place for name, (place, _) in users.items()})
    for site in (verona, mantua):
        site.configure(f'''[domain.accounts.ldap]
            urls = ["{LDAP_URL}"]
            base = "{BASE}"
            bind_dn = "cn=admin,{BASE}"
            password_file = "sites.secret"
            ca_file = "server.crt"
            sync_seconds = 1
            site_attribute = "l"
            site_values = {{ Lombardy = "mantua" }}''')
        site.restart()
    linked(verona, mantua)
    for name, (_, home) in users.items():
        assert until(f'{name} has an account', lambda: verona.home_of(name)) == home, name
    until('the status names the unknown site', lambda: 'sampson' in verona.muster('directory', 'status'))
    abram, traveller = Client(verona, 'abram'), Client(verona, 'balthasar')
    abram.chat('balthasar', 'to a traveller')
    traveller.expect('to a traveller')

    abram.chat('gregory', 'before the move')
    until('the message waits at Mantua', lambda: mantua.api('GET', f'/accounts/gregory@{DOMAIN}')[1]['waiting'] == 1)
    for name, place in [('gregory', 'verona'), ('peter', 'Lombardy')]:
        change_directory(f'dn: uid={name},{BASE}\nchangetype: modify\nreplace: l\nl: {place}\n')
    until('both accounts follow the attribute', lambda: (verona.home_of('gregory'), verona.home_of('peter')) == ('verona', 'mantua'))
    Client(verona, 'gregory').expect('before the move')
    peter = Client(mantua, 'peter')
    change_directory(f'dn: uid=peter,{BASE}\nchangetype: delete\n')
    peter.expect('</stream:stream>')
    assert '<failure' in refusal(lambda: Client(verona, 'peter'))
    print('the new home disables a user who has left the directory')


def main():
    verona, mantua, padua = set_up()
    components(verona, mantua)
    federation(mantua, padua)
    push(verona, mantua, padua)
    files(verona, mantua)
    messages_during_a_cut(verona, mantua)
    directory(verona, mantua)


with test_directory():
    main()
print('passed')
