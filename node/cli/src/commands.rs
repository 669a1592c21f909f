//! All commands, in the order of the help. A row with `call` is a whole command, which `derived`
//! builds from that operation of the API. Other rows add examples and a confirmation to a
//! handwritten command. The verbs are list, show, add, set and remove.

use serde_json::{Value, json};

use super::output::{elements, text, typed};
use super::{Failure, cluster, diagnostics, doctor, room, rules, site, to_failure, user};
use muster_config::Config;

type Preparation = fn(&mut Value) -> Result<(), Failure>;
type OfflineCall = fn(&Config, &Value) -> Result<Value, Failure>;

/// A command, or a group of commands. In its texts, `{name}` is an argument or a
/// member of the response.
#[derive(Default)]
pub(super) struct Definition {
    /// The words of the command. Fields in capitals follow as positional arguments, and all other
    /// fields are options.
    usage: &'static str,
    pub(super) about: &'static str,
    /// The arguments of each example. A group has none.
    pub(super) examples: Option<&'static [&'static str]>,
    /// The question before a destructive command.
    pub(super) ask: &'static str,
    /// The switch without which the command asks nothing.
    pub(super) ask_if: &'static str,
    /// Whether the command has no result, and refuses `--json`.
    pub(super) text_only: bool,
    /// The operations that a handwritten command offers.
    pub(super) uses: &'static str,
    /// The method and the path of a derived command.
    pub(super) call: &'static str,
    /// Fields that are not sent.
    pub(super) omit: &'static str,
    /// Fields that always have one value, as `field=value`.
    pub(super) fixed: &'static str,
    /// Default values, as `field=value`.
    pub(super) defaults: &'static str,
    /// Other names for arguments, as `field=name`.
    pub(super) rename: &'static str,
    /// The field that is read like a password.
    pub(super) secret: &'static str,
    /// Whether that field is sent only with `--password-file`.
    pub(super) is_secret_optional: bool,
    /// Changes the fields before the call.
    pub(super) prepare: Option<Preparation>,
    /// Works directly in the store if no node runs.
    pub(super) offline: Option<OfflineCall>,
    /// The member of the response that is shown as a table.
    pub(super) list: &'static str,
    /// The columns of that table. Default: all.
    pub(super) columns: &'static str,
    /// The result that is shown if that table has no rows. Default: a note on standard error.
    pub(super) empty: &'static str,
    /// The line for each entry, in place of the table, if the output is no terminal.
    pub(super) piped: &'static str,
    /// The text that is shown in place of the response.
    pub(super) done: &'static str,
    /// Shows the response in a layout of its own.
    pub(super) print: Option<fn(&Value)>,
    /// Advice on standard error, so that a script can take the output.
    pub(super) hint: &'static str,
}

impl Definition {
    pub(super) fn name(&self) -> &'static str {
        self.usage
            .split(char::is_uppercase)
            .next()
            .unwrap_or_default()
            .trim_end()
    }

    pub(super) fn positionals(&self) -> impl Iterator<Item = &'static str> {
        self.usage[self.name().len()..].split_whitespace()
    }
}

/// The help for the parameters in paths.
pub(super) const PATH_PARAMETERS: &[(&str, &str)] = &[
    ("jid", "The address of the account"),
    (
        "resource",
        "The resource of the client, which `muster user show` lists",
    ),
    ("contact", "The address of the contact"),
    ("room", "The address of the room"),
    ("domain", "The domain, if there are several"),
    ("group", "The id of the group"),
    (
        "invitation",
        "The token in the link, or the one that `muster invitation list` shows",
    ),
    ("node", "The id of the node"),
    ("site", "The name of the site"),
    ("other", "The name of the other site"),
    ("name", "Its name"),
    ("report", "The id of the report"),
    ("message", "The id of the message in this archive"),
    ("trace", "The id of the trace"),
    (
        "ip",
        "The IP address. An IPv6 address stands for its network of 64 bits",
    ),
];

const IMPORT_REQUESTED: &str =
    "The request is stored. `muster import status` shows its state and its report.";

macro_rules! commands {
    ($($(#[doc = $about:literal])* $usage:literal $([$($example:literal),*])? $($key:ident: $value:expr),*;)*) => {
        std::sync::LazyLock::new(|| vec![$(Definition {
            usage: $usage,
            about: concat!($($about),*),
            $(examples: Some(&[$($example),*]),)?
            $($key: $value,)*
            ..Definition::default()
        }),*])
    };
}

pub(super) static COMMANDS: std::sync::LazyLock<Vec<Definition>> = commands! {
    "init" ["--domain chat.example.org"] text_only: true;
    "join" ["TOKEN", "--rejoin TOKEN"] text_only: true;
    "serve" ["", "--config muster.toml"] text_only: true;
    "check" [""];
    "doctor" ["", "--remote jabber.org --strict"] uses: "POST /cluster/checks";
    "support-bundle" ["", "vienna.tar.gz --site vienna"] uses: "GET /cluster/support-bundle";

    "config";
    "config show" ["", "limits"] uses: "GET /settings";
    "config set" ["upload.file_bytes_max=50MB limits.resume_seconds_max=10m", "domain.accounts.ldap.password_file=ldap.password"]
        uses: "PATCH /settings";
    "config add" ["archive.legal_hold=juliet@example.org", "federation.deny=spam.example,ads.example"] uses: "PATCH /settings";
    "config remove" ["archive.legal_hold=juliet@example.org"] uses: "PATCH /settings";
    "config unset" ["upload.file_bytes_max", "webhook.shop"] uses: "PATCH /settings";
    "config apply" ["cluster.toml --dry-run", "cluster.toml"] uses: "PATCH /settings";
    "config history" [""] uses: "GET /settings/revisions";
    "config undo" ["", "7"] uses: "POST /settings/undo";

    /// Accounts, their passwords and their sessions
    "user";
    /// List accounts. A pipe gets only the addresses
    "user list" ["", "--prefix ju --enabled=false"]
        call: "GET /accounts", list: "accounts", columns: "jid state source last_login site messages",
        piped: "{jid}", offline: Some(user::list);
    /// Show an account with its clients and devices
    "user show JID" ["juliet@example.org"] call: "GET /accounts/{jid}";
    "user add" ["juliet@example.org", "bot@example.org --password-file bot.txt", "romeo@example.org --source ldap"]
        uses: "POST /accounts";
    /// Create an account or change it, and show what has changed. Only --password-file sets a password
    "user apply JID" ["bot@example.org --password-file bot.txt --enabled true", "bot@example.org --enabled false"]
        call: "PUT /accounts/{jid}", secret: "password", is_secret_optional: true, omit: "source subject";
    "user link" ["--to ldap --all --dry-run", "--to oidc --file subjects.txt", "--to local juliet@example.org"]
        uses: "POST /accounts/link";
    "user import" ["accounts.txt"] uses: "POST /accounts/import";
    /// Set the password of an account, read from standard input; its sessions end
    "user password JID" ["juliet@example.org"]
        call: "PATCH /accounts/{jid}", secret: "password", omit: "enabled reason", offline: Some(user::set_password),
        done: "{jid}: has a new password";
    /// Create a link at which a user chooses a new password; it works once, for 24 hours
    "user reset-link JID" ["juliet@example.org"]
        call: "POST /accounts/{jid}/password-link", offline: Some(user::reset_link),
        print: Some(|it| typed(it, user::print_link));
    /// Create such a link, and post it to the webhook that passes it to the user.
    /// The link is not shown
    "user send-reset-link JID" ["juliet@example.org"]
        call: "POST /accounts/{jid}/password-link/send", done: "{jid}: the webhook has accepted a link, valid until {expires}";
    /// Create the link at which an administrator enrols an authenticator app. An earlier
    /// TOTP secret is removed
    "user reset-totp JID" ["juliet@example.org"]
        call: "DELETE /accounts/{jid}/totp", offline: Some(user::reset_totp), ask: "Remove the TOTP secret of {jid}?",
        done: "{jid}: enrols again at this path of the dashboard, until {expires}:\n{path}";
    /// End the sessions of an account, and refuse its logins. Its data and its credentials stay
    "user disable JID" ["juliet@example.org", "juliet@example.org --reason 'The invoice of May is unpaid.'"]
        call: "PATCH /accounts/{jid}", fixed: "enabled=false", omit: "password", done: "{jid}: disabled";
    /// Let a disabled account log in again
    "user enable JID" ["juliet@example.org"]
        call: "PATCH /accounts/{jid}", fixed: "enabled=true", omit: "password reason", done: "{jid}: enabled";
    /// End the sessions of an account, and erase its device passwords, login tokens, push
    /// registrations and open invitations
    "user revoke JID" ["juliet@example.org"]
        call: "DELETE /accounts/{jid}/access", ask: "Revoke the access of all devices of {jid}?",
        done: "{jid}: all devices must log in again. The password is unchanged";
    /// Remove an account and all its data; its sessions end
    "user remove JID" ["tybalt@example.org"]
        call: "DELETE /accounts/{jid}", offline: Some(user::remove),
        ask: "Remove {jid} with all its contacts, messages and files?", done: "{jid}: removed";
    /// List the accounts that have a session
    "user online" [""] call: "GET /online", list: "accounts";
    /// List the 100 accounts whose clients have the most unacknowledged messages
    "user waiting" [""] call: "GET /cluster/waiting", list: "sessions";
    /// Show the recent logins of an account on all nodes, and the reasons of failures
    "user logins JID" ["juliet@example.org"]
        call: "GET /accounts/{jid}/logins", print: Some(|it| typed(it, diagnostics::print_logins));
    /// Show the profile of an account
    "user profile JID" ["juliet@example.org"] call: "GET /accounts/{jid}/profile";
    /// Replace the names and the mail address in a profile
    "user set-profile JID" ["juliet@example.org --name Juliet"] call: "PUT /accounts/{jid}/profile", done: "{jid}: changed";
    /// Show the presence of up to 1,000 accounts
    "user presence ACCOUNTS" ["juliet@example.org romeo@example.org"] call: "POST /presence/query";
    /// Publish a presence for a user until an expiry, or renew it
    "user set-presence JID" ["juliet@example.org --show dnd --status 'On the phone' --seconds 600", "juliet@example.org --priority -5"]
        call: "PUT /accounts/{jid}/presence", done: "{jid}: the presence is published";
    /// End the published presence of a user
    "user end-presence JID" ["juliet@example.org"]
        call: "DELETE /accounts/{jid}/presence", done: "{jid}: has no published presence";
    /// Send an XMPP request in the name of a user, and show its answer
    "user request JID TYPE PAYLOAD" ["juliet@example.org get '<vCard xmlns=\"vcard-temp\"/>'"]
        call: "POST /accounts/{jid}/requests";
    /// List the shared groups of an account
    "user groups JID" ["juliet@example.org"]
        call: "GET /accounts/{jid}/groups", list: "groups", columns: "id members name role";
    /// List the rooms of which an account is an owner, an administrator or a member
    "user rooms JID" ["juliet@example.org"]
        call: "GET /accounts/{jid}/rooms", list: "rooms", columns: "jid name affiliation through_group site";
    /// End all sessions of an account. Its clients can log in again
    "user disconnect JID" ["juliet@example.org"] call: "DELETE /accounts/{jid}/sessions", done: "{jid}: disconnected";
    /// End the session of one client
    "user end-session JID RESOURCE" ["juliet@example.org balcony"]
        call: "DELETE /accounts/{jid}/sessions/{resource}", done: "{jid}/{resource}: disconnected";
    "user mechanisms" ["example.org", "example.org --update"];

    /// Links with which new users register
    "invitation";
    /// List the invitations that have not expired
    "invitation list" [""] call: "GET /invitations", list: "invitations", columns: "token owner expires name groups used_by";
    /// Create an invitation link for one new user
    "invitation add" ["", "--name benvolio --from juliet@example.org --days 2"]
        call: "POST /invitations", rename: "groups=group", defaults: "days=7", offline: Some(user::invite),
        done: "{page}\n{uri}\nvalid until {expires}";
    /// Revoke an invitation
    "invitation remove INVITATION" ["TOKEN"]
        call: "DELETE /invitations/{invitation}", ask: "Revoke this invitation?", done: "The invitation is revoked.";

    /// The contact list of an account
    "contact";
    /// List the contacts of an account
    "contact list JID" ["juliet@example.org"]
        call: "GET /accounts/{jid}/roster", list: "contacts", columns: "jid name subscription groups";
    /// Add or replace a contact. The contact's own list does not change
    "contact set JID CONTACT" ["juliet@example.org romeo@example.org --name Romeo --subscription both"]
        call: "PUT /accounts/{jid}/roster/{contact}", done: "{contact} is a contact of {jid}";
    /// Remove a contact, and end the subscriptions
    "contact remove JID CONTACT" ["juliet@example.org romeo@example.org"]
        call: "DELETE /accounts/{jid}/roster/{contact}", ask: "Remove {contact} from the contacts of {jid}?",
        done: "{contact} is no longer a contact of {jid}";
    /// List the addresses that an account has blocked
    "contact blocked JID" ["juliet@example.org"] call: "GET /accounts/{jid}/blocks";
    /// Block an address or a domain for an account
    "contact block JID CONTACT" ["juliet@example.org tybalt@example.org"]
        call: "PUT /accounts/{jid}/blocks/{contact}", done: "{jid} blocks {contact}";
    /// End a block
    "contact unblock JID CONTACT" ["juliet@example.org tybalt@example.org"]
        call: "DELETE /accounts/{jid}/blocks/{contact}", done: "{jid} no longer blocks {contact}";

    /// Shared groups, which give their members contacts, rooms and roles
    "group";
    /// List the groups of a domain. A pipe gets the id, the number of members and the name
    "group list" [""]
        call: "GET /groups/{domain}", list: "groups", columns: "id members name role from_directory",
        piped: "{id}\t{members}\t{name}";
    "group show" ["sales"] uses: "GET /groups/{domain}/{id}, GET /groups/{domain}/{id}/members";
    /// Add a group; its members become each other's contacts
    "group add ID" ["sales --name Sales"]
        call: "POST /groups/{domain}", rename: "members_see_each_other=contacts", done: "{id}: added";
    /// Change the settings of a group. Commas separate the entries of a list, and "" removes all
    "group set GROUP" ["sales --contacts false --rooms hall@conference.example.org"]
        call: "PATCH /groups/{domain}/{group}", omit: "id", rename: "members_see_each_other=contacts", done: "{id}: changed";
    /// Remove a group; its members lose its contacts, rooms and role
    "group remove GROUP" ["sales"]
        call: "DELETE /groups/{domain}/{group}", ask: "Remove the group {group}?", done: "{group}: removed";
    "group add-member" ["sales juliet romeo"] uses: "POST /groups/{domain}/{id}/members";
    "group remove-member" ["sales romeo"] uses: "POST /groups/{domain}/{id}/members";

    /// Delivery rules: who may reach whom, and with what
    "rules";
    /// Print the rules of the cluster or of a domain, as a file for `muster rules set`
    "rules list" ["", "--domain example.org"] call: "GET /rules", print: Some(rules::print_file);
    /// Replace a list by the rules of TOML files. A file with `rules = []` removes all
    "rules set FILE" ["wall.toml strangers.toml", "strangers.toml --domain example.org"]
        call: "PUT /rules", rename: "rules=file", prepare: Some(rules::read_files), list: "counters";
    /// Show how often each rule has matched
    "rules counters" [""] call: "GET /rules/counters", list: "counters";
    /// Show which rule decides on a stanza
    "rules explain FROM TO" ["ann@example.org bob@example.org --text 'Buy now'", "ann@example.org bob@example.org --kind room",
        "ann@example.org example.org --namespace urn:example:points"]
        call: "GET /rules/explain", print: Some(|it| typed(it, rules::print_explanation));

    /// Group chats, their settings and their members
    "room";
    /// List all persistent rooms, and the public rooms in use
    "room list" [""] call: "GET /rooms", list: "rooms";
    /// Show a room with its occupants
    "room show ROOM" ["hall@conference.example.org"] call: "GET /rooms/{room}";
    /// Add a persistent room
    "room add ROOM" ["hall@conference.example.org --owner juliet@example.org --members-only"]
        call: "POST /rooms", rename: "jid=room", done: "{jid}: added";
    /// Create a room or change it, and show what has changed. Write a setting as NAME=VALUE, and an
    /// affiliation as ADDRESS=AFFILIATION
    "room apply ROOM" ["hall@conference.example.org --set roomname=Hall membersonly=1 --affiliation juliet@example.org=owner"]
        call: "PUT /rooms/{room}", rename: "values=set affiliations=affiliation", prepare: Some(parse_declaration),
        ask: "Remove all other owners, administrators and members of {room}?", ask_if: "remove_others";
    /// List the settings of a room
    "room settings ROOM" ["hall@conference.example.org"]
        call: "GET /rooms/{room}/configuration", print: Some(|it| typed(it, room::print_settings));
    /// Change settings of a room, each as NAME=VALUE. `muster room settings` lists the names
    "room set ROOM VALUES" ["hall@conference.example.org roomname='The hall' moderatedroom=1"]
        call: "PATCH /rooms/{room}/configuration", prepare: Some(room::parse_settings), done: "{room}: changed";
    /// Remove a room and its messages
    "room remove ROOM" ["hall@conference.example.org"]
        call: "DELETE /rooms/{room}", ask: "Remove {room} with all its messages?", done: "{room}: removed";
    /// List the owners, administrators, members and banned users of a room
    "room affiliations ROOM" ["hall@conference.example.org"] call: "GET /rooms/{room}/affiliations", list: "affiliations",
        columns: "jid affiliation reason";
    /// Make a user an owner, an administrator or a member. `none` ends that, or a ban
    "room set-affiliation ROOM JID AFFILIATION" ["hall@conference.example.org romeo@example.org member"]
        call: "POST /rooms/{room}/affiliations", done: "{jid} has the affiliation {affiliation} in {room}";
    /// List the subscribers of a room (MucSub)
    "room subscribers ROOM" ["hall@conference.example.org"] call: "GET /rooms/{room}/subscribers", list: "subscribers",
        columns: "jid nick nodes";
    /// Subscribe a user, who then writes and gets the room's messages without joining it
    "room subscribe ROOM JID NICK" ["hall@conference.example.org romeo@example.org Romeo --nodes messages --nodes subject"]
        call: "POST /rooms/{room}/subscribers", done: "{jid} is subscribed to {room}";
    /// End the subscription of a user
    "room unsubscribe ROOM CONTACT" ["hall@conference.example.org romeo@example.org"]
        call: "DELETE /rooms/{room}/subscribers/{contact}", done: "{contact} is not subscribed to {room}";
    /// Set the role of an occupant, until the occupant leaves
    "room set-role ROOM NICK ROLE" ["hall@conference.example.org Romeo moderator"]
        call: "POST /rooms/{room}/roles", done: "{nick} has the role {role} in {room}";
    /// Set the subject of a room
    "room subject ROOM SUBJECT" ["hall@conference.example.org Masks"] call: "PUT /rooms/{room}/subject", done: "{room}: changed";
    /// List or search the archived messages of a room
    "room messages ROOM" ["hall@conference.example.org --search feast"]
        call: "GET /rooms/{room}/archive", list: "messages", columns: "archive_id time sender body";
    /// Retract one message for all occupants
    "room retract ROOM MESSAGE" ["hall@conference.example.org 1798465365739000"]
        call: "DELETE /rooms/{room}/archive/{message}", ask: "Retract the message {message}?", done: "{message}: removed";
    /// Remove an occupant, who can join again
    "room kick ROOM NICK" ["hall@conference.example.org Tybalt"]
        call: "POST /rooms/{room}/roles", fixed: "role=none", done: "{nick} was removed from {room}";
    /// Ban a user, or all users of a domain
    "room ban ROOM JID" ["hall@conference.example.org tybalt@example.org --reason Insults"]
        call: "POST /rooms/{room}/affiliations", fixed: "affiliation=outcast", done: "{jid} is banned from {room}";

    /// Send, read and remove messages
    "message";
    /// Send a message to an account or a room
    "message send TO BODY" ["juliet@example.org 'The backup is complete.'"] call: "POST /messages", done: "sent: {id}";
    /// List or search the archived messages of an account
    "message list JID" ["juliet@example.org --with romeo@example.org"]
        call: "GET /accounts/{jid}/archive", list: "messages", columns: "archive_id time from to body";
    /// Show where the messages between an account or a room and another address are,
    /// without their text
    "message status JID CONTACT" ["juliet@example.org romeo@example.org", "hall@conference.example.org romeo@example.org --start 2026-01-31T08:00:00Z"]
        call: "GET /delivery-status/{jid}/{contact}", list: "messages", columns: "time from id state queue error archives explanation",
        hint: "The list has only the messages that an archive or a queue still knows.\n{notes*}";
    /// Remove one message from the archives of both users
    "message remove JID MESSAGE" ["juliet@example.org 1798465365739000"]
        call: "DELETE /accounts/{jid}/archive/{message}", ask: "Remove the message {message}?", done: "{message}: removed";

    /// Hosted domains
    "domain";
    "domain list" [""] uses: "GET /domains";
    "domain show" ["example.net"] uses: "GET /domains/{name}";
    "domain add" ["example.net --admin prince@example.net --accounts-max 100"] uses: "POST /domains";
    "domain set" ["example.net --title Verona", "example.net --unset quota.accounts_max"] uses: "PATCH /domains/{name}";
    "domain suspend" ["example.net", "example.net --reason 'The invoice of May is unpaid.'"]
        uses: "POST /domains/{name}/{action}", ask: "End all sessions of {name}, and refuse its logins and messages?";
    "domain resume" ["example.net"] uses: "POST /domains/{name}/{action}";
    "domain remove" ["example.net --yes"] uses: "DELETE /domains/{name}";

    /// The usage of each domain in a month, for invoices
    "usage";
    /// Show the active accounts, the messages, and the bytes of archives and files
    "usage list" ["", "--month 2027-01 --domain example.net"]
        call: "GET /usage", omit: "format", list: "domains", hint: super::usage::HINT,
        columns: "domain added active_accounts messages archive_bytes file_bytes sampled_at";
    /// Print the same figures as CSV
    "usage csv" ["--month 2027-01"]
        call: "GET /usage", omit: "format limit", list: "domains", hint: super::usage::HINT, print: Some(super::usage::print_csv);

    /// The LDAP directory of a domain
    "directory";
    "directory test" ["juliet --password"];
    "directory status" [""] uses: "GET /directories, GET /directories/{domain}";
    "directory sync" ["", "example.org --full"] uses: "POST /directories/{domain}/sync";
    "directory confirm" [""] uses: "POST /directories/{domain}/confirm";

    /// The certificates of the domains
    "certificate";
    "certificate list" [""] uses: "GET /certificates";
    "certificate renew" ["", "example.org --force"] uses: "POST /certificates/renew";

    /// Tokens with which programs use the HTTP API
    "token";
    /// List the tokens, without their secrets
    "token list" [""] call: "GET /tokens", list: "tokens";
    /// Add a token, and print its secret
    "token add NAME" ["shop --scopes accounts,messages"]
        call: "POST /tokens", done: "{secret}", hint: "The secret of {name} is shown only now. Send it as: Authorization: Bearer SECRET";
    /// Revoke a token permanently
    "token remove NAME" ["shop"] call: "DELETE /tokens/{name}", ask: "Revoke the token {name}?", done: "{name}: removed";

    /// URLs to which the server posts events
    "webhook";
    /// List the webhooks with their state, lag and last error
    "webhook list" [""] call: "GET /webhooks",
        list: "webhooks", columns: "name url journal events addresses state waiting rejected lag_seconds error.at error.text";
    /// Add a webhook, and print its signing secret. `muster config set` changes it later
    "webhook add NAME URL" ["shop https://example.org/hook --events message --addresses bot@example.org"]
        call: "POST /webhooks", omit: "secret", done: "{secret}", hint: "The signing secret of {name} is shown only now.";
    /// Remove a webhook
    "webhook remove NAME" ["shop"] call: "DELETE /webhooks/{name}", ask: "Remove the webhook {name}?",
        done: "{name}: removed";
    /// Send the event `test` to a webhook
    "webhook test NAME" ["shop"] call: "POST /webhooks/{name}/test", done: "{name}: accepted the event";
    /// Send the events of a period again. They are kept for a day
    "webhook replay NAME" ["shop --start 2027-01-31T08:00:00Z"]
        call: "POST /webhooks/{name}/replay", done: "{name}: {events} events are sent again";

    /// The audit log of administrative changes
    "audit";
    /// List the entries of all nodes, newest first
    "audit list" ["", "--search juliet@example.org --limit 500"]
        call: "GET /audit", defaults: "limit=50", list: "entries", columns: "at node result event fields";
    /// Reports of spam and abuse
    "report";
    /// List the open reports of a domain, newest first
    "report list" [""] call: "GET /reports/{domain}", list: "reports";
    /// Close a report, which deletes it
    "report remove REPORT" ["ID"]
        call: "DELETE /reports/{domain}/{report}", ask: "Delete the report {report}?", done: "{report}: removed";

    /// Connections to other servers
    "federation";
    /// List the other servers with a connection or a recent error
    "federation list" [""] call: "GET /servers", list: "peers", columns: PEER_COLUMNS;
    /// Gateways and bots that connect as components
    "component";
    /// List the components with their connections
    "component list" [""] call: "GET /components", list: "peers", columns: PEER_COLUMNS;

    /// IP addresses that have reached a limit for connections, failed logins or registrations
    "limited-address";
    /// List the addresses that a limit has delayed or refused in the last minute, on any node
    "limited-address list" [""] call: "GET /limited-addresses", list: "addresses", columns: "address limit account nodes";
    /// Reset the counters of an address on all nodes. Its open connections still count
    "limited-address release IP" ["192.0.2.1"] call: "DELETE /limited-addresses/{ip}", done: "{ip}: released";

    "trace" ["juliet@example.org --seconds 60"] uses: "POST /traces, GET /traces/{id}";
    /// List the running traces
    "trace list" [""] call: "GET /traces", list: "traces", columns: "id jid who since until";
    /// Stop a trace
    "trace stop TRACE" ["ID"] call: "DELETE /traces/{trace}", done: "{trace}: stopped";

    /// Message archives, and the export of one user's data
    "archive";
    "archive size" ["", "juliet@example.org"];
    "archive export" ["juliet@example.org"] uses: "GET /accounts/{jid}/export";
    "archive erase" ["juliet@example.org"]
        uses: "DELETE /accounts/{jid}/archive, DELETE /rooms/{jid}/archive", ask: "Erase all archived and waiting messages of {address}?";
    /// Check and export the records of a journal. `muster webhook add --journal` starts one
    "journal";
    "journal heads" ["vault"];
    "journal verify" ["vault files:", "vault 2027.json --since heads-2026.json --heads heads-2027.json"];
    "journal export" ["vault files: --user juliet@example.org --start 2027-01-01T00:00:00Z --html"];
    "backup" ["/var/backups/muster.backup", "/var/backups --keep 7"];
    /// List the last 50 runs of `muster backup`, newest first
    "backup list" [""] call: "GET /backups", list: "backups";
    /// End the reports of failed backups, for example if their destination is no longer used
    "backup dismiss" [""] call: "DELETE /backups/failures", done: "The failures are dismissed.";
    "restore" ["--verify muster.backup", "muster.backup", "muster.backup --only juliet@example.org --dry-run"];
    /// Let a node restore accounts, rooms or domains from a backup in the import directory
    "restore start SOURCE" ["muster.backup --only juliet@example.org --dry-run"] call: "POST /restores", done: IMPORT_REQUESTED;
    "import" ["/var/lib/prosody --dry-run", "/var/lib/prosody --only example.net", "--cancel example.net"];
    /// List the imports and restores that are running or were interrupted
    "import list" [""] call: "GET /imports", list: "imports", columns: "domain kind state percent addresses since fix";
    /// List the backups and other sources in the import directory
    "import sources" [""] call: "GET /import-sources", list: "sources";
    /// Let a node import a source in the import directory. Another node continues if that node dies
    "import start SOURCE" ["old-server --only example.net --dry-run"] call: "POST /imports", done: IMPORT_REQUESTED;
    /// Show the latest request for an import, a restore or a cancellation, with its report
    "import status" [""] call: "GET /import-request", print: Some(|it| typed(it, super::import_request::print));
    /// Stop the latest request, or dismiss its result if it has ended
    "import stop" [""] call: "DELETE /import-request", done: "The request is stopped or dismissed.";
    /// Let a node give up the import or restore of a domain. A request that works on it is stopped
    "import cancel DOMAIN" ["example.net"]
        call: "DELETE /imports/{domain}", ask: "Erase the accounts and rooms that the work on {domain} has added?",
        done: IMPORT_REQUESTED;
    "export" ["accounts", "accounts.xml --ejabberd"];

    /// The state of the cluster, further machines, its credentials, and recovery
    "cluster";
    "cluster status" ["", "--json"] uses: "GET /status";
    /// List the warnings of all nodes, with their fixes
    "cluster health" [""] call: "GET /cluster/health", list: "warnings", columns: "level check what fix",
        empty: doctor::NO_WARNINGS;
    /// List the nodes that recently joined, left or failed, newest first
    "cluster events" [""] call: "GET /cluster/events", list: "events", columns: "at node what took_ms";
    /// Show the present load of each node. Rates are per second, and --json has the last hour
    "cluster traffic" [""] call: "GET /cluster/traffic", print: Some(|it| typed(it, cluster::print_traffic));
    /// Show the accounts, rooms, domains and IP addresses that have caused the most stanzas
    /// in the last minutes
    "cluster top" ["", "--node node-2 --minutes 1"]
        call: "GET /cluster/top", print: Some(|it| typed(it, super::top::print));
    /// Show the slot of an account or a room, its owner, and the nodes that would take over
    "cluster ring JID" ["juliet@example.org"]
        call: "GET /ring", done: "address     {jid}\nslot        {slot}\nowner       {owner}\npreference  {preference}";
    "cluster create" [""] text_only: true;
    /// Print a single-use token with which `muster join` adds a machine
    "cluster invite" ["", "--minutes 60"]
        call: "POST /cluster/join-tokens", done: "{token}",
        hint: "On the new machine, run: sudo muster join TOKEN\n\
               The token works once, until {expires}. Keep it secret: it gives all keys and passwords of the cluster.";
    "cluster rotate-key" [""] uses: "POST /cluster/rotation";
    "cluster rotate-certificates" [""] uses: "POST /cluster/rotation";
    "cluster rotate-secret" ["", "--revoke-tokens"] uses: "POST /cluster/rotation";
    "cluster reseal" [""] uses: "POST /cluster/rotation";
    "cluster recover" [""] ask: "Remove all old members of the cluster from the store?";

    /// The nodes of the cluster
    "node";
    /// List the nodes with their versions and their load
    "node list" [""]
        call: "GET /cluster", list: "nodes", columns: "name state zone version since link rtt_ms connections sessions rooms";
    /// Compare the settings that the nodes have in their files and variables. --json
    /// includes the defaults
    "node settings" [""] call: "GET /cluster/settings", print: Some(|it| typed(it, cluster::print_settings));
    "node drain" ["", "node-2"] uses: "POST /drain, POST /nodes/{node}/{action}";
    /// End the drain of a node, so that it takes clients again
    "node resume NODE" ["node-2"] call: "POST /nodes/{node}/return", done: "{node} returns to service";
    /// Remove a stopped node from the cluster permanently. Run it on a node that is up
    "node remove NODE" ["node-2"]
        call: "DELETE /nodes/{node}", ask: "Remove {node} from the cluster permanently?",
        done: "{node} was removed from the cluster\n\
               It still knows secrets. Unless its disks are erased, rotate these in this order (docs/secrets.md):\n  - {rotate*}";
    /// Kill a node of `muster up`, to watch a failover
    "node kill NODE" ["node-2"] call: "POST /nodes/{node}/kill", done: "{node}: killed";
    /// Start a node of `muster up` again
    "node start NODE" ["node-2"] call: "POST /nodes/{node}/start", done: "{node}: starting";

    /// Distant clusters that serve the same domains
    "site";
    /// Show the sites with their links, backlogs and numbers of addresses
    "site status" [""] call: "GET /sites", print: Some(|it| typed(it, site::print_status));
    /// Make this running cluster the primary site, or change the addresses of the primary site
    "site init NAME" ["berlin --address berlin.example.org:7300"]
        call: "POST /sites/init", rename: "addresses=address", omit: "minutes",
        done: "This cluster is the primary site {name}. To add a site: muster site add NAME --address HOST:7300";
    /// At the primary site: print a single-use token for a new site, or change the addresses
    /// of an existing one
    "site add NAME" ["tokyo --address tokyo.example.org:7300"]
        call: "POST /sites/tokens", rename: "addresses=address", omit: "new_authority", done: "{token}",
        hint: "On a node of that site, run: muster site join TOKEN\n\
               It needs the same domains, and the same secret: see `muster site secret`.\n\
               The token works once, until {expires}. An existing site has its new addresses without it.";
    "site secret" ["sites.secret"] text_only: true;
    /// Make this running, empty cluster a site. At an existing site: replace its certificate. -
    /// reads the token from standard input
    "site join TOKEN" ["TOKEN"]
        call: "POST /sites/join", prepare: Some(site::read_token),
        done: "The unused local account {removed_accounts*} was removed. The account of that name at the primary site is valid here.\n\
               This cluster has joined. `muster site status` shows its links.";
    "site move" ["juliet@example.org tokyo", "juliet@example.org --cancel"]
        uses: "POST /sites/moves/{address}, GET /sites/moves/{address}, DELETE /sites/moves/{address}";
    /// At the primary site: replace the certificate authority and the keys of all
    /// sites while they run
    "site rotate-certificates" [""]
        call: "POST /sites/rotation", done: "rotated: all sites have new keys and a new certificate authority";
    "site recover" ["--address standby.example.org:7300"] ask: "Replace every other copy of this site, even one with newer data?";
    /// At the primary site: remove another site permanently. Its nodes stop
    "site remove SITE" ["tokyo"]
        call: "DELETE /sites/members/{site}", ask: "Remove the site {site} permanently?",
        done: "{site} was removed. Its nodes stop when they reach another site.\n\
               Lost: {accounts} accounts and {rooms} rooms. {backlog_entries} waiting entries are not delivered.\n\
               Its certificate is revoked. Files that were uploaded there are no longer served.\n\
               It still knows secrets. Unless its disks are erased, rotate these in this order (docs/secrets.md):\n  - {rotate*}";
    /// Cut the link between two sites of `muster up --sites`
    "site cut SITE OTHER" ["berlin tokyo"] call: "POST /network/{site}/{other}/cut", done: "{site} and {other}: cut";
    /// End such a cut
    "site heal SITE OTHER" ["berlin tokyo"] call: "POST /network/{site}/{other}/heal", done: "{site} and {other}: connected";

    "up" ["", "--nodes 5 --detach"] text_only: true;
    "down" [""] text_only: true;
    /// Shell completions, man pages and the description of the API
    "generate";
    "generate completions" ["bash"] text_only: true;
    "generate man" ["/usr/local/share/man/man1"] text_only: true;
    "generate openapi" [""] uses: "GET /openapi.json";
    "version" [""];
};

const PEER_COLUMNS: &str = "domain state connections queued queued_since error.at error.text";

/// Turns the words of `room apply` into settings and affiliations.
fn parse_declaration(input: &mut Value) -> Result<(), Failure> {
    let entry = |word: &Value| {
        let word = text(word);
        word.rsplit_once('=')
            .map(|(jid, affiliation)| json!({ "jid": jid, "affiliation": affiliation }))
            .ok_or_else(|| to_failure(format!("{word}: write ADDRESS=AFFILIATION")))
    };

    if !input["affiliations"].is_null() {
        let entries = elements(&input["affiliations"]).iter().map(entry);
        input["affiliations"] = entries.collect::<Result<Value, _>>()?;
    }
    room::parse_settings(input)
}
