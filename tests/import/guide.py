#!/usr/bin/env python3
"""Follows docs/from-ejabberd.md with its own commands, from ejabberd on MariaDB. Then an app and a back end use both servers.

Usage: guide.py MUSTER PEERS NODE_MODULES   (as root; PEERS is the root of tests/bench/with-peers, and NODE_MODULES has ngx-chat)
"""
import base64
import hmac
import json
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import actions
import commands
import mucsub
from actions import ANN, FAY, appear, archive, chat, join
from comparison import fill
from differences import unnamed
from kit import HANG_SECONDS, PASSWORD, run
from machine import (
    DATABASE_PASSWORD,
    DOMAIN,
    ROOMS,
    EjabberdOnMariadb,
    Muster,
    blocks,
    new_machine,
)
from stage import Stage

JWT_SECRET = b"the secret of the company's token service"


def encode(data):
    return base64.urlsafe_b64encode(data if isinstance(data, bytes) else json.dumps(data).encode()).decode().rstrip("=")


def jwt(jid):
    signed = f"{encode({'alg': 'HS256', 'typ': 'JWT'})}.{encode({'jid': jid, 'exp': int(time.time()) + 600})}"
    return f"{signed}.{encode(hmac.digest(JWT_SECRET, signed.encode(), 'sha256'))}"


def company(machine):
    """The ejabberd of a company: it also accepts JWTs, tells its push gateway the sender and the text, and has a back end."""
    ejabberd = EjabberdOnMariadb(machine)
    machine.run("tee /etc/ejabberd/secret.jwk | install -m 600 /dev/stdin secret.jwk", input=json.dumps({"kty": "oct", "k": encode(JWT_SECRET)}))
    machine.edit(
        ejabberd.CONFIG,
        ("^auth_method: sql$", "auth_method: [jwt, sql]\njwt_key: /etc/ejabberd/secret.jwk"),
        ("^  mod_push: {}$", "  mod_push: {include_sender: true, include_body: true}"),
        ("^      - connected_users_number$", '      - "*"'),
    )
    return ejabberd


def step(machine, heading):
    """Runs the commands of a step in the operator's shell. The database is on the same machine."""
    variable = blocks("from-ejabberd.md", "1. Make a dry run")[0].splitlines()[0]
    script = "\n".join([variable, *blocks("from-ejabberd.md", heading)])
    return machine.run(script.replace(f"db.{DOMAIN}", "127.0.0.1"))


def move(machine, old, new, past):
    machine.run(f"cp {old.CONFIG} .; install -m 600 /dev/stdin mysql.password", input=DATABASE_PASSWORD)
    new.start()
    assert "differences from ejabberd" in step(machine, "1. Make a dry run")
    equivalent = machine.run("cat equivalent.toml")
    assert all(word in equivalent for word in ("websocket_paths", "local_accounts", "mod_mqtt")), equivalent
    assert machine.run("muster user list").split() == [f"admin@{DOMAIN}"]

    step(machine, "2. Carry over the settings")
    new.configure(*blocks("from-ejabberd.md", "2. Carry over the settings", "toml"))
    new.stop()
    new.start()
    step(machine, "3. Keep push notifications")
    step(machine, "5. Import while ejabberd runs")

    with Stage(old, past) as stage:
        appear(stage, "ben")
        stage.send(None, "ben", chat(ANN, "between the runs"))
        stage.ask(None, "ben", "set", archive())
    step(machine, "7. Switch")
    machine.await_end("ejabberd")
    old.start()


def use_app(server, past):
    with Stage(server, past) as stage:
        stage.log_in("an old app sends a password", "ann")
        stage.log_in("a new app sends a JWT", "ben", jwt(f"ben@{DOMAIN}"))
        stage.log_in("the JWT of another user", "cat", jwt(ANN))
        assert [*stage.answers.values()] == [["success"], ["success"], ["not-authorized"]], stage.answers

        stage.clients["ann"].send(f"<iq type='set' id='last'>{archive('<max>1</max><before/>')}</iq>")
        stage.clients["ann"].answer("last")
        assert stage.clients["ann"].take()[0].findtext(".//{*}body") == "between the runs"

        stage.send(None, "ben", chat(FAY, "for the gateway"))
        stage.pushes("push with the text", "phone-of-fay")
        assert "for the gateway" in str(stage.answers["push with the text"]), stage.answers
        if isinstance(server, Muster):
            stage.send("a user creates a room", "ann", join(f"new@{ROOMS}", "ann"))
            assert "error=" in str(stage.answers.pop("a user creates a room"))

    certificate = server.machine.servers.certificate
    session = f"<body xmlns='http://jabber.org/protocol/httpbind' xmlns:xmpp='urn:xmpp:xbosh' xmpp:version='1.0' ver='1.11' rid='1' to='{DOMAIN}' wait='5' hold='1'/>"
    assert b" sid=" in commands.http("POST", f"https://127.0.0.1:{server.web_port}/bosh", session, {"Content-Type": "text/xml"}, certificate)

    environment = {**os.environ, "NODE_PATH": os.path.abspath(sys.argv[3]), "NODE_EXTRA_CA_CERTS": certificate}
    arguments = f"wss://127.0.0.1:{server.web_port}/ws", DOMAIN, "cat", PASSWORD, mucsub.TEAM
    with Stage(server, past) as backstage, ThreadPoolExecutor() as threads:
        library = threads.submit(run, "node", Path(__file__).with_name("ngx-chat.cjs"), *arguments, env=environment, timeout=HANG_SECONDS)
        backstage.serve_discovery(library.done)
    printed = library.result()
    assert "MucSub: true" in printed and "from the library" in printed, printed
    return {**stage.answers, "ngx-chat": printed.splitlines()}


def follow(machine):
    old, new = company(machine), Muster(machine)
    old.start()
    past = fill(old, [actions, mucsub])
    move(machine, old, new, past)

    token = json.loads(step(machine, "Commands"))["secret"]
    theirs, ours = ({**use_app(server, past), **commands.play(server, past, token)} for server in (old, new))
    differences = unnamed(theirs, ours, new.report())
    assert not differences, "\n".join(differences)
    print(f"the guide, ngx-chat and {len(commands.table())} commands: passed")


if __name__ == "__main__":
    with new_machine(*sys.argv[1:3]) as machine:
        follow(machine)
