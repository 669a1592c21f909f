"""Three nodes follow a shared block list that Prosody publishes, and refuse the users of Prosody who are on it.

Usage: block_lists.py MUSTER
"""

import getpass
import hashlib
import os
import signal
from pathlib import Path

from kit import HTTP, PASSWORD, Node, Stream, free_port, listens, run, spawn, stop, test_directory, until

OURS, THEIRS, SERVICE, LIST = "muster.example", "prosody.example", "lists.example", "muc_bans_sha256"
PUBSUB = "http://jabber.org/protocol/pubsub"
BASE, DNS, CLIENTS, SERVERS = int(os.environ.get("PORT", 17222)), free_port(), free_port(), free_port()


def muster(*words, node=0):
    return run(Node.program, *words, "--config", f"muster/node-{node}/muster.toml")


def start_prosody():
    """Both servers prove their domains by dialback. Prosody finds the nodes through dnsmasq."""
    records = [f"--srv-host=_xmpp-server._tcp.{name},localhost,{BASE + 10 * node + 7}"
               for node in range(3) for name in (OURS, f"conference.{OURS}")]
    spawn("dns", "/usr/sbin/dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--bind-interfaces",
          "--listen-address=127.0.0.1", f"--user={getpass.getuser()}", f"--port={DNS}", "--local=/example/", *records)
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={THEIRS}", "-keyout", "key", "-out", "certificate")
    here = Path.cwd()
    Path("prosody.lua").write_text(f"""
        run_as_root = true
        data_path = "{here}"
        certificates = "{here}"
        log = {{ info = "*console" }}
        admins = {{ "admin@{THEIRS}" }}
        modules_enabled = {{ "saslauth", "tls", "dialback" }}
        interfaces = {{ "127.0.0.1" }}
        c2s_ports = {{ {CLIENTS} }}
        s2s_ports = {{ {SERVERS} }}
        s2s_secure_auth = false
        pubsub_max_items = 10000
        unbound = {{ resolvconf = false, forward = "127.0.0.1@{DNS}" }}
        ssl = {{ certificate = "{here}/certificate"; key = "{here}/key" }}
        VirtualHost "{THEIRS}"
        Component "{SERVICE}" "pubsub"
        storage = "memory"
    """)
    for name in ("admin", "tybalt", "paris"):
        run("prosodyctl", "--config", here / "prosody.lua", "register", name, THEIRS, PASSWORD)
    prosody = spawn("prosody", "prosody", "--config", here / "prosody.lua", "-F")
    until("Prosody listens", lambda: listens(CLIENTS))
    return prosody


def log_in(name):
    client = Stream(CLIENTS)
    client.log_in(name, THEIRS, PASSWORD, "certificate")
    return client


def item(address):
    report = "<report xmlns='urn:xmpp:reporting:1' reason='urn:xmpp:reporting:spam'/>"
    return f"<item id='{hashlib.sha256(address.encode()).hexdigest()}'>{report}</item>"


def expect(what, listed, nodes=range(3)):
    """Waits until each node refuses exactly these users."""
    def refused(node):
        explain = lambda name: muster("rules", "explain", f"{name}@{THEIRS}", f"juliet@{OURS}", node=node)
        return [name for name in ("tybalt", "paris") if "refuse" in explain(name)]
    until(what, lambda: all(refused(node) == listed for node in nodes))
    print("ok:", what, flush=True)


def scene():
    prosody, admin = start_prosody(), log_in("admin")

    def change(action, content="", namespace=PUBSUB, more=""):
        notify = "notify='true'" if action == "retract" else ""
        request = f"<pubsub xmlns='{namespace}'><{action} node='{LIST}' {notify}>{content}</{action}>{more}</pubsub>"
        answer = admin.exchange(f"<iq type='set' id='c' to='{SERVICE}'>{request}</iq>", "<iq[^>]*/>|</iq>")
        assert "type='result'" in answer, answer

    change("create", more="<configure><x xmlns='jabber:x:data' type='submit'>"
           "<field var='pubsub#max_items'><value>max</value></field></x></configure>")
    for name in ["tybalt", *range(900)]:
        change("publish", item(f"{name}@{THEIRS}"))
    muster("config", "set", f"block_list.xmppbl.service={SERVICE}", f"block_list.xmppbl.node={LIST}")
    muster("rules", "set", Path(__file__).parents[2] / "docs/rules/block-list.toml")
    expect("the existing items are fetched", ["tybalt"])
    for stanza in [f"<message to='juliet@{OURS}' type='chat'><body>Buy!</body></message>",
                   f"<presence to='juliet@{OURS}' type='subscribe'/>",
                   f"<presence to='hall@conference.{OURS}/t'><x xmlns='http://jabber.org/protocol/muc'/></presence>"]:
        log_in("tybalt").exchange("<presence/>" + stanza, "policy-violation")
    change("publish", item(f"paris@{THEIRS}"))
    expect("a publication arrives", ["tybalt", "paris"])
    change("retract", item(f"tybalt@{THEIRS}"))
    expect("a retraction arrives", ["paris"])
    change("purge", namespace=PUBSUB + "#owner")
    expect("a purge arrives", [])

    # One of the nodes is the subscriber.
    for node, (action, listed) in enumerate([("publish", ["tybalt", "paris"]), ("retract", []), ("publish", ["tybalt", "paris"])]):
        os.kill(int(Path(f"muster/node-{node}/pid").read_text()), signal.SIGKILL)
        change(action, item(THEIRS))
        expect(f"a change of a domain arrives while node {node} dies", listed, {0, 1, 2} - {node})
        if node == 2:
            stop(prosody)
        spawn(f"node-{node}", Node.program, "serve", "--config", f"muster/node-{node}/muster.toml")
        until("the node is back", lambda: HTTP.open(f"http://127.0.0.1:{BASE + 10 * node + 58}/ready"))
    expect("a restarted node has the list without Prosody", listed)


with test_directory():
    peers = " ".join(f"{name}=127.0.0.1:{SERVERS}" for name in (THEIRS, SERVICE))
    run(Node.program, "up", "--no-demo", "--nodes", 3, "--domain", OURS, "--dir", "muster", "--port", BASE, "--peers", peers, "--detach")
    try:
        scene()
    finally:
        run(Node.program, "down", "--dir", "muster", check=False)
