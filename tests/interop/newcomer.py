"""An invitation, and what administrators have set, outlive the node that owns the account: it is killed between link and use.

Usage: newcomer.py DIR PORT,PORT,PORT   (the folder of `muster up`; STARTTLS ports of its nodes). Prints the number of the killed node last.
"""

import asyncio
import json
import os
import signal
import sys
import time
import urllib.request
from pathlib import Path

from admin import Admin
from invite import by_web, invite, newcomer
from slix import Client


def owner(folder, port, jid):
    """The number of the node that owns an account."""
    token = (folder / "node-0" / "data" / "admin-token").read_text().strip()
    request = urllib.request.Request(f"http://127.0.0.1:{port + 58}/api/v1/ring?jid={jid}", headers={"Authorization": f"Bearer {token}"})
    return int(json.load(urllib.request.urlopen(request))["owner"].rsplit("-", 1)[1])


async def scene(folder, ports):
    accounts = dict(line.split() for line in (folder / "accounts").read_text().splitlines() if line.strip())
    ca = str(folder / "ca.pem")
    admin_jid, romeo_jid = [next(jid for jid in accounts if jid.startswith(name)) for name in ("admin", "romeo")]
    killed = owner(folder, ports[0], romeo_jid)
    others = [port for number, port in enumerate(ports) if number != killed]
    romeo = Client(romeo_jid + "/survivor", accounts[romeo_jid], others[0], ca)
    admin = Admin(admin_jid + "/survivor", accounts[admin_jid], others[1], ca)
    await asyncio.gather(romeo.start(), admin.start())
    page, _ = await invite(romeo)
    await admin.command("set-motd", motd=["Still here."])
    os.kill(int((folder / f"node-{killed}" / "pid").read_text()), signal.SIGKILL)
    name = "heir" + str(time.time_ns())[-9:]
    page = page.replace(f"localhost:{page.split(':')[2].split('/')[0]}", f"localhost:{others[1] + 58}")
    await by_web(page, name, "queen mab")
    await newcomer(name, "queen mab", others[1], ca, romeo)
    late = Client(f"{name}@{romeo.boundjid.domain}/second", "queen mab", others[0], ca)
    await late.start()
    assert len((await admin.command("get-online-users-list", max_items=["100"]))["onlineuserjids"]) >= 3
    await admin.command("delete-motd")
    await asyncio.gather(*(one.disconnect() for one in (romeo, admin, late)))
    print("an invitation is used, and administration goes on, after kill -9 of the inviter's owner")
    print(killed)


if __name__ == "__main__":
    asyncio.run(scene(Path(sys.argv[1]), [int(port) for port in sys.argv[2].split(",")]))
