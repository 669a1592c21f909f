"""What users do: `fill` on the old server before the import, and `play` on both servers after it."""
import base64
import hashlib

from machine import DOMAIN, GATEWAY, ROOMS
from stage import DISCO

# Ben is Ann's contact, Cat has asked to be one, and Ann has blocked Dan. Eve is a stranger, Ida gets invitations, and the phone of Fay sleeps.
USERS = "ann", "ben", "cat", "dan", "eve", "ida", "fay"
ANN, BEN, CAT, DAN, EVE, IDA, FAY = (f"{name}@{DOMAIN}" for name in USERS)
MUC, PUBSUB = "http://jabber.org/protocol/muc", "http://jabber.org/protocol/pubsub"
ROSTER, BLOCKS = "<query xmlns='jabber:iq:roster'/>", "<blocklist xmlns='urn:xmpp:blocking'/>"
PAYLOAD = "<order xmlns='urn:example:shop' number='7'>2 &lt; 3</order>"
PHOTO = base64.b64decode("iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8BQDwAEhQGAhKmMIQAAAABJRU5ErkJggg==")
PHOTO_TEXT, PHOTO_HASH = base64.b64encode(PHOTO).decode(), hashlib.sha1(PHOTO).hexdigest()
OMEMO = "eu.siacs.conversations.axolotl"
# The items of Ann's nodes, with the access that her app asks for.
NODES = {
    f"{OMEMO}.devicelist": ("open", "current", f"<list xmlns='{OMEMO}'><device id='4711'/></list>"),
    f"{OMEMO}.bundles:4711": ("open", "current", f"<bundle xmlns='{OMEMO}'><identityKey>a2V5</identityKey></bundle>"),
    "urn:xmpp:omemo:2:devices": ("open", "current", "<devices xmlns='urn:xmpp:omemo:2'><device id='4711'/></devices>"),
    "http://jabber.org/protocol/mood": ("presence", "current", "<mood xmlns='http://jabber.org/protocol/mood'><happy/></mood>"),
    "urn:example:diary": ("whitelist", "monday", "<entry xmlns='urn:example:diary'>banished</entry>"),
    "urn:xmpp:bookmarks:1": ("whitelist", f"plain@{ROOMS}", "<conference xmlns='urn:xmpp:bookmarks:1' name='Plain' autojoin='true'><nick>ann</nick></conference>"),
}
# The settings in which each room differs from the server's default. Ann owns all rooms.
KINDS = {
    "plain": {},
    "public": {"muc#roomconfig_publicroom": 1, "muc#roomconfig_whois": "anyone", "muc#roomconfig_allowinvites": 1, "muc#roomconfig_changesubject": 1},
    "private": {"muc#roomconfig_membersonly": 1, "muc#roomconfig_whois": "anyone", "muc#roomconfig_publicroom": 0},
    "locked": {"muc#roomconfig_passwordprotectedroom": 1, "muc#roomconfig_roomsecret": "sesame"},
    "moderated": {"muc#roomconfig_moderatedroom": 1, "members_by_default": 0, "muc#roomconfig_changesubject": 0},
}


def form(kind, values):
    fields = "".join(f"<field var='{name}'><value>{value}</value></field>" for name, value in {"FORM_TYPE": kind, **values}.items())
    return f"<x xmlns='jabber:x:data' type='submit'>{fields}</x>"


def chat(to, body, kind="chat"):
    return f"<message type='{kind}' to='{to}' id='app-{body.replace(' ', '-')}'><body>{body}</body>{PAYLOAD}</message>"


def say(room, body):
    return chat(room, body, "groupchat")


def subject(room, text):
    return f"<message type='groupchat' to='{room}' id='app-subject'><subject>{text}</subject></message>"


def join(room, nick, password=None, history=True):
    wishes = f"<password>{password}</password>" * bool(password) + "<history maxstanzas='0'/>" * (not history)
    return f"<presence to='{room}/{nick}'><x xmlns='{MUC}'>{wishes}</x></presence>"


def leave(room, nick):
    return f"<presence to='{room}/{nick}' type='unavailable'/>"


def admin(attributes):
    return f"<query xmlns='{MUC}#admin'><item {attributes}/></query>"


def archive(page="", **filters):
    return f"<query xmlns='urn:xmpp:mam:2'>{form('urn:xmpp:mam:2', filters)}<set xmlns='http://jabber.org/protocol/rsm'>{page}</set></query>"


def items(node):
    return f"<pubsub xmlns='{PUBSUB}'><items node='{node}'/></pubsub>"


def publish(node, access, id, payload):
    many = {"pubsub#max_items": "max"} if node == "urn:xmpp:bookmarks:1" else {}
    options = form(f"{PUBSUB}#publish-options", {"pubsub#access_model": access, "pubsub#persist_items": "true", **many})
    return f"<pubsub xmlns='{PUBSUB}'><publish node='{node}'><item id='{id}'>{payload}</item></publish><publish-options>{options}</publish-options></pubsub>"


def private(element):
    return f"<query xmlns='jabber:iq:private'>{element}</query>"


def configure(stage, room, values, action=None):
    """Submits those of the values that the server's form has."""
    offered = {field.get("var") for field in stage.ask(None, "ann", "get", f"<query xmlns='{MUC}#owner'/>", room).iterfind(".//{*}field")}
    values = {name: value for name, value in values.items() if name in offered}
    stage.ask(action, "ann", "set", f"<query xmlns='{MUC}#owner'>{form(f'{MUC}#roomconfig', values)}</query>", room)


def create(stage, room, values):
    stage.send(None, "ann", join(room, "ann"))
    configure(stage, room, {"muc#roomconfig_persistentroom": 1, "muc#roomconfig_roomname": "A &amp; B", "muc#roomconfig_roomdesc": "李", **values})


def appear(stage, *names):
    for name in names:
        stage.log_in(None, name)
        stage.ask(None, name, "get", ROSTER)
        stage.send(None, name, "<presence/>")


def fill(stage):
    appear(stage, *USERS)
    fill_accounts(stage)
    fill_rooms(stage)
    secret = form(f"{PUBSUB}#publish-options", {"secret": "of the phone"})
    stage.ask(None, "fay", "set", f"<enable xmlns='urn:xmpp:push:0' jid='{GATEWAY}' node='phone-of-fay'>{secret}</enable>")


def fill_accounts(stage):
    stage.ask(None, "ann", "set", f"<query xmlns='jabber:iq:roster'><item jid='{BEN}' name='Ben &amp; 李'><group>Work</group><group>Home</group></item></query>")
    for name, kind, to in (("ann", "subscribe", BEN), ("ben", "subscribed", ANN), ("ben", "subscribe", ANN), ("ann", "subscribed", BEN),
                           ("ann", "subscribe", FAY), ("fay", "subscribed", ANN), ("cat", "subscribe", ANN)):
        stage.send(None, name, f"<presence type='{kind}' to='{to}'/>")
    stage.ask(None, "ann", "set", f"<block xmlns='urn:xmpp:blocking'><item jid='{DAN}'/><item jid='spam.example'/></block>")

    photo = f"<PHOTO><TYPE>image/png</TYPE><BINVAL>{PHOTO_TEXT}</BINVAL></PHOTO>"
    stage.ask(None, "ann", "set", f"<vCard xmlns='vcard-temp'><FN>Ann Lee</FN><NICKNAME>Annie</NICKNAME><TEL><NUMBER>+1 555 0100</NUMBER></TEL>{photo}</vCard>")
    stage.ask(None, "ben", "set", publish("urn:xmpp:avatar:data", "open", PHOTO_HASH, f"<data xmlns='urn:xmpp:avatar:data'>{PHOTO_TEXT}</data>"))
    metadata = f"<metadata xmlns='urn:xmpp:avatar:metadata'><info id='{PHOTO_HASH}' bytes='{len(PHOTO)}' type='image/png'/></metadata>"
    stage.ask(None, "ben", "set", publish("urn:xmpp:avatar:metadata", "open", PHOTO_HASH, metadata))
    stage.ask(None, "ann", "set", private("<settings xmlns='urn:example:app'><theme>dark</theme></settings>"))
    bookmark = f"<conference jid='locked@{ROOMS}' name='Locked' autojoin='true'><nick>ben</nick><password>sesame</password></conference>"
    stage.ask(None, "ben", "set", private(f"<storage xmlns='storage:bookmarks'>{bookmark}</storage>"))
    for node, item in NODES.items():
        stage.ask(None, "ann", "set", publish(node, *item))

    for number in range(3):
        stage.send(None, "ann", chat(BEN, f"question {number}"))
        stage.send(None, "ben", chat(ANN, f"answer {number}"))
    stage.send(None, "cat", chat(ANN, "hello"))
    stage.ask(None, "eve", "set", f"<prefs xmlns='urn:xmpp:mam:2' default='roster'><always><jid>{CAT}</jid></always><never><jid>{DAN}</jid></never></prefs>")


def fill_rooms(stage):
    for kind, values in KINDS.items():
        room = f"{kind}@{ROOMS}"
        create(stage, room, values)
        for jid, affiliation in ((BEN, "member"), (CAT, "admin"), (DAN, "outcast")):
            stage.ask(None, "ann", "set", admin(f"jid='{jid}' affiliation='{affiliation}'"), room)
        stage.send(None, "ben", join(room, "ben", "sesame"))
        stage.send(None, "ann", subject(room, f"All about {kind}"))
        for name in ("ann", "ben", "ann"):
            stage.send(None, name, say(room, f"from {name}"))
        stage.ask(None, "ann", "set", archive(), room)
        for name in ("ben", "ann"):
            stage.send(None, name, leave(room, name))


def fall_asleep(stage):
    """Ends the filling. The stage sees all archives, so that it knows their ids."""
    stage.log_out("fay", "<presence type='unavailable'><status>Asleep</status></presence>")
    for name in ("ann", "ben"):
        stage.send(None, name, chat(FAY, f"wake up for {name}"))
    for name in stage.clients:
        stage.ask(None, name, "set", archive())
    stage.log_in(None, "fay")
    stage.ask(None, "fay", "set", archive())
    stage.log_out("fay")


def play(stage):
    stage.log_in("a wrong password", "ann", "a wrong password")
    stage.log_in("an unknown user", "nobody")
    for name in USERS[:-1]:
        stage.log_in(f"{name} logs in", name)
    read_accounts(stage)
    read_archives(stage)
    use_accounts(stage)
    listed = stage.ask(None, "eve", "get", "<query xmlns='http://jabber.org/protocol/disco#items'/>", ROOMS)
    stage.note("the list of rooms", *sorted(item.get("jid") for item in listed.iterfind(".//{*}item")))
    for kind in KINDS:
        use_room(stage, kind)


def read_accounts(stage):
    for name in stage.clients:
        stage.ask(f"roster of {name}", name, "get", ROSTER)
    stage.ask("block list", "ann", "get", BLOCKS)
    stage.ask("private XML", "ann", "get", private("<settings xmlns='urn:example:app'/>"))
    stage.ask("private XML of a user without any", "eve", "get", private("<settings xmlns='urn:example:app'/>"))
    for name, jid in (("ann", ANN), ("ben", BEN)):
        stage.ask(f"bookmarks of {name} in private XML", name, "get", private("<storage xmlns='storage:bookmarks'/>"))
        stage.ask(f"bookmarks of {name} in PEP", name, "get", items("urn:xmpp:bookmarks:1"))
        for reader in ("ann", "ben", "eve"):
            stage.ask(f"vCard of {name} for {reader}", reader, "get", "<vCard xmlns='vcard-temp'/>", jid)
            for part in ("metadata", "data"):
                stage.ask(f"avatar {part} of {name} for {reader}", reader, "get", items(f"urn:xmpp:avatar:{part}"), jid)
    for node in NODES:
        for reader in ("ann", "ben", "eve"):
            stage.ask(f"node {node} for {reader}", reader, "get", items(node), ANN)
    for reader in ("ann", "eve"):
        stage.ask(f"last seen for {reader}", reader, "get", "<query xmlns='jabber:iq:last'/>", FAY)


def read_archives(stage):
    room = f"plain@{ROOMS}"
    stage.send(None, "ann", join(room, "ann"))
    for title, to in (("archive", None), ("archive of a room", room)):
        last = stage.ask(f"{title}: first page", "ann", "set", archive("<max>2</max>"), to).findtext(".//{*}last")
        stage.ask(f"{title}: next page", "ann", "set", archive(f"<max>20</max><after>{last}</after>"), to)
        first = stage.ask(f"{title}: last page", "ann", "set", archive("<max>2</max><before/>"), to).findtext(".//{*}first")
        stage.ask(f"{title}: page before", "ann", "set", archive(f"<max>20</max><before>{first}</before>"), to)
    stage.send(None, "ann", leave(room, "ann"))
    stage.ask("archive: one conversation", "ann", "set", archive(**{"with": CAT}))
    stage.ask("archive preferences", "eve", "get", "<prefs xmlns='urn:xmpp:mam:2'/>")


def use_accounts(stage):
    for name in ("ann", "ben", "dan", "eve", "ida"):
        stage.send(f"{name} becomes available", name, "<presence><show>chat</show></presence>")
    stage.send(None, "cat", "<presence/>")
    stage.send("a request from before is approved", "ann", f"<presence type='subscribed' to='{CAT}'/>")
    stage.send("a new request", "eve", f"<presence type='subscribe' to='{BEN}'/>")
    stage.send("a message of a contact", "ben", chat(ANN, "still there"))
    stage.send("a message of a stranger", "eve", chat(ANN, "who are you"))
    stage.send("a message of a blocked user", "dan", chat(ANN, "let me in"))
    stage.send("a message to a blocked user", "ann", chat(DAN, "go away"))
    stage.ask("the end of a block", "ann", "set", f"<unblock xmlns='urn:xmpp:blocking'><item jid='{DAN}'/></unblock>")
    stage.send("a message after the block", "dan", chat(ANN, "thank you"))
    stage.ask("archive: old and new messages", "ann", "set", archive("<max>3</max><before/>", **{"with": BEN}))

    devices = f"{OMEMO}.devicelist"
    stage.ask("a new device", "ann", "set", publish(devices, "open", "current", f"<list xmlns='{OMEMO}'><device id='4711'/><device id='12'/></list>"))
    stage.ask("the new device for a stranger", "eve", "get", items(devices), ANN)
    bookmark = f"private@{ROOMS}", "<conference xmlns='urn:xmpp:bookmarks:1' name='Private'/>"
    stage.ask("a new bookmark", "ann", "set", publish("urn:xmpp:bookmarks:1", "whitelist", *bookmark))
    stage.ask("old and new bookmarks", "ann", "get", items("urn:xmpp:bookmarks:1"))

    stage.send("a message to a sleeping phone", "ben", chat(FAY, "good morning"))
    stage.pushes("push for a message", "phone-of-fay")


def wake_up(stage):
    stage.log_in("fay logs in", "fay")
    stage.send("offline messages", "fay", "<presence/>")
    stage.ask("archive of fay", "fay", "set", archive())


def use_room(stage, kind):
    room = f"{kind}@{ROOMS}"
    info = stage.ask(None, "ben", "get", f"<query xmlns='{DISCO}'/>", room)
    properties = sorted(it.get("var") for it in info.iterfind(".//{*}feature") if it.get("var").startswith("muc_"))
    stage.note(f"{kind}: description", info.find(".//{*}identity").get("name"), info.findtext(".//*[@var='muc#roominfo_description']/*"), *properties)
    stage.ask(f"{kind}: archive for a stranger", "eve", "set", archive("<max>1</max><before/>"), room)
    stage.send(f"{kind}: a message from outside", "eve", say(room, "from outside"))
    stage.send(f"{kind}: the owner joins", "ann", join(room, "ann", "sesame"))
    for affiliation in ("owner", "admin", "member", "outcast"):
        stage.ask(f"{kind}: list of {affiliation}s", "ann", "get", admin(f"affiliation='{affiliation}'"), room)
    stage.send(f"{kind}: a banned user joins", "dan", join(room, "dan", "sesame"))
    stage.send(f"{kind}: a member joins", "ben", join(room, "ben", "sesame"))
    stage.send(f"{kind}: a stranger joins", "eve", join(room, "eve", history=False))
    if kind == "locked":
        stage.send(f"{kind}: a stranger joins with the password", "eve", join(room, "eve", "sesame", history=False))
    for name in ("ben", "eve"):
        stage.send(f"{kind}: {name} writes", name, say(room, f"news of {name}"))
        stage.send(f"{kind}: {name} sets the subject", name, subject(room, f"All about {name}"))
        stage.send(f"{kind}: {name} writes in private", name, chat(f"{room}/ann", f"secret of {name}"))
        stage.ask(f"{kind}: {name} lists the members", name, "get", admin("affiliation='member'"), room)
    for name in ("ben", "ann"):
        invitation = f"<message to='{room}' id='app-invitation'><x xmlns='{MUC}#user'><invite to='{IDA}'><reason>Come</reason></invite></x></message>"
        stage.clients[name].send(invitation)
        # The room first stores the new member, and answers a ping meanwhile.
        if (kind, name) == ("private", "ann"):
            stage.clients["ida"].first(".//{*}invite")
        stage.record(f"{kind}: {name} invites", name, room)
    stage.send(f"{kind}: an administrator joins", "cat", join(room, "cat", "sesame", history=False))
    if kind == "moderated":
        stage.ask(f"{kind}: a visitor gets voice", "cat", "set", admin("nick='eve' role='participant'"), room)
        stage.send(f"{kind}: eve writes with voice", "eve", say(room, "at last"))
    stage.ask(f"{kind}: a ban", "cat", "set", admin(f"jid='{BEN}' affiliation='outcast'"), room)
    for name in ("eve", "cat", "ann"):
        if (kind, name) != ("private", "eve"):
            stage.send(None, name, leave(room, name))
