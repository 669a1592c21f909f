//! Muster, started with `muster up`, and filled with `muster import`.

use std::fmt::Write as _;

use anyhow::ensure;

use super::{Server, loopback};
use crate::compare::server::{version, write};
use crate::nodes::Nodes;
use crate::wide::data::{AVATAR_ID, AVATAR_NODE, ITERATIONS, Keys, User, avatar};

/// The settings that lift the limits on rates and sizes. All other settings are the defaults.
pub(in crate::wide) const SETTINGS: &str = "\
[limits]
offline_messages_max = 1000000
persistent_rooms_max = 1000000
room_affiliations_max = 1000000
room_occupants_max = 1000000
room_presences_per_minute_max = 1000000000
room_sent_bytes_per_minute_max = 1000000000000
roster_items_max = 1000000
sent_bytes_per_day_max = 1000000000000
sent_bytes_per_minute_max = 1000000000000
work_per_minute_max = 1000000000

[federation]
bytes_per_minute_max = 1000000000000
stanzas_per_minute_max = 1000000000

[upload]
file_bytes_max = 2000000000
";
/// The members that one command adds to a group.
const MEMBERS_PER_COMMAND_MAX: usize = 1000;

pub(super) fn start(server: &mut Server) -> anyhow::Result<Nodes> {
    let storage = match (&server.postgres, &server.redis) {
        (Some(postgres), _) => format!("kind = 'postgres'\nurl = '{}'", postgres.url()),
        (_, Some(redis)) => format!("kind = 'redis'\naddresses = ['{}']", redis.address),
        _ => String::new(),
    };
    let file = server.directory.join("settings.toml");
    write(&file, &format!("{SETTINGS}\n[storage]\n{storage}\n"))?;

    let remote = server.remote;
    let peer = format!("{}={}", remote.domain, loopback(remote.ports.server()));
    let settings = server.settings.iter();
    let settings: Vec<_> = settings.map(|(name, value)| (&**name, &**value)).collect();
    let program = &server.subject.program;
    let nodes = Nodes::start_with(
        program,
        &server.directory,
        server.subject.kind.nodes(),
        server.host.domain,
        &settings,
        &[
            "--port",
            &server.host.ports.0.to_string(),
            "--no-demo",
            "--components",
            "relay",
            "--peers",
            &peer,
            "--settings",
            &file.to_string_lossy(),
        ],
    )?;

    server.version = version(&program.to_string_lossy(), &["--version"]);
    server.plain.clone_from(&nodes.plain);
    server.direct.clone_from(&nodes.direct);
    server.http.clone_from(&nodes.websockets);
    server.component.1 = nodes.component_secret()?;
    Ok(nodes)
}

/// Accounts without data use `muster user import`, which needs much less time.
pub(super) fn seed(server: &Server, users: &[User]) -> anyhow::Result<()> {
    let (full, bare): (Vec<_>, Vec<_>) = users.iter().cloned().partition(User::has_data);

    if !bare.is_empty() {
        // RFC 5803
        let keys = Keys::all()?.map(|keys| {
            let [salt, stored, server] = keys.base64();
            format!("{}${ITERATIONS}:{salt}${stored}:{server}", keys.mechanism)
        });
        let line = |user: &User| format!("{} {}\n", user.address, keys.join(" "));
        let file = server.directory.join("seed.txt");
        write(&file, &bare.iter().map(line).collect::<String>())?;
        run(server, &["user", "import", &file.to_string_lossy()])?;
    }

    if !full.is_empty() {
        let file = server.directory.join("seed.xml");
        write(&file, &xep0227(&full)?)?;
        run(server, &["import", &file.to_string_lossy()])?;
    }
    Ok(())
}

pub(super) fn add_group(server: &Server, name: &str, members: &[String]) -> anyhow::Result<()> {
    run(server, &["group", "add", name])?;
    for members in members.chunks(MEMBERS_PER_COMMAND_MAX) {
        let mut words = vec!["group", "add-member", name];
        words.extend(members.iter().map(String::as_str));
        run(server, &words)?;
    }
    Ok(())
}

fn run(server: &Server, words: &[&str]) -> anyhow::Result<()> {
    let output = server.command(words).output()?;
    ensure!(
        output.status.success(),
        "`muster {}` failed: {}",
        words[0],
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

/// The accounts of one domain as an export (XEP-0227).
pub(in crate::wide) fn xep0227(users: &[User]) -> anyhow::Result<String> {
    let credentials = Keys::all()?.map(|keys| {
        let [salt, stored, server] = keys.base64();
        format!(
            "<scram-credentials xmlns='urn:xmpp:pie:0#scram' mechanism='{}'>\
             <iter-count>{ITERATIONS}</iter-count><salt>{salt}</salt><server-key>{server}</server-key>\
             <stored-key>{stored}</stored-key></scram-credentials>",
            keys.mechanism
        )
    });
    let first = users.first().and_then(|user| user.address.split_once('@'));
    let (_, domain) = first.unwrap_or_default();

    let mut xml = format!("<server-data xmlns='urn:xmpp:pie:0'><host jid='{domain}'>");
    for user in users {
        write!(xml, "<user name='{}'>{}", user.name(), credentials.concat())?;
        write_data(&mut xml, user)?;
        xml.push_str("</user>");
    }
    Ok(xml + "</host></server-data>")
}

fn write_data(xml: &mut String, user: &User) -> std::fmt::Result {
    xml.push_str("<query xmlns='jabber:iq:roster'>");
    for contact in &user.contacts {
        write!(xml, "<item jid='{contact}' subscription='both'/>")?;
    }
    xml.push_str("</query><archive xmlns='urn:xmpp:pie:0#mam'>");
    for message in &user.archive {
        write!(
            xml,
            "<result xmlns='urn:xmpp:mam:2' id='{}'><forwarded xmlns='urn:xmpp:forward:0'>\
             <delay xmlns='urn:xmpp:delay' stamp='{}'/>{}</forwarded></result>",
            message.id(),
            message.time,
            message.xml(user)
        )?;
    }
    xml.push_str("</archive>");

    if user.has_avatar {
        write!(
            xml,
            "<pubsub xmlns='http://jabber.org/protocol/pubsub#owner'><configure node='{AVATAR_NODE}'/></pubsub>\
             <pubsub xmlns='http://jabber.org/protocol/pubsub'><items node='{AVATAR_NODE}'>\
             <item id='{AVATAR_ID}'>{}</item></items></pubsub>",
            avatar(AVATAR_ID)
        )?;
    }
    Ok(())
}
