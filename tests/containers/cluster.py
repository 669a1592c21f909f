#!/usr/bin/env python3
"""Installs the chart, upgrades it, rolls it back and scales it 3-5-3, while users chat. Then it restores backups.

Usage: cluster.py CHART IMAGE [HELM-OPTION...]

The test works in new namespaces of the current context, and deletes them at the end unless KEEP is set. The users run in a pod with the image PYTHON_IMAGE.
PREVIOUS names the chart before the upgrade, which uses its own image. Without it the upgrade changes only a setting of the nodes, which also replaces every pod.
"""
import base64
import json
import os
import secrets
import subprocess
import sys

from kit import run
from steps import HANG_SECONDS, HERE, PASSWORD, USERS, Chat, accounts, expect, members, until

CHART, IMAGE, *OPTIONS = sys.argv[1:]
DOMAIN, TIMEOUT = 'chat.example.org', f'--timeout={HANG_SECONDS}s'
NODES = '--selector=app.kubernetes.io/name=muster'
# The commands use the last one.
namespaces = []


def kubectl(*arguments, **options):
    return run('kubectl', '--namespace', namespaces[-1], *arguments, **options)


def helm(*arguments):
    return run('helm', '--namespace', namespaces[-1], *arguments)


def objects(*arguments):
    return {item['metadata']['name']: item for item in json.loads(kubectl('get', *arguments, '--output=json'))['items']}


def muster(*arguments, **options):
    return kubectl('exec', *(['-i'] if 'input' in options else []), 'muster-0', '--', 'muster', *arguments, **options)


def status():
    return muster('cluster', 'status', '--json', check=False)


def enter_new_namespace():
    namespaces.append(f'muster-test-{secrets.token_hex(3)}')
    print(f'context {run("kubectl", "config", "current-context").strip()}, namespace {namespaces[-1]}', flush=True)
    kubectl('create', 'namespace', namespaces[-1])
    # The pods must satisfy the strictest of the Pod Security Standards.
    kubectl('label', 'namespace', namespaces[-1], 'pod-security.kubernetes.io/enforce=restricted')


def deploy(core, edge=0, *more, previous=None):
    repository, tag = IMAGE.rsplit(':', 1)
    chart = [previous] if previous else [CHART, '--set-string', f'image.repository={repository},image.tag={tag}']
    helm('upgrade', '--install', 'muster', *chart, '--set', f'domain={DOMAIN},core.replicas={core},edge.replicas={edge},service.type=ClusterIP',
         '--set', 'core.resources.requests.cpu=100m,edge.resources.requests.cpu=100m,backup.enabled=true', TIMEOUT, *OPTIONS, *more)


def settle(core, edge=0):
    """Waits until exactly these nodes are listed and up, and their pods are current. Returns the ids of the pods."""
    names = [f'muster-{number}' for number in range(core)] + [f'muster-edge-{number}' for number in range(edge)]
    for name in objects('statefulsets'):
        kubectl('rollout', 'status', f'statefulset/{name}', TIMEOUT)
    until(f'the members are {names}', lambda: members(status()) == dict.fromkeys(names, 'up'))
    pods = until(f'the pods are {names}', lambda: sorted(pods := objects('pods', NODES)) == sorted(names) and pods)
    expect('restarts of containers', sum(pod['status']['containerStatuses'][0]['restartCount'] for pod in pods.values()), 0)
    return {pod['metadata']['uid'] for pod in pods.values()}


def generated_secrets():
    return {name: secret['data'] for name, secret in objects('secrets', NODES).items()}


def version():
    """The version of the installed chart. Each node must run it."""
    wanted = json.loads(helm('get', 'metadata', 'muster', '--output=json'))['appVersion']
    expect('the versions', {kubectl('exec', pod, '--', 'muster', 'version').split()[1] for pod in objects('pods', NODES)}, {wanted})
    return wanted


def create(kind, name, spec):
    kubectl('create', '-f', '-', input=json.dumps({'apiVersion': 'v1', 'kind': kind, 'metadata': {'name': name}, 'spec': spec}))


def start_pod(name, volume, *command):
    """Starts a pod with Python, and with the volume at /NAME."""
    container = {
        'name': name, 'image': os.environ.get('PYTHON_IMAGE', 'docker.io/library/python:3-slim'), 'command': command,
        'volumeMounts': [{'name': name, 'mountPath': f'/{name}'}],
        'securityContext': {'runAsNonRoot': True, 'runAsUser': 10001, 'allowPrivilegeEscalation': False,
                            'capabilities': {'drop': ['ALL']}, 'seccompProfile': {'type': 'RuntimeDefault'}},
    }
    create('Pod', name, {'restartPolicy': 'Never', 'automountServiceAccountToken': False, 'containers': [container],
                         'securityContext': {'runAsGroup': 10001, 'fsGroup': 10001}, 'volumes': [{'name': name, **volume}]})
    kubectl('wait', f'pod/{name}', '--for=condition=Ready', TIMEOUT)


def start_chat():
    muster('user', 'import', '-', input=accounts(DOMAIN))
    ca = base64.b64decode(generated_secrets()['muster-test-tls']['ca.crt']).decode()
    kubectl('create', 'configmap', 'chat', f'--from-file={HERE / "chat.py"}', f'--from-literal=ca.crt={ca}')
    start_pod('chat', {'configMap': {'name': 'chat'}}, 'python3', '/chat/chat.py', DOMAIN, '/chat/ca.crt', PASSWORD, str(USERS), 'muster:5223')
    return Chat(lambda: kubectl('logs', 'chat', '--tail=100'))


def scale(chat, pods):
    deploy(5)
    expect('the first pods stay', pods < settle(5), True)
    chat.continues('scale to 5')
    deploy(3)
    expect('the first pods stay', settle(3), pods)
    chat.continues('scale to 3; the removed pods are not listed')


def upgrade_and_roll_back(chat, pods):
    before, resumed = kubectl('get', 'configmap', 'muster', '--output=jsonpath={.data}'), chat.reports()[-1]['resumed']
    deploy(3, 0, '--set', 'settings.node.drain_seconds_max=21')
    upgraded = settle(3)
    expect('pods that the upgrade has not replaced', pods & upgraded, set())
    expect('every user has resumed', chat.continues(f'upgrade to {version()}')['resumed'] >= resumed + USERS, True)
    helm('rollback', 'muster')
    expect('pods that the rollback has not replaced', upgraded & settle(3), set())
    expect('the configuration', kubectl('get', 'configmap', 'muster', '--output=jsonpath={.data}'), before)
    chat.continues(f'rollback to {version()}')


def log_in_to_dashboard():
    """Sends the headers of a browser behind `kubectl port-forward`."""
    expect('the dashboard is public', 8443 in [port['port'] for port in objects('services')['muster']['spec']['ports']], False)
    muster('user', 'add', f'admin@{DOMAIN}', input=PASSWORD)
    login = json.dumps({'jid': f'admin@{DOMAIN}', 'password': PASSWORD}).encode()
    headers = {'Host': 'localhost:8443', 'Origin': 'https://localhost:8443', 'Content-Type': 'application/json'}
    kubectl('exec', 'chat', '--', 'python3', '-c', f"""import ssl, urllib.request as web
tls = ssl.create_default_context(cafile='/chat/ca.crt')
tls.check_hostname = False
for path, body in ('admin', None), ('api/v1/session', {login}):
    web.urlopen(web.Request('https://muster-internal:8443/' + path, body, {headers}), context=tls)""")
    print('ok: the private dashboard')


def keep_a_missing_pod(chat):
    """The chart wants muster-2 and not muster-3. Both are stopped. Only muster-3 may disappear from the list."""
    kubectl('scale', 'statefulset/muster', '--replicas=4')
    settle(4)
    kubectl('scale', 'statefulset/muster', '--replicas=2')
    until('muster-3 is removed', lambda: (listed := members(status())) and 'muster-3' not in listed)
    chat.continues('kubectl scale: a node that the chart does not want is removed')
    expect('the members', members(status()), {'muster-0': 'up', 'muster-1': 'up', 'muster-2': 'down'})
    kubectl('scale', 'statefulset/muster', '--replicas=3')
    settle(3)


def change_a_setting(pods):
    def limit():
        return json.loads(muster('config', 'show', 'limits.resources_max', '--json'))['settings'][0]['value']

    default = limit()
    deploy(3, 0, '--set', 'settings.limits.resources_max=17')
    until('the node has the limit', lambda: limit() == 17)
    helm('rollback', 'muster')
    until('the node has the default', lambda: limit() == default)
    expect('the pods stay', settle(3), pods)


def back_up_and_restore():
    """The steps of docs/kubernetes.md."""
    users = muster('user', 'list')
    kubectl('create', 'job', 'backup-now', '--from=cronjob/muster-backup')
    kubectl('wait', 'job/backup-now', '--for=condition=Complete', TIMEOUT)
    muster('user', 'add', f'late@{DOMAIN}', input=PASSWORD)
    deploy(3, 0, '--set', 'stopped=true')
    kubectl('wait', 'pod', NODES, '--for=delete', TIMEOUT)
    kubectl('exec', 'muster-postgres-0', '--', 'psql', '-U', 'postgres', '-c', 'DROP DATABASE muster', '-c', 'CREATE DATABASE muster OWNER muster')
    deploy(3, 0, '--set', 'restore.file=newest')
    deploy(3)
    settle(3)
    helm('test', 'muster')
    expect('the restored users', muster('user', 'list'), users)
    print('ok: backup, restore and helm test')


def restore_in_new_namespace():
    """The steps of docs/kubernetes.md for a new cluster."""
    def read():
        return muster('user', 'list'), muster('message', 'list', f'user0@{DOMAIN}', '--json')

    def pipe(pod, *command, data=b''):
        return subprocess.check_output(['kubectl', '--namespace', namespaces[-1], 'exec', '-i', pod, '--', *command], input=data, timeout=HANG_SECONDS)

    before, backup = read(), pipe('muster-0', 'muster', 'backup', '-')
    key = pipe('muster-0', 'muster', 'restore', '--print-secret', '-', data=backup).decode()
    helm('uninstall', 'muster')
    enter_new_namespace()
    create('PersistentVolumeClaim', 'saved', {'accessModes': ['ReadWriteOnce'], 'resources': {'requests': {'storage': '1Gi'}}})
    start_pod('saved', {'persistentVolumeClaim': {'claimName': 'saved'}}, 'sleep', 'infinity')
    pipe('saved', 'tee', '/saved/muster.backup', data=backup)
    kubectl('delete', 'pod', 'saved', '--now')
    kubectl('create', 'secret', 'generic', 'restored', '--from-file=cluster-key=/dev/stdin', f'--from-literal=postgres-password={PASSWORD}', input=key)
    values = '--set=existingSecret=restored,backup.existingClaim=saved'
    deploy(3, 0, values, '--set', 'restore.file=muster.backup')
    deploy(3, 0, values)
    settle(3)
    expect('the restored users and messages', read(), before)
    print('ok: restore in a new namespace')


def main():
    deploy(3, previous=os.environ.get('PREVIOUS'))
    pods, first_secrets = settle(3), generated_secrets()
    chat = start_chat()
    chat.continues(f'install {version()}')
    upgrade_and_roll_back(chat, pods)
    deploy(3)
    pods = settle(3)
    log_in_to_dashboard()
    change_a_setting(pods)
    scale(chat, pods)
    keep_a_missing_pod(chat)
    deploy(3, 2, '--set', 'edge.autoscaling.enabled=true')
    settle(3, 2)
    chat.continues('add an edge tier')
    expect('the generated secrets are unchanged', generated_secrets() == first_secrets, True)
    kubectl('exec', 'chat', '--', 'python3', '-c', 'import os; os.kill(1, 15)', check=False)
    chat.ends()
    back_up_and_restore()
    restore_in_new_namespace()


enter_new_namespace()
try:
    main()
except (SystemExit, Exception):
    print(kubectl('get', 'pods', check=False), kubectl('logs', NODES, '--prefix', '--tail=20', check=False), file=sys.stderr)
    raise
finally:
    if not os.environ.get('KEEP'):
        kubectl('delete', 'namespace', *namespaces, '--wait=false')
