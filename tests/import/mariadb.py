#!/usr/bin/env python3
"""`muster import` against a real MariaDB: checks of the connection, and then the cost of a later run.

Run it with tests/bench/with-peers' root, as `make test-long T=import-mariadb` does.
"""

import argparse
import contextlib
import gzip
import json
import os
import sqlite3
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "kit"))
from generate import KEYS
from kit import free_port

HERE = Path(__file__).resolve().parent
NEW_MESSAGES = 1000
SECONDS_MAX = 60
# The start of each table shows the schema, and the newest messages identify the database.
CONSTANT_ROWS_MAX = 10_000
DELETED_MESSAGES = 100
PASSWORD = "s3cret"


class MariaDb:
    """A server whose settings would cut results short and shift times."""

    def __init__(self, root, directory):
        self.root, self.directory = root, directory
        self.inside = [HERE.parent / "bench/with-peers", root, directory, "--"]
        self.socket = directory / "socket"
        self.port = free_port()

    @contextlib.contextmanager
    def running(self):
        certificate = "req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -addext subjectAltName=DNS:localhost"
        files = ["-keyout", self.directory / "key.pem", "-out", self.directory / "cert.pem"]
        subprocess.run(["openssl", *certificate.split(), *files], check=True, capture_output=True)
        common = ["--no-defaults", f"--datadir={self.directory}/data"]
        install = ["mariadb-install-db", *common, "--skip-test-db"]
        subprocess.run([*self.inside, *install], check=True, capture_output=True, cwd=self.directory)
        options = (
            f"--user=root --socket={self.socket} --bind-address=127.0.0.1 --port={self.port} --userstat "
            f"--ssl-ca={self.directory}/cert.pem --ssl-cert={self.directory}/cert.pem --ssl-key={self.directory}/key.pem "
            "--innodb-buffer-pool-size=512M "
            "--innodb-flush-log-at-trx-commit=0 --default-time-zone=+09:00 --net-write-timeout=1"
        )
        command = [*self.inside, "mariadbd", *common, *options.split()]
        server = subprocess.Popen(command, stderr=subprocess.PIPE, text=True, cwd=self.directory)
        try:
            assert any("ready for connections" in line for line in server.stderr), "MariaDB has not started"
            self.sql(
                f"CREATE USER reader@localhost IDENTIFIED BY '{PASSWORD}'; GRANT SELECT ON *.* TO reader@localhost;"
                "SET GLOBAL sql_select_limit = 3"
            )
            yield self
        finally:
            server.kill()
            server.wait()

    def client(self):
        options = ["--no-defaults", "-S", self.socket, "-N", "--unbuffered", "--default-character-set=utf8mb4"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        return subprocess.Popen([*self.inside, "mariadb", *options], cwd=self.directory, **pipes)

    def sql(self, statements):
        client = self.client()
        output, _ = client.communicate(statements if isinstance(statements, bytes) else statements.encode())
        assert client.returncode == 0
        return output.decode()

    def url(self, database, user="reader"):
        return f"mariadb://{user}@localhost:{self.port}/{database}"

    def rows_read(self):
        """The rows that the server has read from the tables of messages since the last call."""
        query = "SELECT coalesce(sum(rows_read), 0) FROM information_schema.table_statistics WHERE table_name = 'archive'"
        return int(self.sql(f"{query}; FLUSH TABLE_STATISTICS"))


class Muster:
    def __init__(self, binary, directory, *domains):
        directory.mkdir()
        self.binary, self.directory = binary, directory
        tables = "".join(f'[[domain]]\nname = "{domain}"\n' for domain in domains)
        (directory / "muster.toml").write_text(f'[node]\ndata = "data"\n[storage]\npath = "muster.db"\n{tables}')

    def run(self, source, *options, password=PASSWORD):
        command = [self.binary, "import", source, "--json", "--config", self.directory / "muster.toml", *options]
        done = subprocess.run(command, capture_output=True, text=True, env=os.environ | {"MYSQL_PWD": password}, check=False)
        assert PASSWORD not in done.stdout + done.stderr
        return done

    def imports(self, source, *options, **keys):
        done = self.run(source, *options, **keys)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def refuses(self, source, reason, **keys):
        done = self.run(source, "--dry-run", **keys)
        assert done.returncode == 65 and reason in done.stderr, done.stderr

    def count(self, collection):
        with contextlib.closing(sqlite3.connect(self.directory / "muster.db")) as store:
            return store.execute("SELECT count(*) FROM fields WHERE collection = ?", [collection]).fetchone()[0]


def same_as_dump(server, binary, name):
    """After the import of a dump, the database has nothing new. The run after that reads no message."""
    dump = server.directory / f"{name}.sql"
    dump.write_bytes(gzip.decompress((HERE / f"{name}-mariadb.sql.gz").read_bytes()))
    server.sql(f"CREATE DATABASE {name}; USE {name};\n".encode() + dump.read_bytes())
    muster = Muster(binary, server.directory / name, "harbour.example", "island.example")
    first = muster.imports(dump, "--accept-data-loss")["counts"]

    live = muster.imports(server.url(name), "--accept-data-loss")["counts"]
    assert live == {kind: {**counts, "new": 0, "unchanged": counts["new"]} for kind, counts in first.items()}, live
    later = muster.imports(server.url(name), "--accept-data-loss")["counts"]
    assert later == {kind: counts for kind, counts in live.items() if kind not in ("archived", "room-message")}, later
    return muster


def connections(server, muster):
    """TLS, the password file, the socket, and users that cannot read everything."""
    url, files = server.url("ejabberd"), server.directory
    (files / "password").write_text(f"{PASSWORD}\r\n")
    trusted = f"sslrootcert={files}/cert.pem"
    by_address = url.replace("localhost", "127.0.0.1")
    muster.imports(f"{url}?{trusted}&password_file={files}/password", "--dry-run", password="")
    muster.imports(f"{by_address}?{trusted}&sslmode=verify-ca", "--dry-run")
    muster.imports(f"mysql://reader:{PASSWORD}@/ejabberd?socket={server.socket}", "--dry-run", password="")
    muster.refuses(f"{url}?sslmode=verify-full", "sslrootcert")
    muster.refuses(f"{by_address}?{trusted}", "sslrootcert")
    muster.refuses(url, "the password", password=f"{PASSWORD}-old")

    server.sql(
        f"CREATE USER partial@localhost IDENTIFIED BY '{PASSWORD}'; GRANT SELECT ON ejabberd.users TO partial@localhost;"
        f"CREATE USER secure@localhost IDENTIFIED BY '{PASSWORD}' REQUIRE SSL; GRANT SELECT ON ejabberd.* TO secure@localhost;"
        f"INSTALL SONAME 'auth_ed25519'; CREATE USER curve@localhost IDENTIFIED VIA ed25519 USING PASSWORD('{PASSWORD}')"
    )
    muster.refuses(server.url("ejabberd", "partial"), "GRANT SELECT")
    muster.refuses(server.url("ejabberd", "curve"), "login method")
    muster.refuses(server.url("ejabberd", "secure"), "sslmode=require")
    secure = server.url("ejabberd", "secure") + f"?sslmode=require&sslcert={files}/cert.pem&sslkey={files}/key.pem"
    muster.imports(secure, "--dry-run")


def deletion_after_dump(server, muster):
    """A run with the URL removes what the dump has brought, and the old server has deleted since."""
    server.sql("DELETE FROM ejabberd.users WHERE username = 'empty'")
    assert muster.imports(server.url("ejabberd"))["counts"]["account"]["removed"] == 1


def messages(first, last, accounts):
    """The statement that archives the messages with these numbers, in the schema without `server_host`."""
    user, peer = (f"concat('user', (seq + {step}) % {accounts})" for step in (0, 1))
    xml = (
        f"concat('<message type=\"chat\" id=\"', md5(seq), '\" from=\"', {peer}, '@bench.example/phone\" to=\"', {user}, "
        "'@bench.example\"><body>the meeting moves to a later day \U0001f686 ', md5(seq), '</body></message>')"
    )
    address = f"concat({peer}, '@bench.example')"
    return (
        "USE bench; INSERT INTO archive (username, timestamp, peer, bare_peer, xml, kind, nick, origin_id) "
        f"SELECT {user}, 1790000000000000 + seq * 10000, {address}, {address}, {xml}, 'chat', '', md5(seq) "
        f"FROM seq_{first}_to_{last};\n"
    )


def later_runs(server, binary, accounts, sizes):
    """The time and the rows of a run with 1,000 new messages, as the archive grows to each size. Its deleted messages lie in all parts."""
    schema = (server.root / "usr/share/ejabberd/sql/mysql.sql").read_text()
    keys = ", ".join(f"'{key}'" for key in KEYS)
    server.sql(
        f"CREATE DATABASE bench; USE bench; {schema}\nDROP INDEX i_text ON archive;"
        "INSERT INTO users (username, type, password, serverkey, salt, iterationcount) "
        f"SELECT concat('user', seq), 2, {keys}, 4096 FROM seq_0_to_{accounts - 1}"
    )
    muster = Muster(binary, server.directory / "bench", "bench.example")

    def run(name, new, removed):
        server.rows_read()
        start = time.monotonic()
        counts = muster.imports(server.url("bench"))["counts"]["archived"]
        seconds, rows = time.monotonic() - start, server.rows_read()
        print(f"{name}: {new:,} new and {removed} deleted messages, {seconds:.1f} s, {rows:,} rows or index entries read", flush=True)
        assert (counts["new"], counts["unchanged"], counts["removed"]) == (new, 0, removed), counts
        return seconds, rows

    stored = deleted = 0
    for size in sizes:
        # The transaction of one message stays open during the long run.
        late = server.client()
        late.stdin.write(f"BEGIN; {messages(size, size, accounts)} SELECT 'open';\n".encode())
        late.stdin.flush()
        assert late.stdout.readline() == b"open\n"
        old = size - NEW_MESSAGES
        for first in range(stored + 1, old + 1, 500_000):
            server.sql(messages(first, min(first + 499_999, old), accounts))
        run("long run", old - stored, 0)

        late.communicate(b"COMMIT;")
        server.sql(messages(old + 1, size - 1, accounts))
        numbers = [stored + (old - stored) * (it + 1) // DELETED_MESSAGES - it for it in range(DELETED_MESSAGES)]
        times = ", ".join(str(1790000000000000 + number * 10000) for number in numbers)
        server.sql(f"DELETE FROM bench.archive WHERE timestamp IN ({times})")
        deleted += DELETED_MESSAGES
        seconds, rows = run(f"last run at {size:,} messages", NEW_MESSAGES, DELETED_MESSAGES)
        # The database sums up one index, and then reads the ids of the archives that have lost messages.
        ids_max = size + 2 * DELETED_MESSAGES * (size // accounts + 5)
        assert seconds < SECONDS_MAX and rows < NEW_MESSAGES + CONSTANT_ROWS_MAX + ids_max
        # The index has a field for each message, and two for each archive.
        assert muster.count("archive-ids") == size - deleted + 2 * accounts
        stored = size


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("muster", type=Path)
    parser.add_argument("root", type=Path, help="the root with the peers")
    parser.add_argument("--accounts", type=int, default=10_000)
    parser.add_argument("--messages", type=int, nargs="+", default=[100_000, 10_000_000])
    parser.add_argument("--directory", default="/var/tmp", help="the place for the database and the store")
    args = parser.parse_args()

    binary = args.muster.resolve()
    with (
        tempfile.TemporaryDirectory(prefix="import-mariadb-", dir=args.directory) as directory,
        MariaDb(args.root.resolve(), Path(directory)).running() as server,
    ):
        same_as_dump(server, binary, "prosody")
        muster = same_as_dump(server, binary, "ejabberd")
        connections(server, muster)
        deletion_after_dump(server, muster)
        later_runs(server, binary, args.accounts, args.messages)


if __name__ == "__main__":
    sys.exit(main())
