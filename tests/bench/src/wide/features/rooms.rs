//! Rooms (XEP-0045) with many occupants or many offline members, and many rooms.

use anyhow::ensure;

use super::archives::{NEWEST, page};
use crate::wide::Feature;
use crate::wide::bench::Bench;
use crate::wide::client::{Client, ensure_count};
use crate::wide::data::{User, body, form};
use crate::wide::server::{Kind, ROOMS};

const MUC: &str = "http://jabber.org/protocol/muc";
/// The messages that all servers keep as history.
const HISTORY: usize = 20;
/// The members that one request adds.
const MEMBERS_PER_REQUEST: usize = 100;

pub(super) const FEATURES: &[Feature] = &[
    Feature {
        name: "room",
        size: 30,
        unit: "occupants",
        runs_on: Kind::any,
        run: occupants,
    },
    Feature {
        name: "room-members",
        size: 190,
        unit: "offline members",
        runs_on: Kind::any,
        run: members,
    },
    Feature {
        name: "room-inbox",
        size: 190,
        unit: "offline members",
        runs_on: Kind::is_muster,
        run: member_copies,
    },
    Feature {
        name: "room-subscribers",
        size: 200,
        unit: "subscribers, a tenth online",
        runs_on: |kind| kind != Kind::Prosody,
        run: subscribers,
    },
    Feature {
        name: "room-list",
        size: 50,
        unit: "rooms",
        runs_on: Kind::any,
        run: list,
    },
];

fn occupants(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let room = format!("{}@{ROOMS}", bench.name("hall"));
    let mut clients = bench.clients("user", size + 1)?;
    let mut guest = clients.remove(size);
    create(&mut clients[0], &room, &[])?;
    for client in &mut clients[1..] {
        enter(client, &room, 0)?;
    }
    say(&mut clients, &room, 0)?;

    bench.time("20 messages", || {
        (1..=HISTORY).try_for_each(|number| say(&mut clients, &room, number))
    });

    bench.time("5 visits with history", || {
        for _ in 0..5 {
            enter(&mut guest, &room, HISTORY)?;
            leave(&mut guest, &room)?;
            for client in &mut clients {
                client.expect("type='unavailable'")?;
            }
        }
        Ok(())
    });

    bench.time("5 pages of its archive", || {
        (0..5).try_for_each(|_| page(&mut clients[0], &room, &[], NEWEST, HISTORY + 1))
    });

    // Otherwise each logout would be reported to all remaining occupants.
    destroy(&mut clients[0], &room)
}

fn members(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let (room, members, mut clients) = private_room(bench, size)?;

    // Prosody reads only the first item of a request.
    let per_request = match bench.server.subject.kind {
        Kind::Prosody => 1,
        _ => MEMBERS_PER_REQUEST,
    };
    bench.time("add them", || {
        clients[0].set_all(&room, members.chunks(per_request).map(admission))
    });

    bench.time("20 messages", || {
        (0..20).try_for_each(|number| say(&mut clients, &room, number))
    });

    let query = format!("<query xmlns='{MUC}#admin'><item affiliation='member'/></query>");
    bench.time("list them 5 times", || {
        (0..5).try_for_each(|_| ensure_count(&clients[0].get(&room, &query)?, "<item ", size))
    });
    Ok(())
}

/// With `archive.inbox`, a private room sends each message to the accounts of all members.
fn member_copies(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    bench.restart_with(&[("MUSTER_ARCHIVE__INBOX", "true")])?;
    let (room, members, mut clients) = private_room(bench, size)?;
    clients[0].set_all(&room, members.chunks(MEMBERS_PER_REQUEST).map(admission))?;

    bench.time("first message", || say(&mut clients, &room, 0));
    bench.time("20 more messages", || {
        (1..=20).try_for_each(|number| say(&mut clients, &room, number))
    });

    // No account stores its copy, so only an online member can show that the room sends copies.
    let mut member = bench.log_in(&members[size - 1])?;
    member.go_online()?;
    say(&mut clients, &room, 21)?;
    member.expect("<room-message").map(drop)
}

/// MucSub: a subscriber writes without entering the room.
fn subscribers(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    /// ejabberd needs seconds for each message at the larger size.
    const MESSAGES: usize = 2;
    const RETURNING: usize = 10;

    let room = format!("{}@{ROOMS}", bench.name("group"));
    let accounts = bench.addresses("subscriber", size);
    bench.seed(accounts.iter().map(User::new))?;
    let mut owner = bench.clients("owner", 1)?.remove(0);
    create(&mut owner, &room, &[("allow_subscription", "1")])?;

    let subscription = |(number, account)| {
        format!(
            "<subscribe xmlns='urn:xmpp:mucsub:0' jid='{account}' nick='n{number}'>\
             <event node='urn:xmpp:mucsub:nodes:messages'/></subscribe>"
        )
    };
    bench.time("subscribe them", || {
        owner.set_all(&room, accounts.iter().enumerate().map(subscription))
    });
    leave(&mut owner, &room)?;

    let (online, offline) = accounts.split_at(size.div_ceil(10));
    let mut clients = Vec::new();
    for account in online {
        let mut client = bench.log_in(account)?;
        client.go_online()?;
        clients.push(client);
    }

    bench.time("first message", || say(&mut clients, &room, 0));
    bench.time("2 more messages", || {
        (1..=MESSAGES).try_for_each(|number| say(&mut clients, &room, number))
    });

    // A server that stores less for each message must not hide that cost in the next login.
    bench.time("10 offline ones log in and read", || {
        offline.iter().take(RETURNING).try_for_each(|account| {
            let mut client = bench.log_in(account)?;
            client.send("<presence/>")?;
            (0..=MESSAGES).try_for_each(|number| client.expect(&body(number)).map(drop))
        })
    });
    Ok(())
}

/// Creates offline accounts and a private room. Returns the room, the accounts and its owner.
fn private_room(
    bench: &mut Bench<'_>,
    accounts: usize,
) -> anyhow::Result<(String, Vec<String>, Vec<Client>)> {
    let room = format!("{}@{ROOMS}", bench.name("club"));
    let accounts = bench.addresses("member", accounts);
    bench.seed(accounts.iter().map(User::new))?;

    let mut clients = bench.clients("owner", 1)?;
    let private = [
        ("muc#roomconfig_membersonly", "1"),
        ("muc#roomconfig_whois", "anyone"),
    ];
    create(&mut clients[0], &room, &private)?;
    Ok((room, accounts, clients))
}

/// The request that makes these accounts members.
fn admission(accounts: &[String]) -> String {
    let item = |account| format!("<item affiliation='member' jid='{account}'/>");
    let items: String = accounts.iter().map(item).collect();
    format!("<query xmlns='{MUC}#admin'>{items}</query>")
}

fn list(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let mut client = bench.clients("owner", 1)?.remove(0);
    let prefix = bench.name("room");
    let rooms: Vec<_> = (0..size)
        .map(|it| format!("{prefix}{it}@{ROOMS}"))
        .collect();

    bench.time("create them", || {
        rooms.iter().try_for_each(|room| {
            create(&mut client, room, &[("muc#roomconfig_publicroom", "1")])?;
            leave(&mut client, room)
        })
    });

    bench.time("list them 5 times", || {
        (0..5).try_for_each(|_| {
            let items = client.get_pages(ROOMS, |set| {
                format!("<query xmlns='http://jabber.org/protocol/disco#items'>{set}</query>")
            })?;
            ensure_count(&items, &format!("jid='{prefix}"), size)
        })
    });

    rooms.iter().try_for_each(|it| destroy(&mut client, it))
}

/// Creates a persistent room with further settings, and stays in it.
pub(super) fn create(
    owner: &mut Client,
    room: &str,
    fields: &[(&str, &str)],
) -> anyhow::Result<()> {
    owner.send(&presence(owner, room, 0))?;
    owner.expect("code='201'")?;

    let fields = [&[("muc#roomconfig_persistentroom", "1")], fields].concat();
    let form = form(&format!("{MUC}#roomconfig"), &fields);
    let query = format!("<query xmlns='{MUC}#owner'>{form}</query>");
    owner.set(room, &query).map(drop)
}

fn destroy(owner: &mut Client, room: &str) -> anyhow::Result<()> {
    let query = format!("<query xmlns='{MUC}#owner'><destroy/></query>");
    owner.set(room, &query).map(drop)
}

/// Enters a room, and checks that this number of earlier messages arrives.
fn enter(client: &mut Client, room: &str, history: usize) -> anyhow::Result<()> {
    client.send(&presence(client, room, history))?;
    client.expect("code='110'")?;

    let mut found = 0;
    while !client.expect("<message")?.contains("<subject") {
        found += 1;
    }
    ensure!(found == history, "{found} of {history} messages arrived");
    Ok(())
}

fn leave(client: &mut Client, room: &str) -> anyhow::Result<()> {
    let to = occupant(client, room);
    client.send(&format!("<presence to='{to}' type='unavailable'/>"))?;
    client.expect("type='unavailable'").map(drop)
}

/// Lets one of the occupants send a message, which all must receive.
pub(super) fn say(clients: &mut [Client], room: &str, number: usize) -> anyhow::Result<()> {
    let body = body(number);
    clients[number % clients.len()].send(&format!(
        "<message to='{room}' type='groupchat' id='m{number}'><body>{body}</body></message>"
    ))?;
    clients
        .iter_mut()
        .try_for_each(|it| it.expect(&body).map(drop))
}

fn presence(client: &Client, room: &str, history: usize) -> String {
    format!(
        "<presence to='{}'><x xmlns='{MUC}'><history maxstanzas='{history}'/></x></presence>",
        occupant(client, room)
    )
}

fn occupant(client: &Client, room: &str) -> String {
    let nick = client.address.split('@').next().unwrap_or_default();
    format!("{room}/{nick}")
}
