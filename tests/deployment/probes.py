"""Two probes a second: each logs in and renames a contact, which needs the store. `muster-chaos` provides the users who chat."""

import html
import http.client
import re
import socket
import ssl
import threading
import time
from base64 import b64encode
from dataclasses import dataclass

from machines import BUCKET, DOMAIN

INTERVAL = 0.5
# A login or a change that takes longer counts as failed.
SECONDS_MAX = 2
# Each probe uses the next account. From the second round on, the nodes have its keys in their caches.
ACCOUNTS = 100
PASSWORD = "probe-password"
HEADER = f"<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' to='{DOMAIN}' version='1.0'>"


@dataclass
class Probe:
    began: float
    login: bool = False
    change: bool = False
    error: str = ""


def exchange(stream, request, end):
    stream.sendall(request.encode())
    answer = ""
    while not re.search(end, answer):
        received = stream.recv(65536)
        if not received or b"<failure" in received or b"<error" in received:
            raise ConnectionError(f"refused: {received[:200]}")
        answer += received.decode()
    return answer


class Probes:
    def __init__(self, certificates):
        self.tls = ssl.create_default_context(cafile=certificates)
        self.finished, self.count = [], 0
        self.stopped = threading.Event()

    def start(self):
        def repeat():
            due = time.time()
            while not self.stopped.wait(max(0, due - time.time())):
                threading.Thread(target=lambda: self.finished.append(self.probe()), daemon=True).start()
                due += INTERVAL

        threading.Thread(target=repeat, daemon=True).start()

    def log_in(self, name, password=PASSWORD):
        stream = self.tls.wrap_socket(socket.create_connection((DOMAIN, 5223), SECONDS_MAX), server_hostname=DOMAIN)
        exchange(stream, HEADER, "</stream:features>")
        plain = b64encode(f"\0{name}\0{password}".encode()).decode()
        exchange(stream, f"<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='PLAIN'>{plain}</auth>", "<success")
        exchange(stream, HEADER, "</stream:features>")
        exchange(stream, "<iq type='set' id='b'><bind xmlns='urn:ietf:params:xml:ns:xmpp-bind'/></iq>", "</iq>")
        exchange(stream, "<iq type='get' id='r'><query xmlns='jabber:iq:roster'/></iq>", "jabber:iq:roster")
        return stream

    def get(self, host, path):
        connection = http.client.HTTPSConnection(host, timeout=20, context=self.tls)
        connection.request("GET", path)
        return connection.getresponse()

    def check_uploads(self):
        """An upload goes to the bucket, and its link leads there through the load balancer."""
        request = "<request xmlns='urn:xmpp:http:upload:0' filename='f.bin' size='100'/>"
        with self.log_in("probe0") as stream:
            slot = exchange(stream, f"<iq type='get' id='u' to='upload.{DOMAIN}'>{request}</iq>", "</slot>")
        put, get = (html.unescape(re.search(f"<{name} url=['\"]([^'\"]*)", slot)[1]) for name in ("put", "get"))
        location = self.get(*re.match("https://([^/]*)(.*)", get).groups()).getheader("Location", "")
        assert put.startswith(BUCKET) and location.startswith(BUCKET), (put, location)

    def probe(self):
        self.count += 1
        probe = Probe(time.time())
        try:
            with self.log_in(f"probe{self.count % ACCOUNTS}") as stream:
                logged_in = time.time()
                probe.login = logged_in - probe.began <= SECONDS_MAX
                contact = f"<item jid='contact@{DOMAIN}' name='{probe.began}'/>"
                exchange(stream, f"<iq type='set' id='change'><query xmlns='jabber:iq:roster'>{contact}</query></iq>", "id=.change")
                stream.sendall(b"</stream:stream>")
            probe.change = time.time() - logged_in <= SECONDS_MAX
        except Exception as error:  # Each way to fail is a failed probe.
            probe.error = repr(error)
        return probe

    def have_succeeded_since(self, moment, seconds):
        """Whether the newest probes of so many seconds have all succeeded, and began after the moment."""
        end = time.time() - SECONDS_MAX
        recent = [probe for probe in self.finished[-100:] if end - seconds <= probe.began <= end]
        return end - seconds > moment and len(recent) >= seconds / INTERVAL and all(probe.login and probe.change for probe in recent)
