"""Sends a corpus of odd stanzas to Prosody and to Muster, and lists each difference with its reason.

A difference without a reason fails the test. So does an outcome of Muster that differs from the one beside the reason.

Usage: odd_stanzas.py MUSTER
"""

import contextlib
import re
import sys
from pathlib import Path

from kit import PASSWORD, Node, Stream, free_port, listens, until
from odd_stanzas_corpus import ANN, BEN, CORPUS, GATEWAY, MUC, PING, ROOM, ROOMS
from servers import DOMAIN, Servers

SECRET = "a secret of at least thirty-two bytes"


class Peers:
    """Two clients and a component at one server. The clients are in a room."""

    def __init__(self, client_port, component_port, certificate=None):
        self.client_port, self.component_port, self.certificate = client_port, component_port, certificate
        self.streams, self.pings = {}, 0
        for address in (ANN, BEN, GATEWAY):
            self.connect(address)

    def connect(self, address):
        stream = self.streams[address] = Stream(self.component_port if address == GATEWAY else self.client_port)
        if address == GATEWAY:
            stream.handshake(GATEWAY, SECRET)
        else:
            name = address.split("@")[0]
            stream.log_in(name, DOMAIN, PASSWORD, self.certificate)
            stream.exchange(f"<presence/><presence to='{ROOM}/{name}'><x xmlns='{MUC}'/></presence>", "<subject")
            self.ask(address, ROOM, "set", f"<query xmlns='{MUC}#owner'><x xmlns='jabber:x:data' type='submit'/></query>")

    def ask(self, sender, to, kind="get", payload=PING):
        self.pings += 1
        self.streams[sender].send(f"<iq from='{sender}' to='{to}' type='{kind}' id='ask-{self.pings}'>{payload}</iq>")
        self.streams[sender].expect(f"id='ask-{self.pings}'")

    def wait_for_effects(self, sender, xml, tag):
        """Waits until the addressee has handled the stanza, and until the other peers have read the consequences."""
        to = re.match("<[^>]* to='([^'/]+)", xml)
        if not to or GATEWAY not in to[1]:
            if re.match("<iq [^>]*type='[gs]et'", xml):
                self.streams[sender].expect(f"id='{tag}'")
            self.ask(sender, to[1] if to else DOMAIN)
        for other in self.streams.keys() - {sender}:
            self.streams[sender].send(f"<message from='{sender}' to='{other}' type='headline' id='after-{tag}'/>")
            self.streams[other].expect(f"id='after-{tag}'")
            self.ask(other, ROOM)

    def outcome(self, sender, xml, tag):
        """Sends a stanza with this id. Returns who gets a stanza with the same id, and its type or its error condition."""
        for stream in self.streams.values():
            stream.received = ""
        stream = self.streams[sender]
        try:
            stream.send(re.sub(r"^\s*<[\w:]+", rf"\g<0> id='{tag}'", xml))
            self.ask(sender, DOMAIN)
        except (RuntimeError, ConnectionError):
            stream.socket.close()
            until(f"{sender} connects again", lambda: self.connect(sender) or True)
            return "the stream ends"
        self.wait_for_effects(sender, xml, tag)
        seen = [(re.split("[@.]", address)[0], summary(stream.received, tag)) for address, stream in self.streams.items()]
        return ", ".join(f"{name}: {what}" for name, what in seen if what) or "nothing"


def summary(received, tag):
    """The error condition or the type of the first stanza with this id, or else its name."""
    found = re.search(rf"<(message|presence|iq)( [^>]*)? id='{tag}'[^>]*?(/>|>.*?</\1>)", received, re.DOTALL)
    if not found:
        return None
    kind = re.match("<[^>]* type='(?!normal)([^']+)", found[0])
    condition = re.search("<([a-z-]+) xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'", found[0])
    return (condition or kind or found)[1] + " with an internal element" * ("xmlns='urn:muster:" in found[0])


def start_prosody(servers):
    client_port, component_port, data = free_port(), free_port(), servers.dir / "prosody"
    data.mkdir()
    more = f'component_ports = {{ {component_port} }}\nComponent "{ROOMS}" "muc"\nComponent "{GATEWAY}"\ncomponent_secret = "{SECRET}"'
    servers.prosody(data, client_port, [("ann", PASSWORD), ("ben", PASSWORD)], more)
    until("Prosody listens for components", lambda: listens(component_port))
    return Peers(client_port, component_port, servers.certificate)


def start_muster():
    Path("secret").touch(0o600)
    Path("secret").write_text(SECRET)
    node, port = Node("muster", secret="secret", domain=DOMAIN), free_port()
    node.configure(f'[[listener]]\nkind = "component"\naddress = "127.0.0.1:{port}"')
    node.configure(f'[[component]]\nname = "{GATEWAY}"\nsecret_file = "secret"')
    node.start()
    node.add_user("ann")
    node.add_user("ben")
    return Peers(node.client_port, port)


def compare(prosody, muster):
    differences, failures = 0, []
    for number, (sender, name, xml, *known) in enumerate(CORPUS):
        theirs, ours = (peers.outcome(sender, xml, f"odd-{number}") for peers in (prosody, muster))
        expected, reason = known or (theirs, None)
        if ours != expected:
            failures.append(name)
            reason = f"FAILED, expected {expected}"
        if ours != theirs or ours != expected:
            differences += 1
            print(f"{name}\n  Prosody  {theirs}\n  Muster   {ours}\n  reason   {reason}", flush=True)
    print(f"{len(CORPUS)} stanzas, {differences} differences")
    assert not failures, failures


if __name__ == "__main__":
    with Servers(sys.argv[1]) as servers, contextlib.chdir(servers.dir):
        compare(start_prosody(servers), start_muster())
        until("the log names a refused address", lambda: f"John Doe@{GATEWAY}" in Path("muster.log").read_text())
