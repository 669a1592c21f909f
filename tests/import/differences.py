"""Compares the answers of two servers. A known difference is hidden only if the report of the import has the words that name it."""
import difflib
import re

ALL = ""


def by_room(lines):
    """Keeps the order of each room's messages, and that of all other lines."""
    room = lambda line: re.search(r"from=(\S+) .*nodes:(messages|subject)|$", line)[1] or ""
    return sorted(lines, key=room)


def without_own_id(pattern):
    """A wrapper has an id of its receiver's archive only if that archive has it."""
    return lambda lines: [re.sub(r" stanza-id\(by=\w+@ id=new\)", "", line) if re.search(pattern, line) else line for line in lines]


# The words of the report, the actions that they concern, and the part of the answers that can differ, or a function that removes it.
KNOWN = [
    ("get new occupant ids", ALL, r" occupant-id\([^)]*\)"),
    ("have no total count", ALL, r"count\('\d+'\) ?"),
    ("lacks the real addresses of its authors", "joins$", r" addresses\(address\([^)]*\)\)|(?<=\)) x\(item\(jid=[^)]*\)\)"),
    ("has no text and no element jabber:x:conference", "invites$", r" body\(.\S+ invite[^)]*\).\)| x\(jid=\w+@conference[^)]*\)| id=app-invitation| reason\('Invited by[^)]*\)| role=none"),
    ("names the inviter by the nickname", "invites$", r"(?<=invite\()from=\S+"),
    ("each occupant can invite others", "^(plain|locked|moderated): ben invites$", ".+"),
    ("another error condition", "^(node .* for (ben|eve)|last seen for eve|private: (a banned user joins|ben invites))$", r"(?<=error=)[a-z-]+"),
    ("gets a number of messages", "push for", r"(?<=notification\().*(?= publish-options)"),
    ("gets a number of messages", "push with", r" field\(var=message-count value\('\d+'\)\)"),
    # Prosody
    ("A blocked sender gets an error", "^a message of a blocked user$", r"^dan: message\(error=service-unavailable\)$"),
    ("can read its archive without joining", "^(plain|public|moderated): archive for a stranger$", ".+"),
    ("Contacts can ask when a user was last online", "^last seen for ann$", r"(?<=error=)[a-z-]+"),
    # ejabberd
    ("Muster has no privacy lists", "^the end of a block$", r"^ann: iq\(type=set query\(list\(.*"),
    ("cannot read the archive of a room with a password", "^locked: archive for a stranger$", ".+"),
    ("does not call itself moderated", "^(plain|public|private|locked): description$", "^muc_(un)?moderated$"),
    ("Their avatar nodes are now public too", "^avatar (meta)?data of ann for eve$", ".+"),
    ("learn of the ban of an absent user", "^mucsub: a subscriber is banned$", r"^ann: message\(from=\S+ x\(item\(affiliation=outcast.*"),
    ("Chat states in rooms have no stanza-id", "^mucsub: typing$", r" stanza-id\([^)]*\)"),
    ("and no chat states or presence", "^offline messages$", r".*(id=app-typing|nodes:participants|nodes:affiliations item\(id=new presence).*"),
    ("the missed messages room by room", "^offline messages$", by_room),
    ("and no other events", "^archive of fay$", r".*nodes:(?!messages|subject).*"),
    ("and no other events", "^mucsub:", without_own_id("nodes:(presence|participants)")),
    ("each archived message of the room", "^(mucsub:|offline messages)", without_own_id("id=app-payload|^eve: .*nodes:messages")),
    ("each archived message of the room", "^(archive of fay|mucsub: own archive of a room)$", ".*id=app-(payload|only-once) .*"),
]


def unnamed(theirs, ours, report):
    """The differences that the report does not name, as text."""
    assert list(theirs) == list(ours)
    found = []
    for action in theirs:
        parts = [part for words, actions, part in KNOWN if words in report and re.search(actions, action)]
        old, new = (without(parts, answers[action]) for answers in (theirs, ours))
        if old != new:
            found.append("\n  ".join([action, *(line for line in difflib.ndiff(old, new) if line[0] in "-+")]))
    return found


def without(parts, lines):
    for part in parts:
        lines = part(lines) if callable(part) else [re.sub(part, "", line) for line in lines]
    return [line for line in lines if line]
