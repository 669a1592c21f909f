"""Runs Gajim 1.7 and operates its main window. Commands arrive on standard input and events leave on standard output, as JSON lines.

Usage: gajim_driver.py PROFILE CA JID PORT   (the password of a new profile is in the environment variable PASSWORD)
"""
import json
import os
import sys
from pathlib import Path

from gi.repository import Gio, GLib

profile, ca, account, port = sys.argv[1:]
# The same effect as the command that `make up` prints, without a change to the trust store of the system.
Gio.TlsBackend.get_default().set_default_database(Gio.TlsFileDatabase.new(ca))


def report(**event):
    print(json.dumps(event), flush=True)


def start():
    """Adds the account as soon as the main window exists."""
    app = getattr(sys.modules.get("gajim.common"), "app", None)
    if getattr(app, "window", None) is None:
        return GLib.SOURCE_CONTINUE
    from nbxmpp.const import ConnectionProtocol, ConnectionType

    from gajim.common import ged

    def on_message(event):
        encrypted = event.additional_data.get_value("encrypted", "name") == "OMEMO"
        # A message without text only carries keys.
        if event.msgtxt:
            report(event="message", text=event.msgtxt, encrypted=encrypted)

    def on_signed_in(_event):
        report(event="signed-in")

    def on_roster(_event):
        for jid, item in app.get_client(account).get_module("Roster").iter():
            report(event="contact", jid=str(jid), name=item.name, groups=sorted(item.groups))

    app.settings.set("use_keyring", False)
    for name in ("roster-received", "roster-push"):
        app.ged.register_event_handler(name, ged.POSTGUI, on_roster)
    app.ged.register_event_handler("signed-in", ged.POSTGUI, on_signed_in)
    for name in ("message-received", "gc-message-received", "mam-message-received"):
        app.ged.register_event_handler(name, ged.POSTGUI, on_message)
    host = (f"127.0.0.1:{port}", ConnectionProtocol.TCP, ConnectionType.START_TLS)
    if account not in app.settings.get_accounts():
        app.app.create_account(account, *account.split("@"), os.environ["PASSWORD"], None, host)
        app.app.enable_account(account)
    GLib.timeout_add(200, report_dialogs, app, set())
    commands = os.fdopen(0, "rb", buffering=0)
    GLib.io_add_watch(0, GLib.PRIORITY_DEFAULT, GLib.IO_IN | GLib.IO_HUP, lambda *_: read(app, commands))
    return GLib.SOURCE_REMOVE


def report_dialogs(app, known):
    """Reports each further window once, such as a request for a password or a warning about a certificate."""
    from gi.repository import Gtk

    for window in set(Gtk.Window.list_toplevels()) - known - {app.window}:
        # A new profile opens the wizard before its account is added.
        is_dialog = type(window).__name__ not in ("AccountWizard", "GtkTrayIcon")
        if is_dialog and window.is_visible() and window.get_window_type() == Gtk.WindowType.TOPLEVEL:
            known.add(window)
            report(event="dialog", name=type(window).__name__, title=window.get_title())
    return GLib.SOURCE_CONTINUE


def read(app, commands):
    line = commands.readline()
    if not line:
        os._exit(0)
    command = json.loads(line)
    if command == "quit":
        app.app.start_shutdown(message="")
        return GLib.SOURCE_REMOVE
    # A command is tried until Gajim is ready for it.
    GLib.timeout_add(100, lambda: not perform(app, **command))
    return GLib.SOURCE_CONTINUE


def perform(app, to, text=None, file=None):
    """Sends a text or a file with OMEMO. Returns False if Gajim lacks the connection or the keys."""
    from nbxmpp.protocol import JID

    client = app.get_client(account)
    if not client.state.is_available or file and not client.get_module("HTTPUpload").available:
        return False
    is_room = "@conference." in to
    contact = client.get_module("Contacts").get_contact(JID.from_string(to), groupchat=is_room)
    omemo = client.get_module("OMEMO")
    if is_room and not contact.is_joined:
        return False
    others = omemo.backend.get_muc_members(to) if is_room else [to]
    if not others or any(omemo.are_keys_missing(jid) for jid in others):
        return False
    contact.settings.set("encryption", "OMEMO")
    if is_room:
        app.window.select_chat(account, contact.jid)
    else:
        app.window.add_chat(account, contact.jid, "contact", select=True)
    if file:
        client.get_module("HTTPUpload").send_file(contact, Path(file))
        return True
    entry = app.window.get_chat_stack().get_message_input()
    entry.get_buffer().set_text(text)
    app.window.get_chat_stack()._on_send_message()
    if entry.get_text():
        return False
    # The server handles stanzas in order, so it has the message when it answers.
    client.connection.get_module("Ping").ping(account.split("@")[1], callback=on_answer, user_data=text)
    return True


def on_answer(task):
    report(event="sent", sent=task.get_user_data())


GLib.timeout_add(100, start)
# Gajim refuses to run as root, which tests in containers are.
if os.geteuid() == 0:
    os.geteuid = lambda: 65534
sys.argv = ["gajim", "--config-path", profile, "--loglevel", "gajim.p.omemo=INFO,gajim.client=INFO,gajim.c.preview=INFO"]
from gajim.gajim import main  # noqa: E402

main()
