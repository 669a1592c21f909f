#!/usr/bin/env python3
"""Prosody, ejabberd and Muster import the output of `muster export`, and a user finds the data there.

Usage: export.py MUSTER [prosody] [ejabberd] [muster]   (default: all)
"""

import base64
import hashlib
import os
import platform
import re
import shutil
import sys
from pathlib import Path

from kit import IS_ROOT, Stream, free_port, listens, run, stop, until
from servers import DOMAIN, Servers

JULIET, ROMEO, NURSE = (f"{name}@{DOMAIN}" for name in ("juliet", "romeo", "nurse"))
PASSWORD = "wherefore art thou"
PUBSUB = "http://jabber.org/protocol/pubsub"
DEVICES, SECRET = "eu.siacs.conversations.axolotl.devicelist", "urn:example:diary"
PHOTO = base64.b64encode(hashlib.sha512(b"rose").digest()[:45]).decode()


class Client:
    """A client that sends XML as text. `heard` has all that it has received since the login, with single quotes."""

    def __init__(self, servers, port, jid):
        self.stream, self.heard, self.count = Stream(port), "", 0
        self.stream.log_in(jid.split("@")[0], DOMAIN, PASSWORD, servers.certificate)

    def send(self, xml, expected=""):
        """Sends XML, and returns the text that arrives until it matches `expected`, with any quotes."""
        text = self.stream.exchange(xml, "(?s)(%s).*" % expected.replace("'", "['\"]")).replace('"', "'")
        self.heard += text
        return text

    def iq(self, kind, payload, to=None):
        self.count += 1
        id, to = f"id='iq-{self.count}'", f" to='{to}'" if to else ""
        return self.send(f"<iq type='{kind}' {id}{to}>{payload}</iq>", f"<iq[^>]*{id}([^>]*/>|.*</iq>)")

    def set(self, payload):
        answer = self.iq("set", payload)
        assert "type='error'" not in answer, answer

    def publish(self, node, id, payload, access):
        form = (f"<x xmlns='jabber:x:data' type='submit'><field var='FORM_TYPE' type='hidden'><value>{PUBSUB}#publish-options</value></field>"
                f"<field var='pubsub#access_model'><value>{access}</value></field></x>")
        self.set(f"<pubsub xmlns='{PUBSUB}'><publish node='{node}'><item id='{id}'>{payload}</item></publish>"
                 f"<publish-options>{form}</publish-options></pubsub>")

    def items(self, node, to=None):
        return self.iq("get", f"<pubsub xmlns='{PUBSUB}'><items node='{node}'/></pubsub>", to)


def fill(servers, port):
    juliet, romeo = Client(servers, port, JULIET), Client(servers, port, ROMEO)
    juliet.set(f"<query xmlns='jabber:iq:roster'><item jid='{NURSE}' name='Nurse &amp; Co'><group>Household</group></item></query>")
    juliet.set(f"<vCard xmlns='vcard-temp'><FN>Juliet Capulet</FN><PHOTO><TYPE>image/png</TYPE><BINVAL>{PHOTO}</BINVAL></PHOTO></vCard>")
    juliet.set("<query xmlns='jabber:iq:private'><note xmlns='urn:example:notes'>poison</note></query>")
    juliet.set(f"<block xmlns='urn:xmpp:blocking'><item jid='paris@{DOMAIN}'/></block>")
    juliet.publish(DEVICES, "current", "<list xmlns='eu.siacs.conversations.axolotl'><device id='4711'/></list>", "open")
    juliet.publish(SECRET, "1", f"<entry xmlns='{SECRET}'>banished</entry>", "whitelist")
    juliet.publish("urn:xmpp:bookmarks:1", f"feast@conference.{DOMAIN}", "<conference xmlns='urn:xmpp:bookmarks:1' name='Feast'/>", "whitelist")
    romeo.send(f"<presence type='subscribe' to='{JULIET}'/><message type='chat' to='{JULIET}'><body>Ay &lt;me&gt; 李</body></message>")
    until("the message is archived", lambda: "Ay " in juliet.iq("set", "<query xmlns='urn:xmpp:mam:2'/>"))


def check(servers, port, server, lacks=()):
    juliet, romeo = Client(servers, port, JULIET), Client(servers, port, ROMEO)
    roster = juliet.iq("get", "<query xmlns='jabber:iq:roster'/>")
    private = lambda element: juliet.iq("get", f"<query xmlns='jabber:iq:private'>{element}</query>")
    checks = {
        "roster": lambda: "Nurse &amp; Co" in roster and "Household" in roster,
        "vCard": lambda: all(part in romeo.iq("get", "<vCard xmlns='vcard-temp'/>", JULIET) for part in ("Juliet Capulet", PHOTO)),
        "private XML": lambda: "poison" in private("<note xmlns='urn:example:notes'/>"),
        "bookmarks": lambda: "feast@" in private("<storage xmlns='storage:bookmarks'/>"),
        "block list": lambda: "paris@" in juliet.iq("get", "<blocklist xmlns='urn:xmpp:blocking'/>"),
        "PEP": lambda: "4711" in romeo.items(DEVICES, JULIET) and "banished" in juliet.items(SECRET) and "banished" not in romeo.items(SECRET, JULIET),
        "archive": lambda: "Ay &lt;me&gt; 李" in juliet.iq("set", "<query xmlns='urn:xmpp:mam:2'/>"),
    }
    for name, holds in checks.items():
        assert name in lacks or holds(), f"{server} lacks the {name}: {juliet.heard}\n{romeo.heard}"
    juliet.send("<presence/>", "type='subscribe'" if "offline message" in lacks else "(?=.*type='subscribe')(?=.*Ay )")
    print(f"{server}: password,", ", ".join(name for name in [*checks, "request", "offline message"] if name not in lacks))


def prosody(servers, config, port):
    data = servers.dir / "prosody"
    servers.muster(config, "export", data)
    # The migrator has no option for its data directory.
    migrator = servers.dir / "prosody-migrator"
    migrator.write_text(re.sub("CFG_DATADIR='.*'", f"CFG_DATADIR='{data}'", Path(shutil.which("prosody-migrator")).read_text()))
    migrator.chmod(0o755)
    if IS_ROOT:
        run("chown", "-R", "prosody", data)
    log = run(migrator, "--keep-going", "--config", data / "migrator.cfg.lua")
    assert "Error migrating data for user" not in log, log
    server = servers.prosody(data, port)
    check(servers, port, "Prosody", lacks=("block list", "offline message"))
    stop(server)


def ejabberd(servers, config, port):
    export, done = servers.dir / "ejabberd.xml", servers.dir / "imported"
    servers.muster(config, "export", "--ejabberd", export)
    (servers.dir / "ejabberd.yml").write_text(f"""
        hosts: [{DOMAIN}]
        certfiles: ["{servers.certificate}", "{servers.key}"]
        acme: {{ auto: false }}
        auth_password_format: scram
        listen: [{{ port: {port}, ip: "127.0.0.1", module: ejabberd_c2s, starttls: true }}]
        modules: {{ mod_blocking: {{}}, mod_offline: {{}}, mod_privacy: {{}}, mod_private: {{}}, mod_roster: {{}}, mod_vcard: {{}} }}
    """)
    paths = {"ERL_LIBS": f"/usr/lib/{platform.machine()}-linux-gnu", "HOME": servers.dir,
             "EJABBERD_CONFIG_PATH": servers.dir / "ejabberd.yml", "EJABBERD_LOG_PATH": servers.dir / "ejabberd-server.log"}
    # `ejabberdctl import_piefxis` calls this function.
    script = f'file:write_file("{done}", io_lib:format("~p", [ejabberd_piefxis:import_file(<<"{export}">>)])).'
    server = servers.spawn("ejabberd", "erl", "-noinput", "-mnesia", "dir", f'"{servers.dir}/mnesia"', "-s", "ejabberd", "-eval", script,
                        env={**os.environ, **paths})
    until("ejabberd has imported", lambda: server.poll() is not None or done.exists() and done.read_text() and listens(port))
    assert done.read_text() == "ok", done.read_text()
    check(servers, port, "ejabberd", lacks=("PEP", "archive"))
    stop(server)


def muster(servers, config, port):
    for name in ("export", "export.xml"):
        servers.muster(config, "export", servers.dir / name)
        target = servers.init(f"from-{name}", port)
        servers.muster(target, "import", servers.dir / name)
        node = servers.serve(target)
        check(servers, port, f"Muster, from {name}")
        stop(node)


with Servers(sys.argv[1]) as servers:
    old, new = free_port(), free_port()
    config = servers.init("muster", old)
    servers.muster(config, "user", "import", "-", input=f"{JULIET} {PASSWORD}\n{ROMEO} {PASSWORD}\n")
    servers.serve(config)
    fill(servers, old)
    for server in (prosody, ejabberd, muster):
        if server.__name__ in sys.argv[2:] or not sys.argv[2:]:
            server(servers, config, new)
print("export: passed")
