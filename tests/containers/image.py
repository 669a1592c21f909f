#!/usr/bin/env python3
"""Runs the image with podman: read-only, without capabilities, as its own user. Users chat through it, and a browser's files are fetched.

Usage: image.py ARCHIVE SBOM   (as root, in a network and mount namespace of its own: see `make test-long T=image`)
"""
import gzip
import json
import os
import re
import ssl
import subprocess
import sys
import tempfile
import urllib.request
from pathlib import Path

from kit import run
from steps import HERE, PASSWORD, USERS, Chat, accounts, expect, members, until

ARCHIVE, SBOM = sys.argv[1:]
CONFIG = '''
domain = [{ name = "localhost" }]
listener = [
  { kind = "client", address = "127.0.0.1:5223", tls = "direct" },
  { kind = "http", address = "127.0.0.1:5443", tls = "direct" },
  { kind = "http", address = "127.0.0.1:5280" },
]
tls = { certificate = "tls.crt", key = "tls.key" }
'''


def podman(*arguments, **options):
    storage = ['--root', work / 'storage', '--runroot', work / 'run', '--tmpdir', work / 'tmp', '--storage-driver', 'vfs']
    return run('podman', *storage, '--cgroup-manager', 'cgroupfs', '--events-backend', 'none', '--runtime', 'crun', *arguments, **options)


def start(image):
    config.mkdir()
    (config / 'muster.toml').write_text(CONFIG)
    run('openssl', 'req', '-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:P-256', '-nodes', '-subj', '/CN=localhost', '-addext',
        'subjectAltName=DNS:localhost,DNS:conference.localhost', '-keyout', config / 'tls.key', '-out', config / 'tls.crt')
    run('chown', '-R', '10001', config)
    podman('run', '--detach', '--name', 'muster', '--read-only', '--read-only-tmpfs=false', '--cap-drop', 'ALL', '--cgroups', 'disabled',
           '--security-opt', 'no-new-privileges', '--network', 'host', '--ulimit', 'nofile=1024', '--ulimit', 'nproc=1024',
           '--volume', f'{config}:/etc/muster:ro', '--volume', 'data:/var/lib/muster', image)
    wait_for_node()


def wait_for_node():
    def is_up():
        expect(f'the container runs; {podman("logs", "muster")}', podman('inspect', '--format', '{{.State.Running}}', 'muster'), 'true\n')
        return 'up' in members(podman('exec', 'muster', 'muster', 'cluster', 'status', '--json', check=False)).values()
    until('the node is up', is_up)


def check_process():
    process = Path('/proc', podman('inspect', '--format', '{{.State.Pid}}', 'muster').strip())
    status = dict(line.split(':', 1) for line in (process / 'status').read_text().splitlines())
    expect('the user', set(status['Uid'].split()), {'10001'})
    expect('the capabilities', int(status['CapBnd'], 16), 0)
    expect('the root is read-only', bool(os.statvfs(process / 'root').f_flag & os.ST_RDONLY), True)
    expect('the programs', [path.name for path in (process / 'root').glob('*/*/bin/*')], ['muster'])
    expect('the SBOM in the image', (process / 'root/usr/local/share/muster/sbom.cdx.json').read_text() == Path(SBOM).read_text(), True)
    authorities = ssl.create_default_context(cafile=process / 'root/etc/ssl/certs/ca-certificates.crt').get_ca_certs()
    expect("Let's Encrypt is trusted", any('ISRG Root X1' in str(authority['subject']) for authority in authorities), True)
    listed = {part['purl'].split('@')[0] for part in json.loads(Path(SBOM).read_text())['components']}
    needed = {'pkg:cargo/actix', 'pkg:npm/converse.js', 'pkg:npm/strophe.js', 'pkg:npm/libomemo.js', 'pkg:npm/protobufjs', 'pkg:generic/muli'}
    expect('parts that the SBOM lacks', needed - listed, set())
    expect('the SBOM has a package that npm installs but the chat lacks', 'pkg:npm/prettier' in listed, False)
    expect('the SBOM has OpenSSL', any(purl.startswith('pkg:deb/') and 'libssl' in purl for purl in listed), True)
    print('ok: user 10001, read-only, no capabilities, certificate authorities, SBOM')


def check_web_chat():
    context = ssl.create_default_context(cafile=config / 'tls.crt')
    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    browser.addheaders = [('Accept-Encoding', 'gzip')]
    for file in 'converse.min.js', 'libomemo.esm.min.js', 'curve25519_compiled.wasm':
        expect(f'the size of {file}', len(browser.open(f'https://localhost:5443/chat/{file}').read()) > 10_000, True)
    bundle = gzip.decompress(browser.open('https://localhost:5443/chat/converse.min.js').read()).decode()
    served = set(re.findall(r'\.version="([\d.]+)",\w+\.removed=\[\]', bundle))
    listed = {part['version'] for part in json.loads(Path(SBOM).read_text())['components'] if part['name'] == 'dompurify'}
    expect('the versions of DOMPurify in the SBOM', listed, served)
    print('ok: the web chat, its library for OMEMO, and its version of DOMPurify')


def chat():
    podman('exec', '--interactive', 'muster', 'muster', 'user', 'import', '-', input=accounts('localhost'))
    with open(work / 'chat.log', 'w') as log:
        users = subprocess.Popen([HERE / 'chat.py', 'localhost', config / 'tls.crt', PASSWORD, str(USERS), '127.0.0.1:5223'], stdout=log)
    reports = Chat((work / 'chat.log').read_text)
    try:
        reports.continues('users chat')
        users.terminate()
        reports.ends()
    finally:
        users.kill()


def restart():
    podman('stop', '--time', '90', 'muster')
    expect('the exit code after SIGTERM', podman('inspect', '--format', '{{.State.ExitCode}}', 'muster'), '0\n')
    podman('start', 'muster')
    wait_for_node()
    expect('accounts after a restart', len(podman('exec', 'muster', 'muster', 'user', 'list').split()), USERS)
    print('ok: a restart keeps the data')


run('ip', 'link', 'set', 'lo', 'up')
# crun refuses a machine that mixes both versions of cgroups.
if not Path('/sys/fs/cgroup/cgroup.controllers').exists():
    run('mount', '-t', 'cgroup2', 'none', '/sys/fs/cgroup')
with tempfile.TemporaryDirectory() as directory:
    work, config = Path(directory), Path(directory, 'config')
    try:
        start(podman('load', '--input', ARCHIVE).split()[-1])
        check_process()
        check_web_chat()
        chat()
        restart()
    finally:
        podman('rm', '--force', '--time', '0', 'muster', check=False)
