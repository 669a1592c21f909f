"""Plays the actions of users at one server, and records what each user gets."""
import contextlib
import re
import xml.etree.ElementTree as ET
from datetime import datetime

from answers import lines
from kit import PASSWORD, Stream
from machine import DOMAIN, GATEWAY, GATEWAY_SECRET

DISCO = "http://jabber.org/protocol/disco#info"
# This time without a notification means that the server sends none.
PUSH_SECONDS = 30


class Connection:
    """Parses the stanzas of a stream that has logged in."""

    def __init__(self, stream, address):
        self.socket, self.address, self.stanzas, self.depth = stream.socket, address, [], 0
        self.parser = ET.XMLPullParser(["start", "end"])
        self.parser.feed(f"<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'>{stream.received}".encode())

    def send(self, xml):
        self.socket.sendall(xml.encode())

    def read_until(self, holds):
        while True:
            for event, element in self.parser.read_events():
                self.depth += 1 if event == "start" else -1
                if event == "end" and self.depth == 1:
                    self.stanzas.append(element)
            if holds():
                return
            data = self.socket.recv(65536)
            assert data, f"the connection of {self.address} has ended: {[ET.tostring(it) for it in self.stanzas]}"
            self.parser.feed(data)

    def answer(self, id):
        is_answer = lambda stanza: stanza.get("id") == id and stanza.get("type") in ("result", "error")
        self.read_until(lambda: any(map(is_answer, self.stanzas)))
        return next(filter(is_answer, self.stanzas))

    def first(self, path):
        """Waits for a stanza that has this path."""
        matches = lambda: [stanza for stanza in self.stanzas if stanza.find(path) is not None]
        self.read_until(matches)
        return matches()[0]

    def round_trip(self, to):
        self.send(f"<iq type='get' id='wait' from='{self.address}' to='{to}'><query xmlns='{DISCO}'/></iq>")
        self.stanzas.remove(self.answer("wait"))

    def take(self):
        stanzas, self.stanzas = self.stanzas, []
        return stanzas


class Stage:
    """`answers` has the lines that the users got, by the name of the action. `past` is the stage that has filled the old server."""

    def __init__(self, server, past=None):
        self.server, self.past, self.answers, self.clients, self.ids = server, past, {}, {}, set()
        self.start = datetime.now().astimezone()
        stream = Stream(server.gateway_port)
        stream.handshake(GATEWAY, GATEWAY_SECRET)
        stream.exchange("", "<handshake ?(/>|></handshake>)")
        self.gateway = Connection(stream, GATEWAY)

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        for name in [] if failure else list(self.clients):
            self.log_out(name)
        self.gateway.socket.close()
        self.end = datetime.now().astimezone()

    def log_in(self, action, name, password=PASSWORD):
        stream = Stream(self.server.port)
        try:
            stream.log_in(name, DOMAIN, password, self.server.machine.servers.certificate, "phone")
        except RuntimeError as error:
            return self.note(action, re.search("<failure[^>]*><([a-z-]+)", str(error))[1])
        self.clients[name] = Connection(stream, f"{name}@{DOMAIN}/phone")
        self.note(action, "success")

    def log_out(self, name, last_words=""):
        self.clients[name].send(f"{last_words}</stream:stream>")
        self.await_end(name)

    def await_end(self, name):
        client = self.clients.pop(name)
        with contextlib.closing(client.socket), contextlib.suppress(ConnectionError):
            while client.socket.recv(65536):
                pass
        self.settle(DOMAIN)

    def ask(self, action, name, kind, payload, to=None):
        """Sends a request, and returns its answer."""
        client = self.clients[name]
        client.send(f"<iq type='{kind}' id='ask'{f" to='{to}'" if to else ""}>{payload}</iq>")
        answer = client.answer("ask")
        # ejabberd drops a request that reaches a room while its process ends.
        self.record(action, name, to.partition("@")[2] if "<destroy" in payload else to)
        return answer

    def send(self, action, name, xml):
        self.clients[name].send(xml)
        to = re.match("<[^>]* to='([^'/]+)", xml)
        self.record(action, name, to and to[1])

    def record(self, action, name, to):
        """Records the effects of a stanza. An action without a name only prepares others, and must succeed."""
        self.clients[name].round_trip(to or DOMAIN)
        received = self.settle(to or DOMAIN)
        errors = [ET.tostring(stanza) for _, stanza in received if stanza.get("type") == "error"]
        assert action or not errors, errors
        self.note(action, *lines(received, self.past))

    def settle(self, to):
        """Waits until each client has all that `to` and the accounts have sent, and returns those stanzas with their receivers."""
        for target in (to, None):
            for client in self.clients.values():
                client.round_trip(target or client.address.split("/")[0])
        received = [(name, stanza) for name, client in sorted(self.clients.items()) for stanza in client.take()]
        self.ids |= {element.get("id") for _, stanza in received for element in stanza.iter()}
        return received

    def pushes(self, action, node):
        """Waits for a notification with this node at the gateway, and records it."""
        self.gateway.socket.settimeout(PUSH_SECONDS)
        try:
            self.note(action, *lines([("gateway", self.gateway.first(f".//{{*}}publish[@node='{node}']"))], self.past))
        except TimeoutError:
            self.note(action, "no notification")
        for stanza in self.gateway.take():
            self.gateway.send(f"<iq type='result' id='{stanza.get('id')}' from='{GATEWAY}' to='{stanza.get('from')}'/>")

    def serve_discovery(self, has_ended):
        """Answers the requests to the gateway until `has_ended` returns true."""
        self.gateway.socket.settimeout(0.1)
        while not has_ended():
            with contextlib.suppress(TimeoutError):
                self.gateway.first(f"{{{DISCO}}}query")
            for stanza in self.gateway.take():
                info = f"<query xmlns='{DISCO}'><identity category='pubsub' type='push'/></query>"
                self.gateway.send(f"<iq type='result' id='{stanza.get('id')}' from='{GATEWAY}' to='{stanza.get('from')}'>{info}</iq>")

    def note(self, action, *answers):
        assert action not in self.answers, f"two actions have the name {action}"
        if action:
            self.answers[action] = list(answers)
