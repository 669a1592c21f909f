#!/usr/bin/env python3
"""Two Gajims chat with OMEMO on Prosody. They continue on Muster after `muster import`, and on three nodes with PostgreSQL
after `muster backup` and `muster restore`. Neither shows a dialog, and each message arrives once.

Romeo's Gajim runs all the time. Juliet's is closed during each move, and gets messages from before and after it.

Usage: xvfb-run moving.py MUSTER
"""

import json
import os
import re
import subprocess
import sys
import threading
from pathlib import Path

from kit import HANG_SECONDS, Postgres, free_port, run, stop, until
from servers import DOMAIN, Servers

PASSWORD = "wherefore art thou"


class Gajim:
    def __init__(self, servers, name, port):
        self.servers, self.name, self.jid, self.port = servers, name, f"{name}@{DOMAIN}", port
        self.events, self.expected = [], []

    def start(self, **secrets):
        home, logins = self.servers.dir / self.name, self.logins()
        settings = {"HOME": home, "GIO_USE_NETWORK_MONITOR": "base", "NO_AT_BRIDGE": "1", "no_proxy": "*", **secrets}
        driver = Path(__file__).resolve().with_name("gajim_driver.py")
        self.process = self.servers.spawn(self.name, "dbus-run-session", "/usr/bin/python3", driver, home, self.servers.certificate, self.jid,
                                       self.port, env={**os.environ, **settings}, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        lines = self.process.stdout
        threading.Thread(target=lambda: [self.events.append(json.loads(line)) for line in lines if line.startswith("{")], daemon=True).start()
        self.until("a login", lambda: self.logins() > logins)

    def of_kind(self, kind):
        return [event for event in self.events if event["event"] == kind]

    def logins(self):
        return len(self.of_kind("signed-in"))

    def until(self, what, is_true):
        def holds():
            assert not self.of_kind("dialog"), f"{self.name} got a dialog: {self.of_kind('dialog')}"
            return is_true()

        until(f"{self.name}: {what}", holds)

    def order(self, command):
        print(json.dumps(command), file=self.process.stdin, flush=True)

    def quit(self):
        self.order("quit")
        self.process.wait(HANG_SECONDS)

    def send(self, other, text):
        other.expected.append(text)
        self.order({"to": other.jid, "text": text})
        self.until(f"the server has {text!r}", lambda: any(event["sent"] == text for event in self.of_kind("sent")))

    def has_all(self):
        """Each message has arrived once, and was decrypted."""
        received = lambda: sorted(event["text"] for event in self.of_kind("message"))
        self.until(f"the messages {self.expected}", lambda: set(self.expected) <= set(received()))
        assert received() == sorted(self.expected), f"{self.name} has {received()}"
        assert all(event["encrypted"] for event in self.of_kind("message"))


def chat(place):
    romeo.send(juliet, f"Romeo, {place}")
    juliet.has_all()
    juliet.send(romeo, f"Juliet, {place}")
    romeo.has_all()
    print(f"OMEMO messages in both directions: {place}", flush=True)


def move(place, change_servers):
    juliet.quit()
    romeo.send(juliet, f"before the move: {place}")
    logins = romeo.logins()
    servers = change_servers()
    romeo.until("a login after the move", lambda: romeo.logins() > logins)
    romeo.send(juliet, f"after the move: {place}")
    juliet.start()
    juliet.has_all()
    chat(place)
    return servers


def to_muster():
    stop(prosody)
    servers.muster(config, "import", data)
    return servers.serve(config)


def to_cluster():
    """The steps of "From SQLite to PostgreSQL" in docs/backup.md."""
    url, backup = Postgres(servers.dir / "postgres").url, servers.dir / "muster.backup"
    stop(node)
    servers.muster(config, "backup", backup)
    config.write_text(re.sub(r"\[storage\]\n.*\n", f'[storage]\nkind = "postgres"\nurl = "{url}"\n', config.read_text()))
    servers.muster(config, "restore", backup)
    link, gossip = free_port(), free_port()
    servers.muster(config, "cluster", "create", "--advertise", "127.0.0.1", "--link-port", link, "--gossip-port", gossip)
    servers.serve(config)
    for name in ("second", "third"):
        token = servers.muster(config, "cluster", "invite").strip()
        count = config.read_text().count("[[listener]]")
        addresses = [f"--set=listener.{index}.address=127.0.0.1:{free_port()}" for index in range(count)]
        run(servers.binary, "join", token, "--dir", servers.dir / name, "--name", name, *addresses)
        servers.serve(servers.dir / name / "muster.toml")
    nodes = json.loads(servers.muster(config, "cluster", "status", "--json"))["nodes"]
    assert [it["member"]["state"] for it in nodes] == ["up"] * 3, nodes


with Servers(sys.argv[1]) as servers:
    port, data = free_port(), servers.dir / "prosody"
    rosters = data / DOMAIN.replace(".", "%2e") / "roster"
    rosters.mkdir(parents=True)
    for name, contact in (("romeo", "juliet"), ("juliet", "romeo")):
        item = f'["{contact}@{DOMAIN}"] = {{ ["subscription"] = "both"; ["groups"] = {{}} }}'
        (rosters / f"{name}.dat").write_text(f"return {{ {item} }};")
    prosody = servers.prosody(data, port, [("romeo", PASSWORD), ("juliet", PASSWORD)])
    romeo, juliet = Gajim(servers, "romeo", port), Gajim(servers, "juliet", port)
    for gajim in (romeo, juliet):
        gajim.start(PASSWORD=PASSWORD)
    chat("on Prosody")
    config = servers.init("muster", port)
    node = move("on Muster with SQLite", to_muster)
    move("on three nodes with PostgreSQL", to_cluster)
    for gajim in (romeo, juliet):
        gajim.quit()
print("moving: passed")
