"""Runs each row of the table in docs/from-ejabberd.md: the command on ejabberd, and the request on Muster.

A row passes if both give the program the same facts, and if users see the same effects.
"""
import json
import re
import ssl
import urllib.error
import urllib.request
import xml.etree.ElementTree as ET

from actions import ANN, BEN, ROSTER, admin, appear, join, private
from kit import PASSWORD
from machine import DOMAIN, ROOMS, Ejabberd, section
from mucsub import LIST
from stage import DISCO, Stage

GUS, ORDER = f"gus@{DOMAIN}", f"order@{ROOMS}"
# The values of the table's placeholders, and the same values as arguments of ejabberd.
VALUES = {"USER": GUS, "CONTACT": BEN, "SERVICE": ROOMS, "DOMAIN": DOMAIN, "PASSWORD": PASSWORD}
USER, ROOM, CONTACT = {"user": "gus", "host": DOMAIN}, {"room": "order", "service": ROOMS}, {"user": "ben", "host": DOMAIN}
OWNER = {"localuser": "gus", "localhost": DOMAIN}
THEME = "<theme xmlns='urn:example:app'>dark</theme>"


def table():
    """The method, the path and the body of each command."""
    rows = re.findall(r"^\| `(\w+)` \| `(\w+) (\S+)` \| (?:`(\{.*\})`)?.*\|$", section("from-ejabberd.md", "Commands"), re.MULTILINE)
    return {name: request for name, *request in rows}


def http(method, url, body, headers, certificate=None):
    # The URL has an IP address, and the certificate has the domain.
    context = ssl.create_default_context(cafile=certificate)
    context.check_hostname = False
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    try:
        answer = opener.open(urllib.request.Request(url, body.encode() or None, {"Content-Type": "application/json", **headers}, method=method))
    except urllib.error.HTTPError as error:
        raise AssertionError(f"{method} {url} {body}: {error.code} {error.read()}") from None
    return answer.read()


class BackEnd:
    """Calls ejabberd's API, or follows the table."""

    def __init__(self, stage, token):
        self.stage, self.token, self.rows = stage, token, table()

    def call(self, name, arguments, theirs=None, ours=None):
        """`theirs` and `ours` take the facts out of the two answers."""
        example = {**VALUES, "ROOM": f"{arguments.get('room')}@{ROOMS}"}
        method, path, body = (re.sub(rf"\b({'|'.join(example)})\b", lambda word: example[word[0]], text) for text in self.rows.pop(name))
        server = self.stage.server
        if isinstance(server, Ejabberd):
            url, facts = f"https://127.0.0.1:{server.web_port}/api/{name}", theirs
            answer = json.loads(http("POST", url, json.dumps(arguments), {}, server.machine.servers.certificate))
            assert theirs or answer != 1, f"{name} has failed"
        else:
            url, facts = f"http://localhost:5280/api/v1{path}", ours
            answer = json.loads(http(method, url, body, {"Authorization": f"Bearer {self.token}"}) or "{}")
            assert answer.get("type") != "error", answer
        if facts:
            assert facts(answer), f"{name}: {answer}"
            self.stage.note(name, str(facts(answer)))

    def watch(self, name, arguments, to=DOMAIN):
        """Calls a command, and records what the users get."""
        self.call(name, arguments)
        self.stage.record(name, "ben", to)


def values(key, entries):
    return sorted(entry[key] for entry in entries)


def play(server, past, token):
    with Stage(server, past) as stage:
        back_end = BackEnd(stage, token)
        appear(stage, "ann", "ben")
        for part in (accounts, contacts, messages, rooms, subscriptions, ends):
            part(back_end, stage)
    assert not back_end.rows, f"these rows have no test: {list(back_end.rows)}"
    return stage.answers


def accounts(back_end, stage):
    back_end.call("status", {}, lambda text: "is running" in text, bool)
    back_end.call("register", {**USER, "password": PASSWORD})
    back_end.call("check_account", USER, lambda code: code == 0, lambda account: account["jid"] == GUS)
    back_end.call("check_password", {**USER, "password": PASSWORD}, lambda code: code == 0, lambda answer: answer["accepted"])
    back_end.call("registered_users", {"host": DOMAIN}, lambda names: sorted(f"{name}@{DOMAIN}" for name in names),
                  lambda page: [jid for jid in values("jid", page["accounts"]) if jid != f"admin@{DOMAIN}"])

    appear(stage, "gus")
    stage.send(None, "gus", "<presence><show>away</show><status>Lunch</status></presence>")
    back_end.call("connected_users", {}, lambda jids: sorted(jid.split("/")[0] for jid in jids), lambda page: values("jid", page["accounts"]))
    back_end.call("user_resources", USER, sorted, lambda presence: values("resource", presence["clients"]))
    shown = lambda presence: (presence["show"], presence["status"])
    back_end.call("get_presence", USER, shown, lambda presence: shown(presence["clients"][0]))


def contacts(back_end, stage):
    back_end.watch("add_rosteritem", {**OWNER, **CONTACT, "nick": "Ben", "groups": ["Work"], "subs": "both"})
    entries = lambda name, contacts: [(it["jid"], it[name], it["groups"], it["subscription"]) for it in contacts]
    back_end.call("get_roster", USER, lambda contacts: entries("nick", contacts), lambda roster: entries("name", roster["contacts"]))
    stage.ask(None, "ben", "set", f"<query xmlns='jabber:iq:roster'><item jid='{GUS}'/></query>")
    stage.send(None, "ben", f"<presence type='subscribe' to='{GUS}'/>")
    back_end.call("set_presence", {**USER, "resource": "phone", "type": "available", "show": "dnd", "status": "Busy", "priority": 0})
    stage.note("set_presence", stage.clients["ben"].first("{*}status[.='Busy']").findtext("{*}show"))
    back_end.call("delete_rosteritem", {**OWNER, **CONTACT})
    stage.settle(DOMAIN)
    stage.ask("delete_rosteritem", "gus", "get", ROSTER)

    back_end.call("set_vcard", {**USER, "name": "FN", "content": "Gus Lee"})
    stage.settle(DOMAIN)
    stage.note("set_vcard", stage.ask(None, "ann", "get", "<vCard xmlns='vcard-temp'/>", GUS).findtext(".//{*}FN"))
    back_end.call("get_vcard", {**USER, "name": "FN"}, lambda answer: answer, lambda profile: profile["name"])
    back_end.call("private_set", {**USER, "element": THEME})
    stage.ask("private_set", "gus", "get", private("<theme xmlns='urn:example:app'/>"))
    text = lambda xml: "".join(ET.fromstring(xml).itertext())
    back_end.call("private_get", {**USER, "element": "theme", "ns": "urn:example:app"}, text, lambda answer: text(answer["payload"]))


def messages(back_end, stage):
    back_end.watch("send_message", {"type": "chat", "from": GUS, "to": BEN, "subject": "", "body": "Hello"})
    stanza = "<message type='chat' id='app-7'><body>Hello</body><order xmlns='urn:example:shop'/></message>"
    back_end.watch("send_stanza", {"from": GUS, "to": BEN, "stanza": stanza})


def rooms(back_end, stage):
    hall = f"hall@{ROOMS}"
    back_end.call("create_room", {**ROOM, "room": "hall", "host": DOMAIN})
    back_end.call("muc_online_rooms", {"service": ROOMS}, lambda jids: hall in jids, lambda page: hall in values("jid", page["rooms"]))
    stage.send(None, "ben", join(hall, "ben"))
    back_end.call("destroy_room", {**ROOM, "room": "hall"})
    stage.note("destroy_room", stage.clients["ben"].first(".//{*}destroy").get("from"))

    options = {"members_only": "true", "allow_subscription": "true", "persistent": "true", "affiliations": f"owner={ANN}"}
    back_end.call("create_room_with_opts", {**ROOM, "host": DOMAIN, "options": [{"name": name, "value": value} for name, value in options.items()]})
    stage.settle(ORDER)
    stage.send("create_room_with_opts", "gus", join(ORDER, "gus"))
    back_end.call("change_room_option", {**ROOM, "option": "title", "value": "Order 7"})
    stage.note("change_room_option", stage.ask(None, "ann", "get", f"<query xmlns='{DISCO}'/>", ORDER).find(".//{*}identity").get("name"))
    back_end.call("get_room_options", ROOM, lambda options: [options["title"]],
                  lambda form: next(field["values"] for field in form["fields"] if field["name"] == "muc#roomconfig_roomname"))

    back_end.call("set_room_affiliation", {**ROOM, **USER, "affiliation": "member"})
    stage.settle(ORDER)
    stage.note("set_room_affiliation", stage.ask(None, "ann", "get", admin("affiliation='member'"), ORDER).find(".//{*}item").get("jid"))
    pairs = lambda entries: sorted((entry["jid"], entry["affiliation"]) for entry in entries)
    back_end.call("get_room_affiliations", ROOM, pairs, lambda page: pairs(page["affiliations"]))
    stage.send(None, "gus", join(ORDER, "gus"))
    roles = lambda occupants: [(occupant["nick"], occupant["role"]) for occupant in occupants]
    back_end.call("get_room_occupants", ROOM, roles, lambda room: roles(room["occupants"]))
    back_end.call("get_user_rooms", USER, sorted, lambda page: values("jid", page["rooms"]))
    back_end.call("send_direct_invitation", {**ROOM, "password": "", "reason": "", "users": [BEN]})
    stage.note("send_direct_invitation", stage.clients["ben"].first("{jabber:x:conference}x").find("{jabber:x:conference}x").get("jid"))
    stage.settle(DOMAIN)


def subscriptions(back_end, stage):
    back_end.call("subscribe_room", {**USER, **ROOM, "nick": "gus", "nodes": ["urn:xmpp:mucsub:nodes:messages"]})
    stage.ask("subscribe_room", "gus", "get", LIST, ROOMS)
    back_end.call("get_subscribers", ROOM, sorted, lambda page: values("jid", page["subscribers"]))
    back_end.call("get_user_subscriptions", USER, lambda rooms: values("roomjid", rooms), lambda answer: [it.get("jid") for it in ET.fromstring(answer["payload"])])
    back_end.call("unsubscribe_room", {**USER, **ROOM})
    stage.ask("unsubscribe_room", "gus", "get", LIST, ROOMS)


def ends(back_end, stage):
    back_end.call("kick_user", USER)
    stage.await_end("gus")
    back_end.call("get_last", USER, lambda last: last["status"] not in ("ONLINE", "NOT FOUND"), lambda presence: bool(presence["last_active"]))
    back_end.call("change_password", {**USER, "newpass": "a new password"})
    stage.log_in("change_password", "gus")
    back_end.call("ban_account", {**USER, "reason": "Spam"})
    stage.log_in("ban_account", "gus", "a new password")
    back_end.call("unban_account", USER)
    stage.log_in("unban_account", "gus", "a new password")
    back_end.call("unregister", USER)
    stage.await_end("gus")
    stage.log_in("unregister", "gus", "a new password")
