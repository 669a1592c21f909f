#!/usr/bin/env python3
"""Restores the backup of each release, and reads its data through a running node. The secrets in these files belong to no server.

Usage: release_backups.py MUSTER [record]

`record` first writes the backup of this program. It adds that file and the golden files to tests/released.sha256, so they cannot change again.
"""
import base64
import hmac
import json
import re
import sys
import time
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request

from kit import DOMAIN, HTTP, PASSWORD, Client, Node, Stream, refusal, run, stop, test_directory, until

SOURCES = Path(__file__).resolve().parents[2]
BACKUPS, SUMS = SOURCES / 'node/transfer/src/backup/golden', SOURCES / 'tests/released.sha256'
JULIET, ROMEO, TYBALT, HALL = f'juliet@{DOMAIN}', f'romeo@{DOMAIN}', f'tybalt@{DOMAIN}', f'hall@conference.{DOMAIN}'
CONVERSATIONS = f'/api/v1/accounts/{ROMEO}/conversations'
PUBSUB = "<pubsub xmlns='http://jabber.org/protocol/pubsub'>{}</pubsub>".format
PRIVATE = "<query xmlns='jabber:iq:private'><notes xmlns='urn:example'>{}</notes></query>".format
ITEM = "<publish node='news'><item><text xmlns='urn:example'>feast</text></item></publish>"
# A command that stores data, a command that reads it, and a part of the answer.
COMMANDS = [
    ('config set archive.inbox=true domain.search=true admin.totp_required=true', 'config history', 'archive.inbox'),
    # Nothing listens there, so the events stay in the store.
    ('webhook add vault http://127.0.0.1:1 --journal --addresses *', 'webhook list', 'vault'),
    (f'user disable paris@{DOMAIN}', 'user list --enabled=false', 'paris'),
    (f'user set-profile {JULIET} --name Capulet', f'user profile {JULIET}', 'Capulet'),
    (f'contact set {JULIET} {ROMEO} --groups Friends --subscription both', f'contact list {JULIET}', 'Friends'),
    (f'room add {HALL} --owner {JULIET} --name Ballroom', 'room list', 'Ballroom'),
    (f'room ban {HALL} {TYBALT}', f'room affiliations {HALL} --affiliation outcast', TYBALT),
    (f'message send {HALL} Welcome --from {JULIET} --type groupchat', f'room messages {HALL}', 'Welcome'),
    (f'message send {ROMEO} Adieu --from {JULIET} --type chat', f'message list {JULIET}', 'Adieu'),
    ('group add house --name Household', f'group list --domain {DOMAIN}', 'Household'),
    (f'group add-member house {JULIET}', f'user groups {JULIET}', 'house'),
    ('rules set rules.toml', f'rules explain {TYBALT} {ROMEO}', 'feud'),
    ('domain add mantua.lit --title Exile --certificate tls.crt --key tls.key', 'domain show mantua.lit', 'Exile'),
    ('domain suspend mantua.lit', 'domain list', 'suspended'),
]
# The same for Juliet's requests to an address.
REQUESTS = [
    (JULIET, PUBSUB(ITEM), PUBSUB("<items node='news'/>"), 'feast'),
    (f'pubsub.{DOMAIN}', PUBSUB("<create node='news'/>"), PUBSUB('<affiliations/>'), 'owner'),
    (f'pubsub.{DOMAIN}', PUBSUB(ITEM), PUBSUB("<items node='news'/>"), 'feast'),
    (JULIET, "<prefs xmlns='urn:xmpp:mam:2' default='roster'/>", "<prefs xmlns='urn:xmpp:mam:2'/>", 'roster'),
    (JULIET, f"<block xmlns='urn:xmpp:blocking'><item jid='{TYBALT}'><report xmlns='urn:xmpp:reporting:1' reason='urn:xmpp:reporting:abuse'/></item></block>",
     "<blocklist xmlns='urn:xmpp:blocking'/>", TYBALT),
]


def new_node():
    node = Node('verona', secret='auth.secret')
    node.file.write_text(node.file.read_text().replace('kind = "http"', 'kind = "http"\nserves = ["admin", "dashboard", "upload"]'))
    node.configure('[upload]\nstore = "directory"\ndirectory = "files"\ndays_max = 3650\nurl = "https://files.example"')
    Path('auth.secret').touch(0o600)
    Path('auth.secret').write_text(run('openssl', 'rand', '-hex', '32'))
    return node


def http(node, path, data=None, method=None, **headers):
    headers = {'Content-Type': 'application/json', **headers}
    return HTTP.open(Request(f'http://127.0.0.1:{node.http_port}{path}', data, headers, method=method)).read()


def log_in_to_dashboard(node, code=None):
    http(node, '/api/v1/session', json.dumps({'jid': f'admin@{DOMAIN}', 'password': PASSWORD, 'code': code}).encode())


def enrol(node):
    """Gives the administrator a second factor (RFC 6238)."""
    link = json.loads(node.muster('user', 'reset-totp', f'admin@{DOMAIN}', '--yes', '--json'))
    try:
        log_in_to_dashboard(node, link['path'].removeprefix('/admin#enrol='))
    except HTTPError as error:
        secret = base64.b32decode(json.load(error)['totp']['secret'])
    digest = hmac.digest(secret, (int(time.time()) // 30).to_bytes(8), 'sha1')
    log_in_to_dashboard(node, f'{int.from_bytes(digest[digest[19] & 15:][:4]) % 2**31 % 10**6:06}')


def request_login_token(node):
    stream, plain = Stream(node.client_port), base64.b64encode(f'\0juliet\0{PASSWORD}'.encode()).decode()
    stream.exchange(f"<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' from='{JULIET}' to='{DOMAIN}' version='1.0'>"
                    f"<authenticate xmlns='urn:xmpp:sasl:2' mechanism='PLAIN'><initial-response>{plain}</initial-response><user-agent id='phone'/>"
                    "<request-token xmlns='urn:xmpp:fast:0' mechanism='HT-SHA-256-NONE'/></authenticate>", '<token ')


def fill(node):
    Path('rules.toml').write_text(f'[[rules]]\nname = "feud"\nfrom = ["{TYBALT}"]\nto = ["{ROMEO}"]\naction = "refuse"')
    run(*'openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 36500 -subj /CN=mantua.lit'.split(),
        *'-addext subjectAltName=DNS:mantua.lit,DNS:*.mantua.lit -keyout tls.key -out tls.crt'.split())
    for name in 'admin juliet romeo tybalt paris mercutio'.split():
        node.add_user(name)
    for command, *_ in COMMANDS:
        node.muster(*command.split(), '--yes')
    juliet = Client(node, 'juliet')
    for to, request, *_ in REQUESTS:
        juliet.ask('set', to, request)
    slot = juliet.ask('get', f'upload.{DOMAIN}', "<request xmlns='urn:xmpp:http:upload:0' filename='rose' size='4' content-type='application/json'/>")
    put, get = re.findall("url='https://files.example([^']+)", slot.replace('&amp;', '&'))
    http(node, put, b'rose', 'PUT', Host='files.example')
    token = json.loads(node.muster('token', 'add', 'shop', '--scopes', 'all', '--json'))['secret']
    juliet.ask('set', JULIET, PRIVATE(f'{get} {token}'))
    # The first request stores the list.
    http(node, CONVERSATIONS, Authorization=f'Bearer {token}')

    # Most of the following data expires. The unit tests of backups decode it.
    enrol(node)
    request_login_token(node)
    node.muster('invitation', 'add', '--name', 'friar', '--domain', DOMAIN)
    node.muster('user', 'remove', f'mercutio@{DOMAIN}', '--yes')
    juliet.send(f"<presence type='subscribe' to='admin@{DOMAIN}'/>")
    juliet.ask('set', JULIET, "<enable xmlns='urn:xmpp:push:0' jid='push.example' node='phone'/>")
    juliet.leave()
    node.muster('site', 'init', 'verona', '--address', node.address)


def record(node):
    backup = BACKUPS / f'{run(node.program, "version").split()[1]}.backup'
    assert not backup.exists(), f'{backup} exists'
    node.start()
    fill(node)
    stop(node.process)
    node.muster('backup', backup)
    backup.chmod(0o644)
    files = run('git', 'ls-files', '--cached', '--others', '*/golden/*.txt', '*/golden/*.backup', cwd=SOURCES).split()
    sums = SUMS.read_text()
    SUMS.write_text(sums + run('sha256sum', *(file for file in files if file not in sums), cwd=SOURCES))


def check(node, backup):
    node.muster('restore', backup)
    node.start()
    # The node builds the indexes of lists after its start.
    for _, command, text in COMMANDS:
        until(f'`{command}` shows {text}', lambda: text in node.muster(*command.split(), '--json'))
    juliet = Client(node, 'juliet')
    for to, _, request, text in REQUESTS:
        assert text in juliet.ask('get', to, request), request
    path, token = re.search('>([^<]+)</notes>', juliet.ask('get', JULIET, PRIVATE('')))[1].split()
    # The file expires ten years after its release.
    assert http(node, path, Host='files.example') == b'rose'
    assert JULIET.encode() in http(node, CONVERSATIONS, Authorization=f'Bearer {token}')
    Client(node, 'romeo').expect('Adieu')
    assert 'account-disabled' in refusal(lambda: Client(node, 'paris'))
    assert not re.search('ERROR|damaged', Path('verona.log').read_text())
    print(f'ok: {backup.name}')


if sys.argv[2:] == ['record']:
    with test_directory():
        record(new_node())
for file in sorted(BACKUPS.glob('[0-9]*.backup')):
    with test_directory():
        check(new_node(), file)
