#!/usr/bin/env python3
"""Writes `apps.tar.gz`: clients subscribe to rooms, register for push and get hats on ejabberd 26 and Prosody 13.

Usage: make-apps.py ROOT   ROOT is the directory of `tests/bench/with-peers`. It needs root.
"""
import base64
import contextlib
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "kit"))
from kit import free_port

DOMAIN, PASSWORD = "montague.lit", "wherefore-1"
HALL, GARDEN = f"hall@conference.{DOMAIN}", f"garden@conference.{DOMAIN}"
USERS = ("ann", "bob", "cyd")

EJABBERD = """hosts: [{domain}]
loglevel: error
acme: {{auto: false}}
s2s_access: none
listen: [{{port: {port}, ip: 127.0.0.1, module: ejabberd_c2s}}]
modules: {{mod_adhoc: {{}}, mod_disco: {{}}, mod_mam: {{default: always}}, mod_offline: {{}}, mod_ping: {{}}, mod_push: {{}}, mod_roster: {{}},
  mod_muc: {{default_room_options: {{persistent: true, mam: true, allow_subscription: true}}}}}}
"""
MARIADB = """new_sql_schema: true
default_db: sql
auth_method: sql
sql_type: mysql
sql_server: 127.0.0.1
sql_port: {port}
sql_database: ejabberd
sql_username: xmpp
sql_password: xmpp
sql_pool_size: 1
"""
START_MARIADB = """
mariadb-install-db --no-defaults --datadir=$PWD/maria --skip-test-db >/dev/null 2>&1
mariadbd --no-defaults --user=root --datadir=$PWD/maria --socket=$PWD/maria.sock --bind-address=127.0.0.1 --port={port} 2>maria.log &
until mariadb --no-defaults -S maria.sock -e '' 2>/dev/null; do sleep 0.2; done
mariadb --no-defaults -S maria.sock -e "CREATE USER xmpp@localhost IDENTIFIED BY 'xmpp'; GRANT ALL ON *.* TO xmpp@localhost;
  CREATE DATABASE ejabberd CHARACTER SET utf8mb4"
"""
# ejabberd runs until its input ends.
RUN_EJABBERD = """
EJABBERD_CONFIG_PATH=ejabberd.yml EJABBERD_LOG_PATH=ejabberd.log ERL_LIBS=$(echo /usr/lib/*-linux-gnu) erl -noshell +S 1 +sbwt none -eval '
  {{ok, _}} = application:ensure_all_started(ejabberd),
  [ok = ejabberd_auth:try_register(U, <<"{domain}">>, <<"{password}">>) || U <- [<<"ann">>, <<"bob">>, <<"cyd">>]],
  file:write_file("ready", <<>>), io:get_line(""), ejabberd_admin:dump_mnesia("ejabberd.dump"), halt().'
"""
PROSODY = """run_as_root = true
data_path = "{work}/prosody"
plugin_paths = {{ "{work}" }}
certificates = "{work}"
log = {{ warn = "*console" }}
interfaces = {{ "127.0.0.1" }}
c2s_ports = {{ {port} }}
c2s_require_encryption = false
allow_unencrypted_plain_auth = true
modules_enabled = {{ "saslauth", "ping", "cloud_notify" }}
modules_disabled = {{ "s2s" }}
VirtualHost "{domain}"
Component "conference.{domain}" "muc"
  muc_room_locking = false
  muc_room_default_persistent = true
  modules_enabled = {{ "give_hats" }}
"""
# Prosody shows hats, and leaves it to other modules to give them.
GIVE_HATS = """module:hook("muc-set-affiliation", function(event)
  if event.affiliation ~= "member" then return end
  local hats = { ["urn:example:host"] = { active = true, title = "Gastgeberin für alle" }, ["urn:example:old"] = { active = false, title = "Old" } }
  event.room:set_affiliation_data(event.jid, "hats", hats)
  event.room:save(true)
end)
"""


class Client:
    def __init__(self, port, name):
        self.socket, self.seen = socket.create_connection(("127.0.0.1", port), timeout=30), b""
        header = f"<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' to='{DOMAIN}' version='1.0'>"
        login = base64.b64encode(f"\0{name}\0{PASSWORD}".encode()).decode()
        self.say(header, "</stream:features>")
        self.say(f"<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>{login}</auth>", "<success")
        self.say(header, "</stream:features>")
        self.set("<bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'><resource>phone</resource></bind>")

    def say(self, xml, until):
        self.socket.sendall(xml.encode())
        while until.encode() not in self.seen:
            self.seen += self.socket.recv(65536) or sys.exit(f"The server has closed the stream after {self.seen}")
        before, self.seen = self.seen.split(until.encode(), 1)
        assert b"<error" not in before + self.seen and b"'error'" not in before, (xml, before + self.seen)

    def set(self, payload, to=""):
        self.say(f"<iq type='set' id='request'{to and f' to={to!r}'}>{payload}</iq>", "'request'")

    def join(self, room, nick):
        self.say(f"<presence to='{room}/{nick}'><x xmlns='http://jabber.org/protocol/muc'/></presence>", "<subject")

    def subscribe(self, room, nick, *nodes):
        events = "".join(f"<event node='urn:xmpp:mucsub:nodes:{node}'/>" for node in nodes)
        self.set(f"<subscribe xmlns='urn:xmpp:mucsub:0' nick='{nick}'>{events}</subscribe>", room)

    def leave(self):
        self.say("</stream:stream>", "</stream:stream>")


def form(values):
    fields = "".join(f"<field var='{name}'><value>{value}</value></field>" for name, value in values.items())
    return f"<x xmlns='jabber:x:data' type='submit'>{fields}</x>"


def fill(port, is_ejabberd):
    ann, bob, cyd = (Client(port, name) for name in USERS)
    ann.join(HALL, "Ann")
    if is_ejabberd:
        ann.join(GARDEN, "Ann")
        for room, values in ((HALL, {}), (GARDEN, {"muc#roomconfig_membersonly": 1, "muc#roomconfig_whois": "anyone"})):
            values = {"FORM_TYPE": "http://jabber.org/protocol/muc#roomconfig", "enable_hats": 1, **values}
            ann.set(f"<query xmlns='http://jabber.org/protocol/muc#owner'>{form(values)}</query>", room)
    member = f"<query xmlns='http://jabber.org/protocol/muc#admin'><item jid='cyd@{DOMAIN}' affiliation='member'/></query>"
    ann.set(member, GARDEN if is_ejabberd else HALL)
    if is_ejabberd:
        for command, values in (
            ("create", {"hats#uri": "urn:example:host", "hats#title": "Gastgeberin für alle", "hats#hue": "120.5"}),
            ("create", {"hats#uri": "urn:example:spare", "hats#title": "Spare"}),
            ("assign", {"hats#jid": f"cyd@{DOMAIN}", "hat": "urn:example:host", "hats#uri": "urn:example:host"}),
        ):
            ann.set(f"<command xmlns='http://jabber.org/protocol/commands' node='urn:xmpp:hats:commands:{command}' action='complete'>{form(values)}</command>", HALL)
        bob.subscribe(HALL, "Bøb 李", "messages", "subject")
        cyd.subscribe(GARDEN, "Cyd", "messages", "affiliations", "config")

    bob.leave()
    for body in ("first", "second") if is_ejabberd else ():
        ann.say(f"<message to='{HALL}' type='groupchat' id='{body}'><body>{body}</body></message>", f">{body}<")

    # No gateway runs, so a notification would end its registration. The servers store messages after they have answered.
    time.sleep(2)
    bob = Client(port, "bob")
    secret = form({"FORM_TYPE": "http://jabber.org/protocol/pubsub#publish-options", "secret": "sésame &amp; co"})
    bob.set(f"<enable xmlns='urn:xmpp:push:0' jid='gateway@capulet.lit/push' node='phone-of-bob'>{secret}</enable>")
    cyd.set("<enable xmlns='urn:xmpp:push:0' jid='push.example.net' node='phone-of-cyd'/>")
    for client in (bob, cyd, ann):
        client.leave()


@contextlib.contextmanager
def running(work, script):
    command = [HERE.parent / "bench/with-peers", sys.argv[1], "--", "bash", "-ec", script]
    with subprocess.Popen(command, cwd=work, stdin=subprocess.PIPE) as server:
        while not (work / "ready").exists():
            assert server.poll() is None
            time.sleep(0.1)
        yield
    assert server.returncode == 0


def ejabberd(work, has_sql):
    port, database = free_port(), free_port()
    (work / "ejabberd.yml").write_text(EJABBERD.format(domain=DOMAIN, port=port) + has_sql * MARIADB.format(port=database))
    script = RUN_EJABBERD.format(domain=DOMAIN, password=PASSWORD)
    if has_sql:
        script = START_MARIADB.format(port=database) + script + "mariadb-dump --no-defaults -S maria.sock --skip-dump-date ejabberd >ejabberd.sql"
    with running(work, script):
        fill(port, True)


def prosody(work):
    port = free_port()
    (work / "prosody").mkdir()
    (work / "prosody.cfg.lua").write_text(PROSODY.format(work=work, port=port, domain=DOMAIN))
    (work / "mod_give_hats.lua").write_text(GIVE_HATS)
    script = f"""for name in {" ".join(USERS)}; do prosodyctl --config prosody.cfg.lua register $name {DOMAIN} {PASSWORD}; done
        prosody -F --config prosody.cfg.lua &
        until (: </dev/tcp/127.0.0.1/{port}) 2>/dev/null; do sleep 0.2; done; touch ready; cat"""
    with running(work, script):
        fill(port, False)


with tempfile.TemporaryDirectory() as directory:
    result = Path(directory, "apps")
    result.mkdir()
    for name, write in (("ejabberd.dump", lambda it: ejabberd(it, False)), ("ejabberd.sql", lambda it: ejabberd(it, True)), ("prosody", prosody)):
        work = Path(tempfile.mkdtemp(dir=directory))
        write(work)
        shutil.move(work / name, result)
    subprocess.run(["tar", "--owner=0", "--group=0", "-czf", HERE / "apps.tar.gz", "-C", directory, "apps"], check=True)
