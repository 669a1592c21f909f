#!/usr/bin/env python3
"""Gathers the files of the image, and writes their software bill of materials (SBOM, CycloneDX).

Usage: root.py MUSTER OMEMO VERSION ROOT   (in the directory of the sources; ROOT is replaced)

The libraries and the certificate authorities come from the Debian packages of this machine.
"""
import base64
import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
import urllib.parse
import uuid
from pathlib import Path

# /etc/ssl/certs is not used, because it includes the certificate authorities that the owner of this machine has added.
PUBLIC_AUTHORITIES = Path('/usr/share/ca-certificates/mozilla')
SBOM = 'usr/local/share/muster/sbom.cdx.json'
TEXTS = {
    'etc/passwd': 'muster:x:10001:10001::/var/lib/muster:/usr/sbin/nologin\n',
    'etc/group': 'muster:x:10001:\n',
    'etc/nsswitch.conf': 'hosts: files dns\n',
}


def output(*command):
    return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE).stdout


def write(path, content, mode=0o644):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    path.chmod(mode)


def component(purl, name, version, licence=None, **more):
    licences = {'licenses': [{'expression': licence}]} if licence else {}
    versions = {'version': version} if version else {}
    return {'type': 'library', 'bom-ref': purl, 'name': name, 'purl': purl} | versions | licences | more


def crates():
    """The crates of other projects that are linked into the server."""
    locked = tomllib.loads(Path('Cargo.lock').read_text())['package']
    checksums = {(crate['name'], crate['version']): crate.get('checksum') for crate in locked}
    tree = output('cargo', 'tree', '--locked', '-p', 'muster', '-e', 'normal,no-proc-macro', '--prefix', 'none', '-f', '{p}|{l}|')
    for name, version, licence in set(re.findall(r'^(\S+) v([^ |]+).*\|(.*)\|', tree, re.MULTILINE)):
        if checksum := checksums[name, version]:
            purl = f'pkg:cargo/{name}@{urllib.parse.quote(version)}'
            yield component(purl, name, version, re.sub(' */ *', ' OR ', licence), hashes=[{'alg': 'SHA-256', 'content': checksum}])


def web_chat():
    """Converse.js, the library for OMEMO, and all that these two contain. The dependencies in package-lock.json are not shipped."""
    converse = json.loads(Path('node/web/package-lock.json').read_text())['packages']['node_modules/converse.js']
    algorithm, digest = converse['integrity'].split('-')
    hashes = [{'alg': algorithm.upper().replace('SHA', 'SHA-'), 'content': base64.b64decode(digest).hex()}]
    yield component(f'pkg:npm/converse.js@{converse["version"]}', 'converse.js', converse['version'], converse['license'], hashes=hashes)
    bundled = json.loads(Path('node/web/bundled.json').read_text())
    for name, library in (bundled['modules'] | bundled['copies'] | bundled['omemo']).items():
        yield component(f'pkg:npm/{urllib.parse.quote(name)}@{library["version"]}', name, library['version'], library['license'])
    for name, part in (bundled['excerpts'] | bundled['fonts']).items():
        version = part.get('version')
        yield component(f'pkg:generic/{name}' + (f'@{version}' if version else ''), name, version, part.get('license'))
    version = re.search(r'libomemo\.js\D+(\d+(\.\d+)+)', Path('node/web/LICENSE-libomemo.txt').read_text())[1]
    yield component(f'pkg:npm/libomemo.js@{version}', 'libomemo.js', version, 'GPL-3.0-only')


def package_of(file):
    """The Debian package of a file. dpkg knows a library under /lib or under /usr/lib."""
    real = os.path.realpath(file)
    found = subprocess.run(['dpkg-query', '-S', real, real.removeprefix('/usr')], text=True, capture_output=True).stdout
    owners = [line.split(': ')[0] for line in found.splitlines() if 'diversion' not in line]
    return owners[0] if owners else sys.exit(f'{file} belongs to no Debian package. Build the image with `docker build`.')


def add_package(root, package, system):
    """Adds the licence of a Debian package, and its entry for vulnerability scanners. Returns its component."""
    name, version, architecture = output('dpkg-query', '-W', '-f', '${Package} ${Version} ${Architecture}', package).split()
    write(root / 'var/lib/dpkg/status.d' / name, output('dpkg-query', '-s', package))
    write(root / 'usr/share/doc' / name / 'copyright', Path('/usr/share/doc', name, 'copyright').read_bytes())
    qualifiers = f'arch={architecture}&distro={system["ID"]}-{system.get("VERSION_ID", "sid")}'
    return component(f'pkg:deb/{system["ID"]}/{name}@{urllib.parse.quote(version)}?{qualifiers}', name, version)


def add_system(root, muster):
    """Adds the shared libraries of the program and the public certificate authorities. Returns their components."""
    # Debian's libraries come first. A compiler from another source can put its own libgcc, which no package owns, before them.
    debian_directories = ':'.join(map(str, Path('/lib').glob('*-linux-gnu')))
    libraries = re.findall(r'(/\S+) \(0x', output('env', f'LD_LIBRARY_PATH={debian_directories}', 'ldd', muster))
    for library in libraries:
        write(root / library[1:], Path(library).read_bytes(), 0o755)
    authorities = sorted(PUBLIC_AUTHORITIES.glob('*.crt'))
    write(root / 'etc/ssl/certs/ca-certificates.crt', b''.join(file.read_bytes() for file in authorities))
    (root / 'usr/lib/ssl').mkdir(parents=True)
    (root / 'usr/lib/ssl/cert.pem').symlink_to('/etc/ssl/certs/ca-certificates.crt')
    release = Path('/etc/os-release').read_text()
    write(root / 'etc/os-release', release)
    system = dict(re.findall(r'^(\w+)="?([^"\n]*)', release, re.MULTILINE))
    return [add_package(root, package, system) for package in {package_of(file) for file in [*libraries, authorities[0]]}]


def main(muster, omemo, version, root):
    os.umask(0o022)
    shutil.rmtree(root, ignore_errors=True)
    (root / 'usr/local/bin').mkdir(parents=True)
    output('strip', '--strip-debug', '-o', root / 'usr/local/bin/muster', muster)
    (root / 'usr/local/bin/muster').chmod(0o755)
    for file in omemo.iterdir():
        write(root / 'usr/local/share/muster/omemo' / file.name, file.read_bytes())
    write(root / 'usr/share/doc/muster/LICENSE', Path('LICENSE').read_bytes())
    for path, text in TEXTS.items():
        write(root / path, text)
    (root / 'var/empty').mkdir(parents=True)
    parts = {part['purl']: part for part in [*crates(), *web_chat(), *add_system(root, muster)]}
    server = component(f'pkg:generic/muster@{version}', 'muster', version, 'Apache-2.0', type='application')
    sbom = {
        'bomFormat': 'CycloneDX', 'specVersion': '1.5', 'version': 1,
        'serialNumber': uuid.uuid5(uuid.NAMESPACE_URL, ' '.join([server['purl'], *sorted(parts)])).urn,
        'metadata': {'component': server},
        'components': [parts[purl] for purl in sorted(parts)],
        'dependencies': [{'ref': server['purl'], 'dependsOn': sorted(parts)}],
    }
    write(root / SBOM, json.dumps(sbom, indent=1) + '\n')


if __name__ == '__main__':
    main(sys.argv[1], Path(sys.argv[2]), sys.argv[3], Path(sys.argv[4]))
