"""Three nodes send push notifications to stand-ins and to web-push-testing, through outages, wrong keys, templates and the death of a node.

Usage: push.py MUSTER NODE_MODULES
"""
import email.utils
import http.server
import json
import math
import os
import signal
import sys
import threading
import time
import urllib.request
from pathlib import Path
from types import SimpleNamespace

from kit import HTTP, PASSWORD, Client, free_port, listens, run, spawn, test_directory, until
from push_services import APPLE_WEB_PUSH, Apns, Fcm, WebPush, point

MUSTER, MODULES = map(os.path.abspath, sys.argv[1:3])
PORT, USER, ROOM = 26_222, 'rosaline@localhost', 'feast@conference.localhost'
DEVICES = f'/accounts/{USER}/push'
services, entry = [], SimpleNamespace(number=0, domain='localhost')


def call(method, url, body=None, **headers):
    request = urllib.request.Request(url, body and json.dumps(body).encode(), {'Content-Type': 'application/json', **headers}, method=method)
    try:
        return json.load(HTTP.open(request))
    except urllib.error.HTTPError as error:
        raise RuntimeError(f'{url}: {error.read()}') from None


def api(method, path, body=None):
    token = next(Path(f'up/node-{entry.number}').rglob('admin-token')).read_text().strip()
    return call(method, f'http://127.0.0.1:{PORT + 58 + 10 * entry.number}/api/v1{path}', body, Authorization=f'Bearer {token}')


def change(settings):
    assert not api('PATCH', '/settings', {'changes': settings})['failed']


def configure(has_right_keys=True, ca='service.pem', content=True):
    common = {'ca': Path(ca).read_text(), 'content': content}
    change({f'domain.localhost.push.{it.name}': it.settings(it.key if has_right_keys else it.new_key()) | common for it in services})


def receive(**wanted):
    """Waits until each service has accepted a notification with these members."""
    def fits(data):
        return all(str(data.get(name)) == str(value) for name, value in wanted.items())
    for it in services:
        until(f'{it.name} gets {wanted}', lambda: any(map(fits, it.received)))


def fail(client, text, fault=None):
    """Sends a message whose first notification fails at each service."""
    for it in services:
        it.fault, it.statuses = fault, []
    client.chat('rosaline', text, 'localhost')
    until(text, lambda: all((fault[0] if fault else 403) in it.statuses for it in services))
    for it in services:
        it.fault = None


def has_warnings(text):
    return json.dumps(api('GET', '/cluster/health')['warnings']).count(text) == len(services)


def registrations():
    return len(api('GET', DEVICES)['registrations'])


def kinds_of_notifications(client):
    client.chat('rosaline', 'secret', 'localhost')
    receive(type='chat', unread=1)
    assert not any(word in str(it.received) for it in services for word in ('secret', 'paris'))
    configure()
    client.chat('rosaline', 'Grüße', 'localhost')
    receive(message='Grüße', sender='paris@localhost', unread=2)
    api('POST', '/rooms', {'jid': ROOM, 'owner': 'paris@localhost', 'members_only': True})
    api('POST', f'/rooms/{ROOM}/affiliations', {'jid': USER, 'affiliation': 'member'})
    client.exchange(f"<presence to='{ROOM}/Paris'><x xmlns='http://jabber.org/protocol/muc'/></presence>", '<subject')
    client.send(f"<message type='groupchat' to='{ROOM}'><body>never joined</body></message>")
    receive(type='groupchat', message='never joined', nickname='Paris', unread=3)
    step = f"<message type='chat' to='{USER}'><%s xmlns='urn:xmpp:jingle-message:0' id='c'/><store xmlns='urn:xmpp:hints'/></message>"
    client.send(step % 'propose')
    receive(type='call', sid='c')
    client.send(step % 'retract')
    receive(type='chat', missed_call='c')
    reaction = f"<message type='chat' to='{USER}'><reactions xmlns='urn:xmpp:reactions:0' id='m'/><store xmlns='urn:xmpp:hints'/></message>"
    # An update repeats an alert whose acceptance the account does not know yet.
    until('an update', lambda: client.send(reaction) or all("'update'" in str(it.received) for it in services), interval=1)
    assert all(it.stored[USER]['only']['aps']['alert']['body'] == 'Missed call' for it in services[:2])


def new_user(name: str, suffix: str) -> None:
    """Creates an account whose devices have tokens of their own."""
    api('POST', '/accounts', {'jid': f'{name}@localhost', 'password': PASSWORD})
    tokens = {'device_id': f'cc{suffix}'}, {'device_id': suffix.rjust(22, 'c')}, {'endpoint': f'{services[2].url}/{suffix}'}
    for it, token in zip(services, tokens):
        api('POST', f'/accounts/{name}@localhost/push', {'service': it.name, **it.device(), **token})


def offline_for_many_messages(client: Client) -> None:
    new_user('nurse', '01')
    for number in range(105):
        client.chat('nurse', f'number {number}', 'localhost')
        until('FCM gets it', lambda: f"'number {number}'" in str(services[1].received[-5:]), interval=0.01)
    receive(message='number 104')
    assert services[1].stored['Android of nurse@localhost']['alert']['message'] == 'number 104'


def permanent_errors_and_long_pauses(client: Client) -> None:
    """The stand-ins report each request for these devices that comes too early, also in the later cases."""
    mismatch = {'error': {'status': 'PERMISSION_DENIED', 'details': [{'errorCode': 'SENDER_ID_MISMATCH'}]}}
    throttled = 406, {}, {'x-wns-error-description': 'Channel is throttled'}
    for name, suffix, warning, faults in (
        ('tybalt', '02', 'rejects the settings', [(400, {'reason': 'BadDeviceToken'}), (403, mismatch), (400, {'reason': 'VapidPkHashMismatch'})]),
        ('mercutio', '03', 'answers with errors', [(503, {'reason': 'ServiceUnavailable'}), (429, {}), throttled]),
    ):
        new_user(name, suffix)
        for it, fault in zip(services, faults):
            it.fault, it.statuses = fault, []
        client.chat(name, 'fails', 'localhost')
        until('each service fails', lambda: all(it.statuses for it in services))
        for it in services:
            it.fault = None
        until('the account knows', lambda: has_warnings(warning))
        client.chat(name, 'waits', 'localhost')
        assert len(api('GET', f'/accounts/{name}@localhost/push')['registrations']) == 3
    for reason in 'BadDeviceToken', 'SENDER_ID_MISMATCH', 'VapidPkHashMismatch', 'Channel is throttled':
        until(f'the log has {reason}', lambda: any(reason in log.read_text() for log in Path('up').rglob('*log')))
    until('the short pauses end', lambda: all("'waits'" in str(it.received) for it in services[1:]))


def many_devices_share_connections_and_tokens(client):
    apns, fcm, _ = services
    names, before = [f'guest{number}' for number in range(30)], [len(it) for it in (apns.sockets, apns.tokens, fcm.tokens)]
    for name in names:
        api('POST', '/accounts', {'jid': f'{name}@localhost', 'password': PASSWORD})
        for it in services:
            api('POST', f'/accounts/{name}@localhost/push', {'service': it.name, **it.device()})
    for name in names:
        client.chat(name, name, 'localhost')
    for name in names:
        receive(account=f'{name}@localhost', message=name)
    assert all(len(it) <= count + 2 for it, count in zip((apns.sockets, apns.tokens, fcm.tokens), before))
    # Each of the three nodes has made one token for the present settings, and one node another before.
    services[2].require(len(services[2].tokens) <= 4, 'a node makes more than one token in an hour', APPLE_WEB_PUSH)


def web_push_testing(client):
    port = free_port()
    spawn('web-push-testing', 'node', f'{MODULES}/web-push-testing/src/bin/server.js', port)
    until('web-push-testing runs', lambda: listens(port))
    url, key = f'http://localhost:{port}', api('GET', DEVICES)['vapid_public_key']
    assert key == point(services[2].key) and key in client.ask('get', 'localhost', "<query xmlns='http://jabber.org/protocol/disco#info'/>")
    made = call('POST', f'{url}/subscribe', {'userVisibleOnly': 'true', 'applicationServerKey': key})['data']
    fields = {'service': 'webpush', 'endpoint': made['endpoint'], **made['keys']}
    form = ''.join(f"<field var='{name}'><value>{value}</value></field>" for name, value in fields.items())
    browser = Client(entry, 'rosaline')
    browser.ask('set', USER, f"<enable xmlns='urn:xmpp:push:0' jid='localhost'><x xmlns='jabber:x:data' type='submit'>{form}</x></enable>")
    browser.leave()
    client.chat('rosaline', 'for the browser', 'localhost')
    until('it decrypts', lambda: 'for the browser' in str(call('POST', f'{url}/get-notifications', {'clientHash': made['clientHash']})))
    HTTP.open(f'{url}/expire-subscription/{made["clientHash"]}', b'')
    client.chat('rosaline', 'expired', 'localhost')
    until('the registration ends', lambda: registrations() == 3)
    receive(message='expired')


def outages(client):
    for status, pause in (503, lambda: '3'), (429, lambda: email.utils.formatdate(time.time() + 15, usegmt=True)), (0, lambda: ''):
        fail(client, f'status {status}', (status, {}, {'retry-after': pause()}))
        receive(message=f'status {status}')
    for it in services:
        it.disconnect()
        it.tokens.clear()
    client.chat('rosaline', 'restarted', 'localhost')
    receive(message='restarted')


def wrong_settings(client):
    configure(has_right_keys=False)
    fail(client, 'wrong key')
    until('the health page warns', lambda: has_warnings('rejects the settings'))
    configure(ca='other.pem')
    until('the certificates are refused', lambda: has_warnings('cannot be reached'))
    change({'federation.private_networks': None})
    configure()
    until('only Web Push fails', lambda: all('wrong key' in str(it.received) for it in services[:2]))
    until('the private address is refused', lambda: any('not public' in log.read_text() for log in Path('up').rglob('*log')), interval=1)
    assert 'wrong key' not in str(services[2].received)
    change({'federation.private_networks': ['127.0.0.0/8']})
    receive(message='wrong key')


def templates(client):
    # New settings permit a new attempt for a rejected token.
    for it in services:
        it.pauses = {device: pause for device, pause in it.pauses.items() if pause[0] != math.inf}
    own = {'text': '{{ text }}', 'who': '{{ name }}', 'size': '{{ payload.data.size|default(0)|int }}'}
    change({f'domain.localhost.push.{it.name}.template': json.dumps({'data': own} if it.name == 'fcm' else own) for it in services})
    message = f"<message type='chat' to='{USER}'><body>%s</body><data xmlns='urn:example:app' size='%s'/></message>"
    client.send(message % ('","aps":1,"a":"', 7))
    receive(text='","aps":1,"a":"', who='paris@localhost', size=7, message=None)
    client.send(message % ('🌹' * 5000, 8))
    receive(size=8)
    assert all(data['text'].endswith('🌹…') for it in services for data in it.received if data.get('size') == '8')

    for text in 'first failure', 'second failure':
        client.send(message % (text, 'secret'))
        receive(message=text)
    owner = (entry.number - 1) % 3

    def failures():
        lines = HTTP.open(f'http://127.0.0.1:{PORT + 58 + 10 * owner}/metrics').read().decode().splitlines()
        return [float(it.split()[-1]) for it in lines if it.startswith('muster_push_template_failures_total')]
    until('the failures are counted', lambda: failures() == [2, 2, 2])
    logged = until('the failures are logged', lambda: [it for log in Path('up').rglob('*log') for it in log.read_text().splitlines() if 'push template' in it])
    assert len(logged) == len(services) and 'secret' not in str(logged), logged


class Webhook(http.server.BaseHTTPRequestHandler):
    events = []

    def do_POST(self):
        self.events.append(json.loads(self.rfile.read(int(self.headers['content-length']))))
        self.send_response_only(204)
        self.end_headers()


def killed_owner(client):
    """The notifications wait for an answer, and the event waits for a client that confirms nothing."""
    webhook = http.server.ThreadingHTTPServer(('127.0.0.1', 0), Webhook)
    threading.Thread(target=webhook.serve_forever, daemon=True).start()
    api('POST', '/webhooks', {'name': 'phones', 'url': f'http://127.0.0.1:{webhook.server_port}', 'events': ['push_needed'], 'addresses': [USER], 'push_content': True})
    phone = Client(entry, 'rosaline')
    fail(client, 'killed', (0, {}))
    os.kill(int(Path(f'up/node-{(entry.number - 1) % 3}/pid').read_text().split()[0]), signal.SIGKILL)
    receive(text='killed')
    event = until('the event', lambda: next((it for it in Webhook.events if it['body'] == 'killed'), None))
    assert event['reason'] == 'unacknowledged' and event['archive_id'] in event['xml'], event
    phone.leave()


def removed_apps(client):
    assert registrations() == 3
    for it in services:
        it.fault = it.gone
    client.chat('rosaline', 'gone', 'localhost')
    until('all registrations end', lambda: registrations() == 0)


def main():
    for name in 'service', 'other':
        run(*f'openssl req -x509 -newkey rsa:2048 -nodes -subj /CN={name} -addext subjectAltName=DNS:localhost -keyout {name}.key -out {name}.pem'.split())
    services.extend([Apns(), Fcm(), WebPush()])
    run(MUSTER, 'up', '--nodes', 3, '--dir', 'up', '--port', PORT, '--plaintext', '--detach')
    entry.number = (int(api('GET', f'/ring?jid={USER}')['owner'][-1]) + 1) % 3
    entry.client_port = PORT - 1 + 10 * entry.number
    change({'federation.private_networks': ['127.0.0.0/8'], 'archive.inbox': True, 'auth.iterations': 4096})
    configure(content=False)
    for jid in USER, 'paris@localhost':
        api('POST', '/accounts', {'jid': jid, 'password': PASSWORD})
    for it in services:
        api('POST', DEVICES, {'service': it.name, **it.device()})
    client = Client(entry, 'paris')
    for case in (kinds_of_notifications, many_devices_share_connections_and_tokens, web_push_testing, wrong_settings, outages,
                 offline_for_many_messages, permanent_errors_and_long_pauses, templates, killed_owner, removed_apps):
        print(case.__name__, flush=True)
        case(client)
        assert not any(it.violations for it in services), [it.violations for it in services]


with test_directory():
    try:
        main()
    except BaseException:
        print(*[(it.name, it.statuses[-5:], it.received[-3:]) for it in services], run('grep', '-rIh', 'push notif', 'up', check=False), sep='\n')
        raise
    finally:
        run(MUSTER, 'down', '--dir', 'up', check=False)
