"""Two servers without a common authority trust each other's certificates, because DNS names them (DANE). Dialback is off.

Usage: dane.py MUSTER DIR PORT   (the binary, a folder for both, and the first port)
"""

import asyncio
import hashlib
import os
import socket
import struct
import subprocess
import sys
import threading
from pathlib import Path

from federation import Person
from slix import WAIT

SRV, TLSA = 33, 52
AUTHENTIC = 0x85A0


class Names:
    """A name server that says that DNSSEC protects all it says."""

    def __init__(self):
        self.records = {}
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind(("127.0.0.1", 0))
        self.address = "127.0.0.1:%d" % self.socket.getsockname()[1]
        threading.Thread(target=self.answer, daemon=True).start()

    def answer(self):
        while True:
            query, peer = self.socket.recvfrom(4096)
            labels, at = [], 12
            while query[at]:
                labels.append(query[at + 1 : at + 1 + query[at]].decode().lower())
                at += 1 + query[at]
            question = query[12 : at + 5]
            kind = struct.unpack(">H", query[at + 1 : at + 3])[0]
            data = self.records.get((".".join(labels), kind))
            answer = query[:2] + struct.pack(">5H", AUTHENTIC, 1, bool(data), 0, 0) + question
            if data:
                answer += struct.pack(">3HIH", 0xC00C, kind, 1, 60, len(data)) + data
            self.socket.sendto(answer, peer)

    def serve(self, domain, port):
        host = b"\x09localhost\x00"
        self.records[f"_xmpp-server._tcp.{domain}", SRV] = struct.pack(">3H", 1, 1, port) + host

    def pin(self, port, certificate):
        """Names the certificate of a server: usage 3 (its own), selector 0 (all of it), SHA-256."""
        self.records[f"_{port}._tcp.localhost", TLSA] = b"\x03\x00\x01" + hashlib.sha256(certificate).digest()


def certificate(folder):
    pem = (folder / "server.pem").read_text()
    return subprocess.run(["openssl", "x509", "-outform", "der"], input=pem.encode(), check=True, capture_output=True).stdout


async def main(muster, folder, port):
    names, people = Names(), []
    environment = {
        "MUSTER_FEDERATION__DNS": "true",
        "MUSTER_FEDERATION__CERTIFICATES": "required",
        "MUSTER_FEDERATION__NAME_SERVER": names.address,
        "MUSTER_FEDERATION__PRIVATE_NETWORKS": '["127.0.0.0/8"]',
    }
    ports = {"a.example": port, "b.example": port + 100}
    try:
        for domain, first in ports.items():
            names.serve(domain, first + 7)
            order = ["--nodes", "1", "--domain", domain, "--dir", folder / domain, "--port", str(first), "--detach"]
            subprocess.run([muster, "up", *order], env=os.environ | environment, check=True, stdout=subprocess.DEVNULL)
            people.append(Person(folder / domain, "romeo", first, "a"))
        one, other = people
        for person in people:
            await person.start()
        names.pin(port + 7, b"another certificate")
        names.pin(port + 107, certificate(folder / "b.example"))
        # The second server does not connect to the first one, whose certificate is not the one that DNS names.
        error = asyncio.ensure_future(other.wait_until("message_error", WAIT))
        await asyncio.sleep(0)
        other.send_message(one.bare, "Who's there?", mtype="chat")
        text = (await error)["error"]["text"]
        assert "a.example" in text, text

        # The first server connects. The second one accepts it, because DNS names its certificate now.
        names.pin(port + 7, certificate(folder / "a.example"))
        one.send_message(other.bare, "It is I.", mtype="chat")
        await other.hears("It is I.")
        other.send_message(one.bare, "Come in.", mtype="chat")
        await one.hears("Come in.")
        print("DANE: passed")
    finally:
        for domain in ports:
            subprocess.run([muster, "down", "--dir", folder / domain], check=False, stdout=subprocess.DEVNULL)


asyncio.run(main(sys.argv[1], Path(sys.argv[2]), int(sys.argv[3])))
