"""Two probes a second: each logs in, uploads a file and downloads it. `muster-chaos` provides the users who chat."""

import hashlib
import html
import os
import re
import socket
import ssl
import threading
import time
import urllib.request
from base64 import b64encode
from dataclasses import dataclass

from machines import DOMAIN

INTERVAL = 0.5
# A login or an upload that takes longer counts as failed.
SECONDS_MAX = 2
# Each probe uses the next account. From the second round on, the nodes have its keys in their caches.
ACCOUNTS = 100
PASSWORD = "probe-password"
FILE_BYTES = 20_000
HEADER = f"<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' to='{DOMAIN}' version='1.0'>"


@dataclass
class Probe:
    began: float
    login: bool = False
    upload: bool = False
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
        self.web = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=self.tls))
        self.finished, self.files, self.count = [], {}, 0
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

    def upload(self, stream):
        request = f"<request xmlns='urn:xmpp:http:upload:0' filename='f.bin' size='{FILE_BYTES}' content-type='application/octet-stream'/>"
        slot = exchange(stream, f"<iq type='get' id='u' to='upload.{DOMAIN}'>{request}</iq>", "</slot>")
        put, get = (html.unescape(re.search(f"<{name} url=['\"]([^'\"]*)", slot)[1]) for name in ("put", "get"))
        content = os.urandom(FILE_BYTES)
        self.web.open(urllib.request.Request(put, content, {"Content-Type": "application/octet-stream"}, method="PUT"), timeout=SECONDS_MAX).close()
        self.files[get] = hashlib.sha256(content).digest()
        return get

    def is_intact(self, url, timeout=SECONDS_MAX):
        with self.web.open(url, timeout=timeout) as response:
            return hashlib.sha256(response.read()).digest() == self.files[url]

    def probe(self):
        self.count += 1
        probe = Probe(time.time())
        try:
            with self.log_in(f"probe{self.count % ACCOUNTS}") as stream:
                logged_in = time.time()
                probe.login = logged_in - probe.began <= SECONDS_MAX
                url = self.upload(stream)
                stream.sendall(b"</stream:stream>")
            probe.upload = self.is_intact(url) and time.time() - logged_in <= SECONDS_MAX
        except Exception as error:  # Each way to fail is a failed probe.
            probe.error = repr(error)
        return probe

    def have_succeeded_since(self, moment, seconds):
        """Whether the newest probes of so many seconds have all succeeded, and began after the moment."""
        end = time.time() - SECONDS_MAX
        recent = [probe for probe in self.finished[-100:] if end - seconds <= probe.began <= end]
        return end - seconds > moment and len(recent) >= seconds / INTERVAL and all(probe.login and probe.upload for probe in recent)

    def lost_files(self):
        """The confirmed uploads that cannot be downloaded."""

        def is_lost(url):
            try:
                return not self.is_intact(url, timeout=30)
            except OSError:
                return True

        return list(filter(is_lost, self.files))
