"""Turns received stanzas into lines that are the same for all servers, unless a user could notice the difference."""
from datetime import datetime, timedelta

from machine import DOMAIN

MUC_USER = "{http://jabber.org/protocol/muc#user}"
# Optional parts: capabilities, the former `stanza-id`, the labels of forms, and the author of a change in a room.
IGNORED = "{http://jabber.org/protocol/caps}c", "{urn:xmpp:mam:tmp}archived", "{jabber:x:data}title", "{jabber:x:data}reported", f"{MUC_USER}actor"
IGNORED_ATTRIBUTES = {
    "iq": ("id", "to", "from"), "message": ("to",), "presence": ("to",), "delay": ("from",), "query": ("ver",),
    "field": ("label", "type"), "command": ("sessionid",),
}
ERRORS = "{urn:ietf:params:xml:ns:xmpp-stanzas}"


def lines(received, past):
    """The order of a user's messages counts, and that of other stanzas does not. `past` is the stage that has filled the old server."""
    described = [(name, describe(simplify(stanza, f"{name}@{DOMAIN}"), past)) for name, stanza in received if not is_empty_presence(stanza)]
    ordered = sorted(described, key=lambda it: (it[0], "" if it[1].startswith("message") else it[1]))
    return [f"{name}: {text}".replace(f".{DOMAIN}", "").replace(f"@{DOMAIN}", "@") for name, text in ordered]


def is_empty_presence(stanza):
    """Whether a presence only says that a contact is still offline, or that a room has no avatar."""
    is_state = stanza.tag.endswith("}presence") and stanza.get("type") in (None, "unavailable")
    return is_state and "/" not in stanza.get("from") and not "".join(stanza.itertext()).strip()


def simplify(stanza, user):
    """Removes what the receiver knows anyway."""
    if stanza.get("from") == user:
        del stanza.attrib["from"]
    if stanza.tag.endswith("}presence"):
        remove(stanza, "{*}delay")
    if stanza.find("{*}x/{*}status[@code='110']") is not None:
        stanza.find("{*}x/{*}item").attrib.pop("jid", None)
    for details in stanza.iterfind(f".//{MUC_USER}x[{MUC_USER}destroy]"):
        remove(details, "{*}status[@code='110']")
    for result in stanza.iterfind("{urn:xmpp:mam:2}result"):
        remove(result.find("{*}forwarded/{*}message"), f"{{*}}stanza-id[@id='{result.get('id')}']")
    for message in stanza.iter("{jabber:client}message"):
        is_subject = message.find("{*}subject") is not None
        if message.find("{*}body") is not None or is_subject and message is not stanza:
            # Of an author, only the address is recorded, unless it is the receiver's own.
            for details in message.findall(f"{MUC_USER}x[{MUC_USER}item]"):
                details[0].attrib = {"jid": details[0].get("jid")}
                if details[0].get("jid").split("/")[0] == user:
                    message.remove(details)
        elif is_subject:
            message.attrib.pop("id", None)
            remove(message, "{*}delay")
            remove(message, "{*}stanza-id")
    for end in stanza.iterfind("{*}fin[@complete='false']"):
        del end.attrib["complete"]
    return stanza


def remove(parent, path):
    for child in parent.findall(path):
        parent.remove(child)


def describe(element, past):
    namespace, name = element.tag[1:].split("}")
    if element.get("type") == "error":
        return f"{name}(error={next(it.tag for it in element.iter() if it.tag.startswith(ERRORS)).removeprefix(ERRORS)})"

    attributes = {key: value for key, value in element.items() if key not in IGNORED_ATTRIBUTES.get(name, ()) and "{" not in key}
    text = "" if name == "delay" else (element.text or "").strip()
    if name in ("message", "presence") and not attributes.get("id", "").startswith("app-"):
        attributes.pop("id", None)
    if past:
        # An id or a time from before the import must be the same. Later ones cannot be.
        is_event = name == "item" and namespace.endswith("pubsub#event")
        if (is_event or name in ("result", "stanza-id", "occupant-id")) and attributes["id"] not in past.ids:
            attributes["id"] = "new"
        if name in ("first", "last") and text not in past.ids:
            text = "new"
        if "stamp" in attributes:
            time = datetime.fromisoformat(attributes["stamp"])
            attributes["stamp"] = f"{time:%T}" if time < past.end else "new"
        if "seconds" in attributes:
            time = datetime.now().astimezone() - timedelta(seconds=int(attributes["seconds"]))
            attributes["seconds"] = "old" if past.start < time < past.end + timedelta(seconds=2) else attributes["seconds"]

    children = [describe(child, past) for child in element if child.tag not in IGNORED]
    words = [f"{key}={value}" for key, value in sorted(attributes.items())] + [repr(text)] * bool(text) + sorted(filter(None, children))
    if words:
        return f"{name}({' '.join(words)})"
    return "" if namespace.startswith("vcard-temp") else name
