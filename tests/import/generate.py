#!/usr/bin/env python3
"""Writes a large source for an import benchmark: accounts with rosters, and their archived messages.

The accounts are user0@DOMAIN, user1@DOMAIN and so on, with the password "secret" as SCRAM-SHA-1 keys.
Messages are in the order of a real server: by time in a table, and by account in files.
"""
import argparse
import base64
import hashlib
import hmac
import json
import pathlib
import sqlite3
import time

CONTACTS = 10
SALT, ITERATIONS = b"0109c288-87e9-44da-bf19-fcde09378ced", 4096
SALTED = hashlib.pbkdf2_hmac("sha1", b"secret", SALT, ITERATIONS)
STORED_KEY = hashlib.sha1(hmac.digest(SALTED, b"Client Key", "sha1")).digest()
SERVER_KEY = hmac.digest(SALTED, b"Server Key", "sha1")
KEYS = [base64.b64encode(part).decode() for part in (STORED_KEY, SERVER_KEY, SALT)]
WORDS = "the meeting moves to a later day because half of us are still on the train and nobody has read the notes".split()


class Data:
    """Message number N belongs to account N modulo the number of accounts. More messages only add later ones."""

    def __init__(self, domain, accounts, messages, start):
        self.domain, self.accounts, self.messages, self.start = domain, accounts, messages, start

    def jid(self, user):
        return f"user{user % self.accounts}@{self.domain}"

    def contacts(self, user):
        return sorted({self.jid(user + step) for step in range(-CONTACTS // 2, CONTACTS // 2 + 1)} - {self.jid(user)})

    def message(self, number):
        """The user, the id, the time in microseconds, the peer, the sender, the recipient and the body."""
        user, turn = number % self.accounts, number // self.accounts
        key = hashlib.md5(b"%d" % number).hexdigest()[:24]
        own, peer = self.jid(user), self.jid(user + 1 + turn % (CONTACTS // 2))
        sender, recipient = (own, peer) if turn % 2 else (peer, own)
        body = " ".join(WORDS[number % 7:8 + number % 15]) + " " + key[:8]
        return user, key, self.start * 10**6 + number * 10**4, peer, sender + "/phone", recipient, body

    def by_time(self):
        return map(self.message, range(self.messages))

    def of(self, user):
        return map(self.message, range(user, self.messages, self.accounts))


def xml(key, sender, recipient, body):
    return (f"<message xml:lang='en' to='{recipient}' from='{sender}' type='chat' id='{key}' xmlns='jabber:client'>"
            f"<origin-id xmlns='urn:xmpp:sid:0' id='{key}'/><body>{body}</body></message>")


def stamp(micros):
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(micros // 10**6))


def prosody_files(data, directory):
    host = directory / "".join(char if char.isalnum() else f"%{ord(char):02x}" for char in data.domain)
    for store in ("accounts", "roster", "archive"):
        (host / store).mkdir(parents=True, exist_ok=True)
    account = (f'return {{\n\t["salt"] = "{SALT.decode()}";\n\t["stored_key"] = "{STORED_KEY.hex()}";\n'
               f'\t["server_key"] = "{SERVER_KEY.hex()}";\n\t["iteration_count"] = {ITERATIONS};\n}};\n')
    for user in range(data.accounts):
        (host / f"accounts/user{user}.dat").write_text(account)
        items = (f'\t["{jid}"] = {{\n\t\t["subscription"] = "both";\n\t\t["groups"] = {{}};\n\t}};\n' for jid in data.contacts(user))
        (host / f"roster/user{user}.dat").write_text("return {\n" + "".join(items) + "};\n")
        with open(host / f"archive/user{user}.list", "w") as out:
            for _, key, micros, peer, sender, recipient, body in data.of(user):
                out.write(f'item({{\n\t{{\n\t\t["attr"] = {{\n\t\t\t["xmlns"] = "urn:xmpp:sid:0";\n\t\t\t["id"] = "{key}";\n\t\t}};\n'
                          f'\t\t["name"] = "origin-id";\n\t}};\n\t{{\n\t\t"{body}";\n\t\t["attr"] = {{}};\n\t\t["name"] = "body";\n\t}};\n'
                          f'\t["name"] = "message";\n\t["attr"] = {{\n\t\t["id"] = "{key}";\n\t\t["from"] = "{sender}";\n'
                          f'\t\t["xml:lang"] = "en";\n\t\t["type"] = "chat";\n\t\t["stamp"] = "{stamp(micros)}";\n'
                          f'\t\t["to"] = "{recipient}";\n\t}};\n\t["with"] = "{peer}";\n\t["when"] = {micros // 10**6};\n'
                          f'\t["key"] = "{key}";\n}});\n')


def prosody_sqlite(data, directory):
    (directory / "prosody.sqlite").unlink(missing_ok=True)
    database = sqlite3.connect(directory / "prosody.sqlite")
    database.executescript("""PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF;
        CREATE TABLE prosody (host TEXT, user TEXT, store TEXT, key TEXT, type TEXT, value TEXT);
        CREATE TABLE prosodyarchive (sort_id INTEGER PRIMARY KEY, host TEXT, user TEXT, store TEXT, key TEXT,
            "when" INTEGER, "with" TEXT, type TEXT, value TEXT)""")
    account = [("salt", "string", SALT.decode()), ("stored_key", "string", STORED_KEY.hex()),
               ("server_key", "string", SERVER_KEY.hex()), ("iteration_count", "number", ITERATIONS)]
    item = json.dumps({"subscription": "both", "groups": {}})
    for user in range(data.accounts):
        rows = [("accounts", *row) for row in account] + [("roster", jid, "json", item) for jid in data.contacts(user)]
        database.executemany("INSERT INTO prosody VALUES (?, ?, ?, ?, ?, ?)", [(data.domain, f"user{user}", *row) for row in rows])
    database.executemany("INSERT INTO prosodyarchive VALUES (NULL, ?, ?, 'archive', ?, ?, ?, 'xml', ?)",
                         ((data.domain, f"user{user}", key, micros // 10**6, peer, xml(key, *rest))
                          for user, key, micros, peer, *rest in data.by_time()))
    database.commit()


def ejabberd_sql(data, directory):
    with open(directory / f"{data.domain}.sql", "w") as out:
        out.write("PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n"
                  "CREATE TABLE users (username text, password text, serverkey text, salt text, iterationcount integer);\n"
                  "CREATE TABLE rosterusers (username text, jid text, nick text, subscription text, ask text, askmessage text);\n"
                  "CREATE TABLE archive (username text, timestamp BIGINT, peer text, bare_peer text, xml text, txt text,"
                  " id INTEGER, kind text, nick text);\n")
        for user in range(data.accounts):
            out.write(f"INSERT INTO users VALUES('user{user}','{KEYS[0]}','{KEYS[1]}','{KEYS[2]}',{ITERATIONS});\n")
            out.writelines(f"INSERT INTO rosterusers VALUES('user{user}','{jid}','','B','N','');\n" for jid in data.contacts(user))
        for number, (user, key, micros, peer, sender, recipient, body) in enumerate(data.by_time()):
            text = xml(key, sender, recipient, body).replace("'", "''")
            out.write(f"INSERT INTO archive VALUES('user{user}',{micros},'{peer}','{peer}','{text}','{body}',{number},'chat','');\n")
        out.write("COMMIT;\n")


def ejabberd_mnesia(data, directory):
    def term(jid, resource=",<<>>"):
        return '{<<"' + jid.replace("@", '">>,<<"') + '">>' + resource + "}"

    with open(directory / "ejabberd.dump", "w") as out:
        out.write("{tables,[]}.\n")
        for user in range(data.accounts):
            us = term(data.jid(user), "")
            out.write(f'{{passwd,{us},\n    {{scram,<<"{KEYS[0]}">>,<<"{KEYS[1]}">>,<<"{KEYS[2]}">>,sha,{ITERATIONS}}}}}.\n')
            out.writelines(f"{{roster,{us[:-1]},{term(jid)}}},\n    {us},{term(jid)},<<>>,both,none,[],<<>>,[]}}.\n"
                           for jid in data.contacts(user))
        for user, key, micros, peer, sender, recipient, body in data.by_time():
            out.write(f'{{archive_msg,{term(data.jid(user), "")},<<"{micros}">>,\n'
                      f'    {{{micros // 10**12},{micros // 10**6 % 10**6},{micros % 10**6}}},{term(peer)},{term(peer)},\n'
                      f'    {{xmlel,<<"message">>,[{{<<"xml:lang">>,<<"en">>}},{{<<"to">>,<<"{recipient}">>}},\n'
                      f'        {{<<"from">>,<<"{sender}">>}},{{<<"type">>,<<"chat">>}},{{<<"id">>,<<"{key}">>}},\n'
                      f'        {{<<"xmlns">>,<<"jabber:client">>}}],\n'
                      f'        [{{xmlel,<<"origin-id">>,[{{<<"xmlns">>,<<"urn:xmpp:sid:0">>}},{{<<"id">>,<<"{key}">>}}],[]}},\n'
                      f'         {{xmlel,<<"body">>,[],[{{xmlcdata,<<"{body}">>}}]}}]}},\n    <<>>,chat}}.\n')


def xep0227(data, directory):
    with open(directory / "export.xml", "w") as out:
        out.write(f"<server-data xmlns='urn:xmpp:pie:0'><host jid='{data.domain}'>\n")
        for user in range(data.accounts):
            items = "".join(f"<item jid='{jid}' subscription='both'/>" for jid in data.contacts(user))
            out.write(f"<user name='user{user}'><scram-credentials xmlns='urn:xmpp:pie:0#scram' mechanism='SCRAM-SHA-1'>"
                      f"<stored-key>{KEYS[0]}</stored-key><server-key>{KEYS[1]}</server-key><salt>{KEYS[2]}</salt>"
                      f"<iter-count>{ITERATIONS}</iter-count></scram-credentials><query xmlns='jabber:iq:roster'>{items}</query>"
                      "<archive xmlns='urn:xmpp:pie:0#mam'>\n")
            for _, key, micros, _, *rest in data.of(user):
                out.write(f"<result xmlns='urn:xmpp:mam:2' id='{key}'><forwarded xmlns='urn:xmpp:forward:0'>"
                          f"<delay xmlns='urn:xmpp:delay' stamp='{stamp(micros)}'/>{xml(key, *rest)}</forwarded></result>\n")
            out.write("</archive></user>\n")
        out.write("</host></server-data>\n")


FORMATS = {writer.__name__.replace("_", "-"): writer
           for writer in (prosody_files, prosody_sqlite, ejabberd_sql, ejabberd_mnesia, xep0227)}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("format", choices=FORMATS)
    parser.add_argument("directory", type=pathlib.Path)
    parser.add_argument("--accounts", type=int, default=100_000)
    parser.add_argument("--messages", type=int, default=10_000_000, help="of all accounts together")
    parser.add_argument("--domain", default="bench.example")
    parser.add_argument("--start", type=int, default=(int(time.time()) // 86400 - 14) * 86400,
                        help="the Unix time of the first message; the default is midnight two weeks ago")
    args = parser.parse_args()
    args.directory.mkdir(parents=True, exist_ok=True)
    FORMATS[args.format](Data(args.domain, args.accounts, args.messages, args.start), args.directory)
