"""A Debian machine with ejabberd, Prosody, MariaDB and Muster at their usual paths, so that the manual's commands run as written.

The machine is the root of tests/bench/with-peers, with private copies of the directories that the servers change.
Its network has only the loopback interface. The old server has the usual ports with a 1 in front, so that it can run beside Muster.
"""
import contextlib
import os
import re
from pathlib import Path

from kit import HANG_SECONDS, HTTP, kill, listens, run, until
from servers import DOMAIN, Servers

REPOSITORY = Path(__file__).resolve().parents[2]
ROOMS, GATEWAY, GATEWAY_SECRET = f"conference.{DOMAIN}", f"push.{DOMAIN}", "a secret of at least thirty-two bytes"
DATABASE_PASSWORD = "a password of the database"
BOOT = """
mkdir -p own/var/lib own/var/log own/run own/usr/local/bin
cp -a /etc own/
cp -a tls.crt tls.key own/etc/ssl/
chmod a+r own/etc/ssl/tls.key
printf '#!/bin/sh\\nexec env "$@"\\n' | install /dev/stdin own/usr/local/bin/sudo
ln -s "$0" own/usr/local/bin/muster
for path in /etc /var/lib /var/log /run /usr/local/bin; do mount --bind own$path $path; done
for user in ejabberd prosody mysql; do install -d -o $user /var/lib/$user /var/log/$user /run/$user; done
touch booted
exec sleep infinity
"""


class Machine:
    def __init__(self, servers, root):
        self.servers, self.root, self.services = servers, Path(root).resolve(), {}
        self.process = servers.spawn("machine", REPOSITORY / "tests/bench/with-peers", self.root, servers.binary.parent, "--", "sh", "-ec", BOOT, servers.binary)
        until("the machine has booted", lambda: (servers.dir / "booted").exists() or self.process.poll() is not None)
        self.init = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().strip()

    def path(self, path):
        """The place of one of the machine's files, as the test sees it."""
        return self.servers.dir / "own" / path.lstrip("/")

    def edit(self, path, *replacements):
        """Replaces regular expressions in a file. Each of them must be there."""
        text = self.path(path).read_text()
        for pattern, replacement in replacements:
            text, count = re.subn(pattern, replacement, text, flags=re.MULTILINE)
            assert count, f"{path} lacks {pattern}"
        self.path(path).write_text(text)

    def shell(self, script):
        environment = ["-i", "-C", self.servers.dir, "PATH=/usr/local/bin:/usr/sbin:/usr/bin", "LC_ALL=C.UTF-8", "HOME=/root", "TERM=dumb"]
        return ["nsenter", "--target", self.init, "--mount", "--pid", "chroot", self.root, "env", *environment, "bash", "-eo", "pipefail", "-c", script]

    def run(self, script, **options):
        return run(*self.shell(script), **options)

    def start(self, name, command, is_ready):
        service = self.services[name] = self.servers.spawn(name, *self.shell(f"echo $$ >/run/{name}.pid; exec {command}"))

        def has_started():
            assert service.poll() is None, f"{name} has ended"
            return is_ready()

        until(f"{name} is ready", has_started)

    def stop(self, name):
        self.run(f"kill $(cat /run/{name}.pid)")
        self.await_end(name)

    def await_end(self, name):
        self.services.pop(name).wait(HANG_SECONDS)


@contextlib.contextmanager
def new_machine(muster, root):
    os.unshare(os.CLONE_NEWNET)
    run("ip", "link", "set", "lo", "up")
    with Servers(muster) as servers:
        machine = Machine(servers, root)
        try:
            yield machine
        finally:
            kill(machine.process)


def blocks(page, heading, language="sh"):
    """The blocks of code between a heading of the manual and the next one, for the domain of the tests."""
    return re.findall(rf"^```{language}\n(.*?)^```", section(page, heading), re.MULTILINE | re.DOTALL)


def section(page, heading):
    text = (REPOSITORY / "docs" / page).read_text().replace("example.org", DOMAIN).replace("example%2eorg", DOMAIN.replace(".", "%2e"))
    return re.search(rf"^#+ {re.escape(heading)}\n(.*?)(?=^##+ |\Z)", text, re.MULTILINE | re.DOTALL)[1]


class Ejabberd:
    """Debian's configuration, without the rate limit of clients. It gets the archive that the file suggests, and a push gateway."""

    CONFIG = "/etc/ejabberd/ejabberd.yml"
    port, gateway_port, web_port, source = 15222, 15347, 15443, "/var/lib/ejabberd/dump.txt"

    def __init__(self, machine):
        self.machine = machine
        gateway = f"  - {{port: {self.gateway_port}, module: ejabberd_service, hosts: {{{GATEWAY}: {{password: {GATEWAY_SECRET}}}}}}}"
        machine.edit(
            self.CONFIG,
            ("^  - localhost$", f"  - {DOMAIN}"),
            ('^  - "/etc/ejabberd/ejabberd.pem"$', "  - /etc/ssl/tls.crt\n  - /etc/ssl/tls.key"),
            ("^    port: ", r"\g<0>1"),
            ("^listen:$", rf"\g<0>\n{gateway}"),
            ("^    normal: all$", "    none: all"),
            ("^  ## (mod_mam:|  assume_mam_usage: true|  default: always)$", r"  \1"),
        )

    def start(self):
        self.machine.start("ejabberd", "ejabberdctl foreground", lambda: listens(self.port) and self.machine.run("ejabberdctl status"))

    def register(self, names, password):
        self.machine.run("".join(f"ejabberdctl register {name} {DOMAIN} '{password}'\n" for name in names))

    def save(self):
        self.machine.run(f"ejabberdctl dump {self.source}")

    def debug(self, lines):
        """Types lines into ejabberd's shell, and waits until it has run them."""
        keyboard, terminal = os.openpty()
        command = self.machine.shell("TERM=xterm EJABBERD_BYPASS_WARNINGS=true script -qc 'ejabberdctl debug' /dev/null")
        shell = self.machine.servers.spawn("shell", *command, stdin=terminal)
        log = self.machine.servers.dir / "shell.log"
        until("the shell has a prompt", lambda: "1> " in log.read_text())
        os.write(keyboard, f"{lines}lists:reverse(\"dehsinif\").\n".encode())
        until("the shell has run the lines", lambda: "finished" in log.read_text())
        assert "exception" not in log.read_text() and "error" not in log.read_text(), log.read_text()
        kill(shell)


class EjabberdOnMariadb(Ejabberd):
    source = "mysql://ejabberd@127.0.0.1/ejabberd?password_file=/etc/mysql/password"

    def __init__(self, machine):
        super().__init__(machine)
        machine.path("/etc/mysql/password").write_text(DATABASE_PASSWORD)
        database = f"sql_type: mysql\nsql_server: 127.0.0.1\nsql_database: ejabberd\nsql_username: ejabberd\nsql_password: {DATABASE_PASSWORD}"
        machine.edit(self.CONFIG, ("^modules:$", f"auth_method: sql\ndefault_db: sql\n{database}\nmodules:"))
        small = "--user=mysql --innodb-log-file-size=8M --innodb-flush-log-at-trx-commit=0"
        machine.run(f"install -d -o mysql /run/mysqld; mariadb-install-db --skip-test-db {small}")
        machine.start("mariadb", f"mariadbd {small}", lambda: machine.run("mariadb -e 'SELECT 1'"))
        machine.run("mariadb", input=f"CREATE DATABASE ejabberd; GRANT ALL ON ejabberd.* TO ejabberd@localhost IDENTIFIED BY '{DATABASE_PASSWORD}';")
        machine.run("mariadb ejabberd </usr/share/ejabberd/sql/mysql.sql")

    def save(self):
        """The import reads the database."""


class Prosody:
    """Debian's configuration, without the rate limit of clients. It gets the archives and the rooms that the file suggests, and a push gateway."""

    CONFIG = "/etc/prosody/prosody.cfg.lua"
    port, gateway_port, source = 15222, 15347, "/var/lib/prosody"

    def __init__(self, machine):
        self.machine = machine
        ports = f"c2s_ports = {{ {self.port} }}\ns2s_ports = {{ 15269 }}\ncomponent_ports = {{ {self.gateway_port} }}\n"
        machine.edit(
            self.CONFIG,
            ('^VirtualHost "localhost"$', f'{ports}ssl = {{ certificate = "/etc/ssl/tls.crt"; key = "/etc/ssl/tls.key" }}\nVirtualHost "{DOMAIN}"'),
            ('"10kb/s"', '"10mb/s"'),
            ('--("mam";|modules_enabled = { "muc_mam" })', r"\1"),
            ('^--Component "conference.example.com"', f'Component "{ROOMS}"'),
            ('^--Component "gateway.example.com"\n.*', f'Component "{GATEWAY}"\ncomponent_secret = "{GATEWAY_SECRET}"'),
        )

    def start(self):
        command = "setpriv --reuid prosody --regid prosody --init-groups prosody -F"
        self.machine.start("prosody", command, lambda: listens(self.port) and listens(self.gateway_port))

    def stop(self):
        self.machine.stop("prosody")

    def register(self, names, password):
        self.machine.run("".join(f"prosodyctl register {name} {DOMAIN} '{password}'\n" for name in names))

    def save(self):
        self.stop()
        self.start()


class Muster:
    """The server of `muster init`, with a push gateway."""

    CONFIG = "/etc/muster/muster.toml"
    port, gateway_port, web_port = 5222, 5347, 5443

    def __init__(self, machine):
        self.machine = machine
        machine.run(f"muster init --domain {DOMAIN} --certificate {machine.servers.certificate} --key {machine.servers.key}")
        machine.run("install -m 600 /dev/stdin /etc/muster/gateway.secret", input=GATEWAY_SECRET)
        self.configure(f'[[listener]]\nkind = "component"\naddress = "127.0.0.1:{self.gateway_port}"\n'
                       f'[[component]]\nname = "{GATEWAY}"\nsecret_file = "gateway.secret"')

    def configure(self, tables):
        self.machine.run(f"cat >>{self.CONFIG}", input=f"\n{tables}\n")

    def start(self):
        self.machine.start("muster", "muster serve", lambda: HTTP.open("http://127.0.0.1:5280/ready"))

    def stop(self):
        self.machine.stop("muster")

    def report(self):
        return self.machine.path("/var/lib/muster/import-report.txt").read_text()
