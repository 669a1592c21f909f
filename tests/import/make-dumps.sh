#!/bin/bash
# Writes the dumps in this directory. Prosody and ejabberd copy their own data from the archives into PostgreSQL and MariaDB.
# Needs root, free ports 15432 and 13306, and these Debian packages: postgresql mariadb-server prosody lua-dbi-postgresql
# lua-dbi-mysql ejabberd erlang-p1-pgsql erlang-p1-mysql.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
trap 'kill $(jobs -p); wait; rm -rf "$work"' EXIT
cd "$work"
chmod 777 .
tar -xf "$here/prosody-files.tar.gz"
tar -xf "$here/ejabberd-mnesia.tar.gz"
PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
export PGHOST=127.0.0.1 PGPORT=15432 PGUSER=xmpp
postgres() { setpriv --reuid postgres --regid postgres --clear-groups "$@"; }
maria() { mariadb --no-defaults -S maria.sock "$@"; }

postgres initdb -A trust -U xmpp -E UTF8 --no-sync pg >/dev/null
setpriv --reuid postgres --regid postgres --clear-groups postgres -D pg -k "$work" -F 2>pg.log &
mariadb-install-db --no-defaults --datadir="$work/maria" --skip-test-db >/dev/null 2>&1
mariadbd --no-defaults --user=root --datadir="$work/maria" --socket="$work/maria.sock" --bind-address=127.0.0.1 --port=13306 2>maria.log &
until pg_isready -q && maria -e '' 2>/dev/null; do sleep 0.2; done
maria -e "CREATE USER xmpp@localhost IDENTIFIED BY 'xmpp'; GRANT ALL ON *.* TO xmpp@localhost"
for name in prosody ejabberd; do
  createdb $name
  maria -e "CREATE DATABASE $name CHARACTER SET utf8mb4"
done

for driver in PostgreSQL:15432 MySQL:13306; do
  cat >migrator.cfg.lua <<LUA
local users = { "accounts", "account_details", "archive-archive", "archive_prefs", "blocklist", "offline-archive", "pep-pubsub",
  "private", "roster", "tombstones" }
input { type = "internal", path = "$work/prosody-files", hosts = {
  ["harbour.example"] = users, ["island.example"] = users,
  ["conference.harbour.example"] = { "config", "muc_log-archive", "persistent", "state" },
  ["pubsub.harbour.example"] = { "pubsub_nodes", "pubsub_news-archive" },
  ["upload.harbour.example"] = { "uploads-archive" } } }
output { type = "sql", driver = "${driver%:*}", host = "127.0.0.1", port = ${driver#*:}, database = "prosody", username = "xmpp", password = "xmpp" }
LUA
  prosody-migrator --config="$work/migrator.cfg.lua" --root --keep-going input output
done

psql -q -f /usr/share/ejabberd/sql/pg.new.sql ejabberd
maria ejabberd </usr/share/ejabberd/sql/mysql.new.sql
for driver in pgsql:15432 mysql:13306; do
  cat >ejabberd.yml <<YAML
hosts: [harbour.example, island.example]
loglevel: error
new_sql_schema: true
sql_type: ${driver%:*}
sql_server: 127.0.0.1
sql_port: ${driver#*:}
sql_database: ejabberd
sql_username: xmpp
sql_password: xmpp
sql_pool_size: 1
auth_password_format: scram
modules: { mod_caps: {}, mod_disco: {}, mod_last: {}, mod_mam: {}, mod_muc: {}, mod_offline: {}, mod_privacy: {}, mod_private: {},
  mod_pubsub: { plugins: [flat, pep] }, mod_roster: {}, mod_shared_roster: {}, mod_vcard: {} }
YAML
  # Mnesia reads the text as UTF-8 and then takes one byte of each character.
  iconv -f latin1 -t utf8 ejabberd-mnesia/ejabberd.dump >ejabberd.dump
  EJABBERD_CONFIG_PATH=ejabberd.yml EJABBERD_LOG_PATH=ejabberd.log ERL_LIBS=$(echo /usr/lib/*-linux-gnu) \
    erl -noshell +S 1 +sbwt none -mnesia dir "\"mnesia-${driver%:*}\"" -eval '
      {ok, _} = application:ensure_all_started(ejabberd),
      {ok, [_ | Records]} = file:consult("ejabberd.dump"),
      [mnesia:dirty_write(Record) || Record <- Records],
      [begin ejabberd_sql_sup:start(Host), ejd2sql:export(Host, binary_to_list(Host) ++ ".sql") end || Host <- ejabberd_option:hosts()],
      halt().'
  # ejabberd writes backslash escapes for every database.
  case $driver in
    pgsql*) cat ./*.example.sql | PGOPTIONS='-c standard_conforming_strings=off -c escape_string_warning=off' psql -q -v ON_ERROR_STOP=1 ejabberd ;;
    mysql*) cat ./*.example.sql | maria --default-character-set=utf8mb4 ejabberd ;;
  esac
  rm ./*.example.sql
done

for name in prosody ejabberd; do
  pg_dump --no-owner $name | gzip -9n >"$here/$name-postgres.sql.gz"
  mariadb-dump --no-defaults -S maria.sock --skip-dump-date $name | gzip -9n >"$here/$name-mariadb.sql.gz"
done
