#!/usr/bin/env python3
"""Installs the chart, scales it 3-5-3, upgrades it and rolls it back, while users chat. Then it restores a backup.

Usage: cluster.py IMAGE [HELM-OPTION...]

The test works in a new namespace of the current context, and deletes it at the end unless KEEP is set. The users run in a pod with the image PYTHON_IMAGE.
UPGRADE_IMAGE names the image of the upgrade. Without it the upgrade changes only a setting of the nodes, which also replaces every pod.
"""
import base64
import json
import os
import secrets
import sys

from kit import run
from steps import HANG_SECONDS, HERE, PASSWORD, SOURCES, USERS, Chat, accounts, expect, members, until

IMAGE, OPTIONS = sys.argv[1], sys.argv[2:]
NAMESPACE, DOMAIN, TIMEOUT = f'muster-test-{secrets.token_hex(3)}', 'chat.example.org', f'--timeout={HANG_SECONDS}s'
NODES = '--selector=app.kubernetes.io/name=muster'


def kubectl(*arguments, **options):
    return run('kubectl', '--namespace', NAMESPACE, *arguments, **options)


def helm(*arguments):
    return run('helm', '--namespace', NAMESPACE, *arguments)


def objects(*arguments):
    return {item['metadata']['name']: item for item in json.loads(kubectl('get', *arguments, '--output=json'))['items']}


def muster(*arguments, **options):
    return kubectl('exec', *(['-i'] if 'input' in options else []), 'muster-0', '--', 'muster', *arguments, **options)


def status():
    return muster('cluster', 'status', '--json', check=False)


def deploy(core, edge=0, image=IMAGE, *more):
    repository, tag = image.rsplit(':', 1)
    values = f'domain={DOMAIN},image.repository={repository},core.replicas={core},edge.replicas={edge},service.type=ClusterIP'
    helm('upgrade', '--install', 'muster', SOURCES / 'k8s/chart', '--set', values, '--set-string', f'image.tag={tag}',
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


def start_chat():
    muster('user', 'import', '-', input=accounts(DOMAIN))
    ca = base64.b64decode(generated_secrets()['muster-test-tls']['ca.crt']).decode()
    kubectl('create', 'configmap', 'chat', f'--from-file={HERE / "chat.py"}', f'--from-literal=ca.crt={ca}')
    container = {
        'name': 'chat', 'image': os.environ.get('PYTHON_IMAGE', 'docker.io/library/python:3-slim'),
        'command': ['python3', '/chat/chat.py', DOMAIN, '/chat/ca.crt', PASSWORD, str(USERS), 'muster:5223'],
        'volumeMounts': [{'name': 'chat', 'mountPath': '/chat'}],
        'securityContext': {'runAsNonRoot': True, 'runAsUser': 10001, 'allowPrivilegeEscalation': False,
                            'capabilities': {'drop': ['ALL']}, 'seccompProfile': {'type': 'RuntimeDefault'}},
    }
    spec = {'restartPolicy': 'Never', 'automountServiceAccountToken': False, 'containers': [container],
            'volumes': [{'name': 'chat', 'configMap': {'name': 'chat'}}]}
    kubectl('create', '-f', '-', input=json.dumps({'apiVersion': 'v1', 'kind': 'Pod', 'metadata': {'name': 'chat'}, 'spec': spec}))
    kubectl('wait', 'pod/chat', '--for=condition=Ready', TIMEOUT)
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
    deploy(3, 0, os.environ.get('UPGRADE_IMAGE', IMAGE), '--set', 'settings.node.drain_seconds_max=21')
    upgraded = settle(3)
    expect('pods that the upgrade has not replaced', pods & upgraded, set())
    expect('every user has resumed', chat.continues('upgrade')['resumed'] >= resumed + USERS, True)
    helm('rollback', 'muster')
    expect('pods that the rollback has not replaced', upgraded & settle(3), set())
    expect('the configuration', kubectl('get', 'configmap', 'muster', '--output=jsonpath={.data}'), before)
    chat.continues('rollback')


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
    deploy(3, 0, IMAGE, '--set', 'settings.limits.resources_max=17')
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
    deploy(3, 0, IMAGE, '--set', 'stopped=true')
    kubectl('wait', 'pod', NODES, '--for=delete', TIMEOUT)
    kubectl('exec', 'muster-postgres-0', '--', 'psql', '-U', 'postgres', '-c', 'DROP DATABASE muster', '-c', 'CREATE DATABASE muster OWNER muster')
    deploy(3, 0, IMAGE, '--set', 'restore.file=newest')
    deploy(3)
    settle(3)
    helm('test', 'muster')
    expect('the restored users', muster('user', 'list'), users)
    print('ok: backup, restore and helm test')


def main():
    # The pods must satisfy the strictest of the Pod Security Standards.
    kubectl('label', 'namespace', NAMESPACE, 'pod-security.kubernetes.io/enforce=restricted')
    deploy(3)
    pods, first_secrets = settle(3), generated_secrets()
    chat = start_chat()
    chat.continues('install')
    change_a_setting(pods)
    scale(chat, pods)
    upgrade_and_roll_back(chat, pods)
    keep_a_missing_pod(chat)
    deploy(3, 2, IMAGE, '--set', 'edge.autoscaling.enabled=true')
    settle(3, 2)
    chat.continues('add an edge tier')
    expect('the generated secrets are unchanged', generated_secrets() == first_secrets, True)
    kubectl('exec', 'chat', '--', 'python3', '-c', 'import os; os.kill(1, 15)', check=False)
    chat.ends()
    back_up_and_restore()


print(f'context {run("kubectl", "config", "current-context").strip()}, namespace {NAMESPACE}', flush=True)
kubectl('create', 'namespace', NAMESPACE)
try:
    main()
except (SystemExit, Exception):
    print(kubectl('get', 'pods', check=False), kubectl('logs', NODES, '--prefix', '--tail=20', check=False), file=sys.stderr)
    raise
finally:
    if not os.environ.get('KEEP'):
        kubectl('delete', 'namespace', NAMESPACE, '--wait=false')
