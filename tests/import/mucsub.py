"""The actions that only ejabberd and Muster know: MucSub, and ejabberd's commands for hats."""
from actions import (
    BEN,
    CAT,
    DAN,
    EVE,
    FAY,
    MUC,
    PAYLOAD,
    admin,
    archive,
    chat,
    configure,
    create,
    form,
    join,
    leave,
    say,
    subject,
)
from machine import ROOMS
from stage import DISCO

MUCSUB = "urn:xmpp:mucsub:0"
EVENTS = "messages", "subject", "presence", "affiliations", "subscribers", "config", "participants", "system"
# Subscribers from before the import, a private room with them, and a room from after it.
TEAM, BOARD, FRESH = (f"{name}@{ROOMS}" for name in ("team", "board", "fresh"))
LIST = f"<subscriptions xmlns='{MUCSUB}'/>"


def subscribe(nick, *events, more=""):
    nodes = "".join(f"<event node='urn:xmpp:mucsub:nodes:{event}'/>" for event in events)
    return f"<subscribe xmlns='{MUCSUB}' nick='{nick}' {more}>{nodes}</subscribe>"


def unsubscribe(more=""):
    return f"<unsubscribe xmlns='{MUCSUB}' {more}/>"


def command(stage, action, name, node, values=None):
    """Runs a command for hats, and fills in its form."""
    start = f"<command xmlns='http://jabber.org/protocol/commands' node='urn:xmpp:hats:commands:{node}'"
    answer = stage.ask(None if values else action, name, "set", f"{start} action='execute'/>", TEAM)
    if values:
        session = answer.find("{*}command").get("sessionid")
        stage.ask(action, name, "set", f"{start} action='complete' sessionid='{session}'>{form('urn:xmpp:hats:commands', values)}</command>", TEAM)


def fill(stage):
    create(stage, TEAM, {"allow_subscription": 1, "enable_hats": 1})
    create(stage, BOARD, {"allow_subscription": 1, "muc#roomconfig_membersonly": 1, "muc#roomconfig_whois": "anyone"})
    for jid in (BEN, FAY):
        stage.ask(None, "ann", "set", admin(f"jid='{jid}' affiliation='member'"), BOARD)
    for room in (TEAM, BOARD):
        stage.ask(None, "ben", "set", subscribe("Benny", "messages", "subject"), room)
        stage.ask(None, "fay", "set", subscribe("Fairy", "messages"), room)
        stage.send(None, "ben", say(room, "before the move"))
    command(stage, None, "ann", "create", {"hats#uri": "urn:example:hats:chair", "hats#title": "Chair", "hats#hue": "120"})
    command(stage, None, "ann", "assign", {"hats#jid": CAT, "hat": "urn:example:hats:chair"})


def fall_asleep(stage):
    stage.send(None, "ann", say(TEAM, "while fay sleeps"))
    for room in (TEAM, BOARD):
        stage.send(None, "ann", leave(room, "ann"))


def play(stage):
    use_imported(stage)
    use_hats(stage)
    requests(stage)
    events(stage)
    ends(stage)


def use_imported(stage):
    stage.ask("imported: own subscriptions", "ben", "get", LIST, ROOMS)
    stage.ask("imported: own archive of a room", "ben", "set", archive(**{"with": TEAM}))
    for title, room in (("open", TEAM), ("private", BOARD)):
        for name in ("ann", "ben", "eve"):
            stage.ask(f"imported, {title}: subscribers for {name}", name, "get", LIST, room)
        stage.send(f"imported, {title}: a subscriber writes", "ben", say(room, "after the move"))
        stage.pushes(f"imported, {title}: push for a subscriber", "phone-of-fay")
    stage.send("imported: a subscriber sets the subject", "ben", subject(TEAM, "Moving"))
    stage.send("imported: the nickname of a subscriber", "eve", join(TEAM, "Fairy"))
    stage.ask("imported: a new subscriber", "eve", "set", subscribe("Evie", "messages"), TEAM)
    stage.ask("imported: a stranger subscribes to a private room", "eve", "set", subscribe("Evie", "messages"), BOARD)
    stage.ask("imported: a room without subscriptions", "eve", "set", subscribe("Evie", "messages"), f"plain@{ROOMS}")
    stage.ask("imported: a subscriber leaves", "eve", "set", unsubscribe(), TEAM)


def use_hats(stage):
    stage.send("hats: the wearer joins", "cat", join(TEAM, "cat", history=False))
    command(stage, "hats: the list", "ann", "list")
    command(stage, "hats: the wearers", "ann", "list-assigned")
    command(stage, "hats: the list for a stranger", "eve", "list")
    stage.send(None, "cat", leave(TEAM, "cat"))


def requests(stage):
    create(stage, FRESH, {"allow_subscription": 1, "muc#roomconfig_changesubject": 1})
    stage.ask(None, "ann", "set", admin(f"jid='{DAN}' affiliation='outcast'"), FRESH)
    for title, to in (("service", ROOMS), ("room", FRESH)):
        offered = stage.ask(None, "ben", "get", f"<query xmlns='{DISCO}'/>", to).find(f".//*[@var='{MUCSUB}']")
        stage.note(f"mucsub: the {title} offers it", "no" if offered is None else "yes")

    stage.ask("mucsub: no subscriptions", "cat", "get", LIST, ROOMS)
    stage.ask("mucsub: subscribe to all events", "ben", "set", subscribe("Benny", *EVENTS, "unknown"), FRESH)
    stage.ask("mucsub: subscribe to no event", "cat", "set", subscribe("Cat"), FRESH)
    stage.ask("mucsub: other events", "cat", "set", subscribe("Cat", "messages"), FRESH)
    stage.ask("mucsub: another nickname", "cat", "set", subscribe("Kitty", "messages"), FRESH)
    stage.ask("mucsub: the nickname of a subscriber", "eve", "set", subscribe("Benny", "messages"), FRESH)
    stage.ask("mucsub: the nickname of an occupant", "eve", "set", subscribe("ann", "messages"), FRESH)
    stage.ask("mucsub: a change to a taken nickname", "cat", "set", subscribe("Benny", "messages"), FRESH)
    stage.ask("mucsub: no nickname", "eve", "set", f"<subscribe xmlns='{MUCSUB}'/>", FRESH)
    stage.ask("mucsub: a banned user", "dan", "set", subscribe("Dan", "messages"), FRESH)
    stage.ask("mucsub: the wrong type", "eve", "get", subscribe("Evie", "messages"), FRESH)
    stage.ask("mucsub: a subscriber adds another", "ben", "set", subscribe("Fairy", "messages", more=f"jid='{FAY}'"), FRESH)
    stage.ask("mucsub: the owner adds another", "ann", "set", subscribe("Fairy", *EVENTS, more=f"jid='{FAY}'"), FRESH)
    stage.ask("mucsub: a subscriber removes another", "ben", "set", unsubscribe(f"jid='{FAY}'"), FRESH)
    stage.ask("mucsub: unsubscribe without a subscription", "eve", "set", unsubscribe(), FRESH)
    stage.ask("mucsub: unsubscribe from a missing room", "eve", "set", unsubscribe(), f"missing@{ROOMS}")
    stage.ask("mucsub: subscribers of a missing room", "eve", "get", LIST, f"missing@{ROOMS}")
    stage.ask("mucsub: own subscriptions", "cat", "get", LIST, ROOMS)
    for name in ("ann", "ben", "eve"):
        stage.ask(f"mucsub: subscribers for {name}", name, "get", LIST, FRESH)

    guarded = f"guarded@{ROOMS}"
    create(stage, guarded, {"allow_subscription": 1, "muc#roomconfig_passwordprotectedroom": 1, "muc#roomconfig_roomsecret": "sesame"})
    for title, more in (("no", ""), ("a wrong", "password='barley'"), ("the right", "password='sesame'")):
        stage.ask(f"mucsub: {title} password", "eve", "set", subscribe("Evie", "messages", more=more), guarded)
    stage.send("mucsub: a message behind a password", "eve", say(guarded, "open sesame"))
    configure(stage, guarded, {"allow_subscription": 0}, "mucsub: the owner forbids subscriptions")
    stage.ask("mucsub: subscribers after that", "ann", "get", LIST, guarded)
    stage.send("mucsub: a message after that", "ann", say(guarded, "anybody"))
    stage.ask("mucsub: subscribe after that", "cat", "set", subscribe("Cat", "messages", more="password='sesame'"), guarded)

    stage.ask("mucsub: a subscription creates a room", "eve", "set", subscribe("Evie", "messages"), f"made@{ROOMS}")
    stage.send("mucsub: a message in that room", "eve", say(f"made@{ROOMS}", "mine"))
    stage.ask("mucsub: the owners of that room", "eve", "get", admin("affiliation='owner'"), f"made@{ROOMS}")


def events(stage):
    stage.send("mucsub: an occupant writes", "ann", say(FRESH, "from inside"))
    stage.send("mucsub: a subscriber writes", "cat", say(FRESH, "from afar"))
    stage.send("mucsub: a stranger writes", "eve", say(FRESH, "from outside"))
    stage.send("mucsub: a private message to a subscriber", "ann", chat(f"{FRESH}/Kitty", "for you"))
    stage.send("mucsub: a private message of a subscriber", "cat", chat(f"{FRESH}/ann", "for you too"))
    stage.send(None, "ann", say(FRESH, "between the pages"))
    page_archive(stage)

    stage.send("mucsub: only a payload", "cat", f"<message type='groupchat' to='{FRESH}' id='app-payload'>{PAYLOAD}</message>")
    stage.send("mucsub: typing", "cat", f"<message type='groupchat' to='{FRESH}' id='app-typing'><composing xmlns='http://jabber.org/protocol/chatstates'/></message>")
    stage.send("mucsub: a subject", "ann", subject(FRESH, "News"))
    stage.send("mucsub: an occupant joins", "eve", join(FRESH, "eve", history=False))
    stage.send("mucsub: an occupant is away", "eve", f"<presence to='{FRESH}/eve'><show>away</show></presence>")
    stage.send("mucsub: an occupant leaves", "eve", leave(FRESH, "eve"))
    stage.ask("mucsub: a new member", "ann", "set", admin(f"jid='{EVE}' affiliation='member'"), FRESH)
    configure(stage, FRESH, {"muc#roomconfig_roomname": "Fresh"}, "mucsub: a new setting")
    stage.send("mucsub: a subscriber joins", "cat", join(FRESH, "Kitty", history=False))
    stage.send("mucsub: a message to a subscriber who has joined", "ann", say(FRESH, "only once"))
    stage.send("mucsub: a subscriber leaves the room", "cat", leave(FRESH, "Kitty"))
    stage.send("mucsub: a message after that visit", "ann", say(FRESH, "wrapped again"))
    configure(stage, FRESH, {"muc#roomconfig_whois": "anyone"}, "mucsub: the room shows addresses")
    stage.ask("mucsub: a new administrator", "ann", "set", admin(f"jid='{EVE}' affiliation='admin'"), FRESH)
    stage.send("mucsub: an occupant joins with an address", "eve", join(FRESH, "eve", history=False))
    stage.ask("mucsub: an occupant is demoted", "ann", "set", admin(f"jid='{EVE}' affiliation='member'"), FRESH)
    stage.ask("mucsub: an occupant is kicked", "ann", "set", admin("nick='eve' role='none'"), FRESH)
    stage.ask("mucsub: own archive of a room", "cat", "set", archive(**{"with": FRESH}))


def page_archive(stage):
    last = stage.ask("mucsub: own archive, first page", "cat", "set", archive("<max>2</max>")).findtext(".//{*}last")
    stage.ask("mucsub: own archive, next page", "cat", "set", archive(f"<max>3</max><after>{last}</after>"))
    stage.ask("mucsub: own archive, last page", "cat", "set", archive("<max>2</max><before/>"))
    stage.ask("mucsub: the room's archive", "cat", "set", archive("<max>2</max><before/>"), FRESH)


def ends(stage):
    stage.ask("mucsub: unsubscribe", "cat", "set", unsubscribe(), FRESH)
    stage.ask("mucsub: own archive of a former subscriber", "cat", "set", archive("<max>1</max><before/>", **{"with": FRESH}))
    stage.send("mucsub: a former subscriber writes", "cat", say(FRESH, "too late"))
    stage.ask(None, "cat", "set", subscribe("Kitty", "messages"), FRESH)
    stage.ask("mucsub: the owner removes a subscriber", "ann", "set", unsubscribe(f"jid='{CAT}'"), FRESH)
    stage.ask(None, "cat", "set", subscribe("Kitty", "messages"), FRESH)
    stage.ask("mucsub: a subscriber is banned", "ann", "set", admin(f"jid='{CAT}' affiliation='outcast'"), FRESH)
    stage.send("mucsub: a message after these ends", "ann", say(FRESH, "for the rest"))
    stage.ask("mucsub: own subscriptions after these ends", "cat", "get", LIST, ROOMS)
    stage.ask("mucsub: a member of a private room is removed", "ann", "set", admin(f"jid='{BEN}' affiliation='none'"), BOARD)
    stage.ask("mucsub: subscribers after that removal", "ann", "get", LIST, BOARD)


def wake_up(stage):
    stage.ask("mucsub: the room is destroyed", "ann", "set", f"<query xmlns='{MUC}#owner'><destroy><reason>Done</reason></destroy></query>", FRESH)
    stage.ask("mucsub: own subscriptions after the room's end", "ben", "get", LIST, ROOMS)
