"""Muster, Prosody and PostgreSQL for the tests that move data between servers. Each process ends with the test."""

import contextlib
import os
import shutil
import socket
import subprocess
import tempfile
import time
import tomllib
import urllib.request
from pathlib import Path

DOMAIN = "verona.example"
WAIT = 120
IS_ROOT = os.geteuid() == 0


def until(what, is_true):
    end = time.monotonic() + WAIT
    while not is_true():
        assert time.monotonic() < end, f"timeout: {what}"
        time.sleep(0.1)


def run(*command, **options):
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, **options)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def stop(process):
    process.terminate()
    process.wait(WAIT)


class Site:
    """A temporary directory, a certificate for the domain, and the processes of a test. A failed test leaves the directory."""

    def __init__(self, muster):
        self.binary = Path(muster).resolve()
        # Prosody's migrator and PostgreSQL give up root, so other users must reach the directory.
        self.dir = Path(tempfile.mkdtemp(prefix="muster-"))
        self.dir.chmod(0o755)
        self.processes = []
        self.certificate, self.key = self.dir / "tls.crt", self.dir / "tls.key"
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "30", "-subj", f"/CN={DOMAIN}",
            "-addext", f"subjectAltName=DNS:{DOMAIN},DNS:*.{DOMAIN}", "-keyout", self.key, "-out", self.certificate)

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        for process in reversed(self.processes):
            stop(process)
        print(f"logs: {self.dir}") if failure else shutil.rmtree(self.dir)

    def spawn(self, name, *command, **options):
        log = open(self.dir / f"{name}.log", "a")
        options = {"stdout": log, "stderr": log, "cwd": self.dir, **options}
        self.processes.append(subprocess.Popen([str(word) for word in command], **options))
        return self.processes[-1]

    def init(self, name, client_port):
        """Runs `muster init`, and returns the configuration file."""
        names = ["https", "dashboard", "client-tls", "server", "server-tls", "admin"]
        ports = [f"--{name}-port={port}" for name, port in zip(names, free_ports(len(names)))]
        run(self.binary, "init", "--domain", DOMAIN, "--dir", self.dir / name, "--listen", "127.0.0.1",
            "--certificate", self.certificate, "--key", self.key, f"--client-port={client_port}", *ports)
        config = self.dir / name / "muster.toml"
        config.write_text(config.read_text().replace("dns = true", "dns = false"))
        if IS_ROOT:
            # The files would belong to the user `muster` if that user exists.
            run("chown", "-R", "root:root", config.parent)
        return config

    def muster(self, config, *arguments, **options):
        return run(self.binary, *arguments, "--config", config, **options)

    def serve(self, config):
        """Starts a node, and waits until it is ready."""
        listeners = tomllib.loads(config.read_text())["listener"]
        address = next(it["address"] for it in listeners if "health" in it.get("serves", []))
        node = self.spawn(config.parent.name, self.binary, "serve", "--config", config)

        def is_ready():
            assert node.poll() is None, f"the node of {config} has ended"
            with contextlib.suppress(OSError):
                return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{address}/ready")

        until(f"the node of {config} is ready", is_ready)
        return node

    def prosody(self, data, port, accounts=()):
        """Starts Prosody on this data directory, after it has registered the accounts."""
        config = self.dir / "prosody.cfg.lua"
        config.write_text(f"""
            run_as_root = true
            pidfile = "{self.dir}/prosody.pid"
            data_path = "{data}"
            certificates = "{self.dir}"
            log = {{ info = "*console" }}
            authentication = "internal_hashed"
            modules_enabled = {{ "roster", "saslauth", "tls", "disco", "ping", "pep", "private", "vcard", "blocklist", "carbons", "mam", "smacks" }}
            modules_disabled = {{ "s2s" }}
            archive_expires_after = "never"
            interfaces = {{ "127.0.0.1" }}
            c2s_ports = {{ {port} }}
            VirtualHost "{DOMAIN}"
            ssl = {{ certificate = "{self.certificate}"; key = "{self.key}" }}
        """)
        for name, password in accounts:
            run("prosodyctl", "--config", config, "register", name, DOMAIN, password)
        prosody = self.spawn("prosody", "prosody", "--config", config, "-F")
        until("Prosody listens", lambda: listens(port))
        return prosody

    def postgres(self):
        """Starts an empty PostgreSQL server, and returns its URL."""
        programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
        data, [port] = self.dir / "postgres", free_ports(1)
        user = {"user": "postgres", "group": "postgres"} if IS_ROOT else {}
        data.mkdir()
        if IS_ROOT:
            shutil.chown(data, **user)
        run(programs / "initdb", "-D", data, "-U", "muster", "-A", "trust", "--no-sync", "--locale=C", cwd=data, **user)
        self.spawn("postgres", programs / "postgres", "-D", data, "-h", "127.0.0.1", "-p", port, "-k", "", **user)
        probe = [programs / "pg_isready", "-q", "-h", "127.0.0.1", "-p", str(port)]
        until("PostgreSQL is ready", lambda: subprocess.run(probe).returncode == 0)
        return f"postgres://muster@127.0.0.1:{port}/postgres"
