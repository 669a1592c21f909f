"""Users change their data on Muster, and the old server gets these changes with the commands of docs/import.md, "Go back"."""
from actions import ANN, BEN, EVE, OMEMO, ROSTER, archive, chat, items, private
from kit import PASSWORD
from machine import DOMAIN, ROOMS, EjabberdOnMariadb, Prosody, blocks
from stage import Stage

NEW_PASSWORD = "a password from the time on Muster"


def change(muster, past):
    muster.machine.run(f"muster user add gus@{DOMAIN}", input=PASSWORD)
    muster.machine.run(f"muster user password {BEN}", input=NEW_PASSWORD)
    with Stage(muster, past) as stage:
        stage.log_in(None, "eve")
        stage.ask(None, "eve", "set", f"<query xmlns='jabber:iq:roster'><item jid='gus@{DOMAIN}' name='Gus'/></query>")
        stage.ask(None, "eve", "set", "<vCard xmlns='vcard-temp'><FN>Eve Adams</FN></vCard>")
        stage.ask(None, "eve", "set", private("<settings xmlns='urn:example:app'><theme>light</theme></settings>"))
        stage.send(None, "eve", chat(f"gus@{DOMAIN}", "welcome"))


def look(server, past):
    """What the manual says that the old server gets, and what it must not lose."""
    with Stage(server, past) as stage:
        stage.log_in("the old password", "ben")
        stage.log_in("the new password", "ben", NEW_PASSWORD)
        for name in ("ann", "eve", "gus"):
            stage.log_in(f"{name} logs in", name)
            stage.ask(f"roster of {name}", name, "get", ROSTER)
            stage.ask(f"private XML of {name}", name, "get", private("<settings xmlns='urn:example:app'/>"))
        for jid in (ANN, EVE):
            stage.ask(f"vCard of {jid}", "ben", "get", "<vCard xmlns='vcard-temp'/>", jid)
        stage.ask("encryption keys", "eve", "get", items(f"{OMEMO}.bundles:4711"), ANN)

        for action, to, filters in (("the archive has each message once", None, {"with": BEN}), ("the archive of a room", f"private@{ROOMS}", {})):
            stage.clients["ann"].send(f"<iq type='set' id='all'{f" to='{to}'" if to else ""}>{archive(**filters)}</iq>")
            stage.clients["ann"].answer("all")
            bodies = [body.text for stanza in stage.clients["ann"].take() for body in stanza.iterfind(".//{*}body")]
            assert bodies, action
            stage.note(action, *bodies)
    return stage.answers


def to_ejabberd(ejabberd):
    machine = ejabberd.machine
    [accounts], [erlang] = (blocks("import.md", "Back to ejabberd", language) for language in ("sh", "erlang"))
    if isinstance(ejabberd, EjabberdOnMariadb):
        erlang = erlang.replace("ejabberd_auth_mnesia", "ejabberd_auth_sql")
    machine.run(accounts)
    ejabberd.debug(erlang)
    machine.run(*blocks("backup.md", "ejabberd"))


def to_prosody(prosody):
    machine = prosody.machine
    prosody.stop()
    machine.edit(prosody.CONFIG, ('^archive_expires_after = "1w"', 'archive_expires_after = "never"'))
    machine.run(*blocks("import.md", "Back to Prosody"))
    machine.run(*blocks("backup.md", "Export to another server"))
    machine.run(*blocks("backup.md", "Prosody"))
    prosody.start()


def follow(old, muster, past):
    change(muster, past)
    ours = look(muster, past)
    muster.stop()
    (to_prosody if isinstance(old, Prosody) else to_ejabberd)(old)
    theirs = look(old, past)
    if not isinstance(old, Prosody):
        # The manual says that ejabberd forgets sent requests.
        ours["roster of eve"] = [line.replace("ask=subscribe ", "") for line in ours["roster of eve"]]
    differences = {action: (theirs[action], answer) for action, answer in ours.items() if theirs[action] != answer}
    assert not differences, differences
    print(f"the way back: {len(ours)} equal answers")
