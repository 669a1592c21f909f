"""Muster and Prosody for the tests that move data between servers. Each process ends with the test."""

import shutil
import tempfile
import tomllib
from pathlib import Path

from kit import HTTP, IS_ROOT, end_processes, free_port, listens, run, spawn, stop, until

DOMAIN = "verona.example"


class Servers:
    """A temporary directory, a certificate for the domain, and the processes of a test. A failed test leaves the directory."""

    def __init__(self, muster):
        self.binary = Path(muster).resolve()
        # Prosody's migrator and PostgreSQL give up root, so other users must reach the directory.
        self.dir = Path(tempfile.mkdtemp(prefix="muster-"))
        self.dir.chmod(0o755)
        self.certificate, self.key = self.dir / "tls.crt", self.dir / "tls.key"
        run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "30", "-subj", f"/CN={DOMAIN}",
            "-addext", f"subjectAltName=DNS:{DOMAIN},DNS:*.{DOMAIN}", "-keyout", self.key, "-out", self.certificate)

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        end_processes(stop)
        print(f"logs: {self.dir}") if failure else shutil.rmtree(self.dir)

    def spawn(self, name, *command, **options):
        return spawn(name, *command, **{"cwd": self.dir, **options})

    def init(self, name, client_port):
        """Runs `muster init`, and returns the configuration file."""
        names = ["https", "dashboard", "client-tls", "server", "server-tls", "admin"]
        ports = [f"--{name}-port={free_port()}" for name in names]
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
            return HTTP.open(f"http://{address}/ready")

        until(f"the node of {config} is ready", is_ready)
        return node

    def prosody(self, data, port, accounts=(), more=""):
        """Starts Prosody on this data directory, after it has registered the accounts. `more` follows the global settings."""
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
            {more}
            VirtualHost "{DOMAIN}"
            ssl = {{ certificate = "{self.certificate}"; key = "{self.key}" }}
        """)
        for name, password in accounts:
            run("prosodyctl", "--config", config, "register", name, DOMAIN, password)
        prosody = self.spawn("prosody", "prosody", "--config", config, "-F")
        until("Prosody listens", lambda: listens(port))
        return prosody
