"""The corpus of odd_stanzas.py: stanzas of gateways, scripts and old clients that bend or break a specification.

A row has the sender, a name and the XML. If Muster differs from Prosody on purpose, Muster's outcome and the reason follow.
"""

from servers import DOMAIN

ANN, BEN, GATEWAY, ROOMS = f"ann@{DOMAIN}", f"ben@{DOMAIN}", f"gateway.{DOMAIN}", f"conference.{DOMAIN}"
ROOM, MUC = f"hall@{ROOMS}", "http://jabber.org/protocol/muc"
BODY, PING = "<body>Hi</body>", "<ping xmlns='urn:xmpp:ping'/>"

SHARED = "Many users share the stream, so Muster refuses only the stanza."
FOREIGN = "Muster is strict only about its own addresses."
CLEAR = "The meaning is clear, so a refusal would protect nothing."
ROSTER = "RFC 6121 §2.3.3 requires this error, and the client can correct the request."


def chat(content=BODY, to=BEN, more=""):
    return f"<message to='{to}' type='chat' {more}>{content}</message>"


def relayed(sender=f"friend@{GATEWAY}", content=BODY, to=BEN):
    return chat(content, to, f"from='{sender}'")


def iq(kind, content, to=None):
    return f"<iq type='{kind}'" + (f" to='{to}'" if to else "") + f">{content}</iq>"


def roster(item):
    return iq("set", f"<query xmlns='jabber:iq:roster'>{item}</query>")


def join(occupant, content=""):
    return f"<presence to='{occupant}'><x xmlns='{MUC}'>{content}</x></presence>"


CORPUS = [
    (GATEWAY, "an ordinary message", relayed(), "ben: chat", "The test must see deliveries."),
    # Addresses of other networks.
    (GATEWAY, "a nickname with a leading space (slidge)", relayed(f"group@{GATEWAY}/ The joker")),
    (GATEWAY, "a channel with a symbol (biboumi)", relayed(f"#☃%irc.example@{GATEWAY}")),
    (GATEWAY, "a name with an emoji", relayed(f"🎉party@{GATEWAY}")),
    (GATEWAY, "a name with a superscript", relayed(f"m²@{GATEWAY}")),
    (GATEWAY, "a name in two directions", relayed(f"#שלום%irc.example@{GATEWAY}"), "ben: chat", FOREIGN),
    (GATEWAY, "a telephone number", relayed(f"+15550100@{GATEWAY}")),
    (GATEWAY, "an escaped name (XEP-0106)", relayed(f"d\\27artagnan\\40example.org@{GATEWAY}")),
    (GATEWAY, "an IRC nickname with brackets", relayed(f"[Away]|x^`@{GATEWAY}")),
    (GATEWAY, "a nickname with separators", relayed(f"group@{GATEWAY}/@a:b/c")),
    (GATEWAY, "a nickname with a private-use character", relayed(f"group@{GATEWAY}/\uf8ff fan"), "ben: chat", FOREIGN),
    (GATEWAY, "a nickname with an unassigned character", relayed(f"group@{GATEWAY}/a\u0378"),
     "gateway: jid-malformed", "A later Unicode can change the normal form, and a ban would then miss the address."),
    (GATEWAY, "a nickname that is a Hangul filler", relayed(f"group@{GATEWAY}/\u3164")),
    (GATEWAY, "a nickname with a line break", relayed(f"group@{GATEWAY}/a&#10;b")),
    (GATEWAY, "an empty nickname", relayed(f"group@{GATEWAY}/"), "gateway: jid-malformed", SHARED),
    (GATEWAY, "a sender with a space", relayed(f"John Doe@{GATEWAY}")),
    (GATEWAY, "a sender of another domain", relayed("friend@elsewhere.example"), "gateway: forbidden", SHARED),
    (GATEWAY, "a receiver with a space", relayed(to=f"b en@{DOMAIN}")),
    (GATEWAY, "no sender", chat()),
    (GATEWAY, "an empty sender", relayed(""), "ben: chat", CLEAR),
    (GATEWAY, "no receiver", f"<message from='{GATEWAY}'>{BODY}</message>"),
    (ANN, "a message to a channel with a symbol", chat(to=f"#☃@{GATEWAY}")),
    (ANN, "a message to a nickname with a leading space", chat(to=f"group@{GATEWAY}/ The joker")),
    (ANN, "a contact with a symbol", roster(f"<item jid='☃@{GATEWAY}'/>")),
    (ANN, "a blocked address with a symbol", iq("set", f"<block xmlns='urn:xmpp:blocking'><item jid='♚@{GATEWAY}'/></block>")),
    # XML.
    (GATEWAY, "the namespace of clients from a component", chat(more=f"from='{GATEWAY}' xmlns='jabber:client'"), "ben: chat", CLEAR),
    (GATEWAY, "an IRC colour code", relayed(content="<body>\x034red</body>"), "gateway: bad-request", SHARED),
    (GATEWAY, "an entity of HTML", relayed(content="<body>a&nbsp;b</body>"), "gateway: bad-request", SHARED),
    (GATEWAY, "an undeclared prefix", relayed(content=BODY + "<o:p/>"), "gateway: bad-request", SHARED),
    (GATEWAY, "a comment", relayed(content=BODY + "<!-- a > b -->"), "gateway: bad-request", SHARED),
    (GATEWAY, "an internal element", relayed(content=BODY + "<guest xmlns='urn:muster:guest'/>"),
     "ben: chat", "Muster trusts its internal elements, so it removes those of a peer."),
    (ANN, "a CDATA section", chat("<body><![CDATA[<b>]]></body>")),
    (ANN, "a prefixed stanza", f"<c:message xmlns:c='jabber:client' to='{BEN}'><c:body>Hi</c:body></c:message>"),
    (ANN, "a child without a namespace", chat(BODY + "<data xmlns=''/>")),
    (ANN, "text beside the children", chat("text" + BODY)),
    (ANN, "an unknown attribute and an empty language", chat(more="time='1' xml:lang=''")),
    (ANN, "an indented request", iq("get", f"\n  {PING}\n", DOMAIN)),
    # Messages and presence.
    (ANN, "a receiver in capitals with a final dot", chat(to=BEN.upper() + ".")),
    (ANN, "a receiver with an empty resource", chat(to=BEN + "/")),
    (ANN, "an empty receiver", f"<iq to='' type='get'>{PING}</iq>"),
    (ANN, "a client with an empty sender", chat(more="from=''")),
    (ANN, "a client with its domain as sender", chat(more=f"from='{DOMAIN}'")),
    (ANN, "a client with an old resource as sender", chat(more=f"from='{ANN}/old'")),
    (ANN, "a client with another account as sender", chat(more=f"from='{BEN}'"),
     "the stream ends", "RFC 6120 §4.9.3.9. Prosody sends the message under another name than the client has asked for."),
    (ANN, "a message with an empty type", f"<message to='{BEN}' type=''>{BODY}</message>"),
    (ANN, "a message with an unknown type", f"<message to='{BEN}' type='message'>{BODY}</message>"),
    (ANN, "two bodies and an empty subject", chat(BODY + BODY + "<subject/>")),
    (ANN, "an old delay stamp (XEP-0091)", chat(BODY + "<x xmlns='jabber:x:delay' stamp='20020910T23:08:25'/>")),
    (ANN, "a presence of the type available", f"<presence to='{BEN}' type='available'/>"),
    (ANN, "a presence with an empty type", f"<presence to='{BEN}' type=''/>"),
    (ANN, "an invisible presence (XEP-0018)", "<presence type='invisible'/>"),
    (ANN, "an unknown show", "<presence><show>online</show></presence>"),
    (ANN, "an empty show and priority", "<presence><show/><status/><priority/></presence>"),
    (ANN, "a priority out of range", "<presence><priority>500</priority></presence>"),
    (ANN, "capabilities without a hash", "<presence><c xmlns='http://jabber.org/protocol/caps' node='n' ver='1.0' ext='a'/></presence>"),
    # Requests.
    (ANN, "a request with two children", iq("get", PING + PING, DOMAIN)),
    (ANN, "a request without a child", iq("get", "", DOMAIN)),
    (ANN, "a request without a type", f"<iq to='{DOMAIN}'>{PING}</iq>"),
    (ANN, "an error with only a code", iq("error", "<error code='404'>Not Found</error>", GATEWAY)),
    (ANN, "a result with two children", iq("result", PING + PING, GATEWAY)),
    (ANN, "a session request to the domain", iq("set", "<session xmlns='urn:ietf:params:xml:ns:xmpp-session'/>", DOMAIN)),
    (ANN, "discovery with an empty node", iq("get", "<query xmlns='http://jabber.org/protocol/disco#info' node=''/>", DOMAIN)),
    (ANN, "a list of items with an empty node", iq("get", "<query xmlns='http://jabber.org/protocol/disco#items' node=''/>", DOMAIN)),
    (ANN, "a roster request with an empty version", iq("get", "<query xmlns='jabber:iq:roster' ver=''/>")),
    (ANN, "a contact with a subscription", roster(f"<item jid='a@{GATEWAY}' name='' subscription='both' ask='subscribe'/>")),
    (ANN, "a contact with an empty group", roster(f"<item jid='b@{GATEWAY}'><group/></item>"), "ann: not-acceptable", ROSTER),
    (ANN, "a contact with a group twice", roster(f"<item jid='c@{GATEWAY}'><group>g</group><group>g</group></item>"),
     "ann: bad-request", ROSTER),
    (ANN, "a contact with a resource", roster(f"<item jid='{GATEWAY}/registered'/>"), "ann: result", CLEAR),
    (ANN, "a vCard with old attributes", iq("set", "<vCard xmlns='vcard-temp' version='2.0' prodid='-//HandGen//EN'><PHOTO/></vCard>")),
    (ANN, "an archive query without FORM_TYPE", iq("set", "<query xmlns='urn:xmpp:mam:2'><x xmlns='jabber:x:data' type='submit'/></query>"),
     "ann: result", CLEAR),
    # Rooms.
    (ANN, "a new room with a symbol", join(f"☃@{ROOMS}/ann"), "ann: jid-malformed", "Muster issues only addresses that RFC 7622 allows."),
    (ANN, "a join with a leading space", join(f"first@{ROOMS}/ ann")),
    (ANN, "a join with an empty password and history", join(f"second@{ROOMS}/ann", "<password/><history maxstanzas='' since='0'/>")),
    (ANN, "a join without the element of XEP-0045", f"<presence to='third@{ROOMS}/ann'/>",
     "ann: unavailable", "Neither server lets the client in. Muster tells it that it is no occupant."),
    (ANN, "a room message with a subject and a body", f"<message to='{ROOM}' type='groupchat'><subject/>{BODY}</message>"),
    (ANN, "a private message without a type", f"<message to='{ROOM}/ben'>{BODY}</message>"),
]
