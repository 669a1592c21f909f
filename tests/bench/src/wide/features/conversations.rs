//! The work on one long archive: searches, counts, conversations, retractions and erasure.

use anyhow::ensure;
use serde_json::json;

use crate::wide::Feature;
use crate::wide::api::{Api, await_success, ensure_member, repeat};
use crate::wide::bench::Bench;
use crate::wide::client::{Client, ensure_count};
use crate::wide::data::{Archived, User};
use crate::wide::server::Kind;

/// The average number of messages in a conversation.
const MESSAGES_PER_PEER: usize = 10;
const FULL_TEXT: &str = "{urn:xmpp:fulltext:0}fulltext";

pub(super) const FEATURES: &[Feature] = &[
    Feature {
        name: "conversations",
        size: 5000,
        unit: "messages",
        runs_on: Kind::is_muster,
        run: conversations,
    },
    Feature {
        name: "retraction",
        size: 2000,
        unit: "messages in the chat",
        runs_on: Kind::is_muster,
        run: retraction,
    },
];

fn conversations(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    bench.restart_with(&[
        ("MUSTER_ARCHIVE__INBOX", "true"),
        ("MUSTER_ARCHIVE__SEARCH", "true"),
    ])?;

    // The oldest message is the only one of its chat.
    let peers = bench.addresses("peer", size.div_ceil(MESSAGES_PER_PEER));
    let mut owner = User::new(bench.address("owner")).with_archive(size + 1, &peers);
    owner.archive[0].peer = bench.address("rare");
    bench.seed([owner.clone()])?;

    let api = Api::open(bench)?;
    let mut client = bench.log_in(&owner.address)?;
    time_queries(bench, &mut client, &owner.archive);
    time_lists(bench, &mut client, peers.len() + 1);
    time_api(bench, &api, &owner, peers.len() + 1);
    Ok(())
}

fn time_queries(bench: &Bench<'_>, client: &mut Client, archive: &[Archived]) {
    let in_chat = [("with", archive[0].peer.as_str()), (FULL_TEXT, "station")];
    bench.time("first search in a chat of one message", || {
        ensure_results(client, &in_chat, 1)
    });

    // No other word begins with the number of the last message.
    let word = format!("word{}", archive.len() - 1);
    let in_all = [(FULL_TEXT, word.as_str())];
    bench.time("first search in all", || ensure_results(client, &in_all, 1));
    bench.time("5 later searches in all", || {
        repeat(5, || ensure_results(client, &in_all, 1))
    });
    bench.time("5 later searches in that chat", || {
        repeat(5, || ensure_results(client, &in_chat, 1))
    });

    let middle = archive.len() / 2;
    let start = archive[middle].time.to_string();
    bench.time("5 counts of all", || {
        repeat(5, || ensure_total(client, &[], archive.len()))
    });
    bench.time("5 counts since a date", || {
        let since = [("start", start.as_str())];
        repeat(5, || ensure_total(client, &since, archive.len() - middle))
    });
}

fn time_lists(bench: &Bench<'_>, client: &mut Client, chats: usize) {
    let mut list = || {
        let answer = until_indexed(|| client.get("", "<inbox xmlns='urn:xmpp:inbox:1'/>"))?;
        ensure_count(&answer, &format!("total='{chats}'"), 1)
    };
    bench.time("first list", &mut list);
    bench.time("10 later lists", || repeat(10, &mut list));
}

fn time_api(bench: &Bench<'_>, api: &Api<'_>, owner: &User, chats: usize) {
    let account = format!("/accounts/{}", owner.address);
    let messages = owner.archive.len();

    bench.time("API: all conversations", || {
        let path = format!("{account}/conversations?limit=100");
        api.list(&path, "conversations", chats)
    });
    bench.time("API: mark 50 as read", || {
        owner.archive.iter().take(50).try_for_each(|message| {
            let path = format!("{account}/conversations/{}/read", message.peer);
            api.post(&path, json!({})).map(drop)
        })
    });
    bench.time("API: the whole archive", || {
        let path = format!("{account}/archive?limit=100");
        api.list(&path, "messages", messages)
    });
    bench.time("API: delivery status of a chat", || {
        let path = format!(
            "/delivery-status/{}/{}?limit=500",
            owner.address, owner.archive[0].peer
        );
        api.list(&path, "messages", 1)
    });
    bench.time("export of the account", || {
        let export = bench.muster(&["archive", "export", &owner.address])?;
        ensure_count(&export, "station", messages)
    });
    bench.time("API: erasure", || {
        api.delete(&format!("{account}/archive"))?;
        ensure_member(&api.get(&account)?, "archived", 0)
    });
}

fn retraction(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    /// The newest messages that are retracted.
    const RECENT: usize = 50;
    let author = bench.address("author");
    let authors = std::slice::from_ref(&author);
    let owner = User::new(bench.address("owner")).with_archive(size + RECENT + 1, authors);
    bench.seed([owner.clone(), User::new(&author)])?;

    let api = Api::open(bench)?;
    let mut author = bench.log_in(&author)?;
    let archive = format!("/accounts/{}/archive", owner.address);
    let ensure_removed = |messages: &[Archived]| {
        let (start, count) = (messages[0].time, messages.len());
        let page = api.get(&format!("{archive}?start={start}&limit={count}"))?;
        ensure_count(&page.to_string(), "\"removed\":true", count)
    };
    let mut retract = |messages: &[Archived]| {
        for message in messages {
            author.send(&format!(
                "<message to='{}' type='chat' id='r{id}'>\
                 <retract xmlns='urn:xmpp:message-retract:1' id='m{id}'/></message>",
                owner.address,
                id = message.id()
            ))?;
        }
        await_success(bench, || ensure_removed(messages))
    };

    bench.time("the 50 newest", || retract(&owner.archive[size + 1..]));
    bench.time("the oldest", || retract(&owner.archive[..1]));
    bench.time("API: the second oldest", || {
        api.delete(&format!("{archive}/m{}", owner.archive[1].id()))?;
        ensure_removed(&owner.archive[1..2])
    });
    Ok(())
}

/// Fails unless a query of the own archive returns `count` messages, in any number of pages.
fn ensure_results(
    client: &mut Client,
    fields: &[(&str, &str)],
    count: usize,
) -> anyhow::Result<()> {
    let mut found = 0;
    let mut set = String::new();
    loop {
        let tally = &mut |stanza: &str| found += usize::from(stanza.contains("<forwarded"));
        let answer = until_indexed(|| client.ask("set", "", &query(fields, &set), &mut *tally))?;
        let last = answer
            .split_once("<last>")
            .and_then(|(_, rest)| rest.split_once('<'));
        match last {
            Some((last, _)) if !answer.contains("complete='true'") => {
                set = format!("<after>{last}</after>");
            }
            _ => break,
        }
    }

    ensure!(found == count, "{found} messages were found, not {count}");
    Ok(())
}

/// Fails unless the own archive counts `count` matching messages.
fn ensure_total(client: &mut Client, fields: &[(&str, &str)], count: usize) -> anyhow::Result<()> {
    let answer = client.set("", &query(fields, "<max>0</max>"))?;
    ensure_count(&answer, &format!("<count>{count}</count>"), 1)
}

fn query(fields: &[(&str, &str)], set: &str) -> String {
    let field = |(name, value): &(&str, &str)| {
        format!("<field var='{name}'><value>{value}</value></field>")
    };
    let fields = [("FORM_TYPE", "urn:xmpp:mam:2")].iter().chain(fields);
    format!(
        "<query xmlns='urn:xmpp:mam:2'><x xmlns='jabber:x:data' type='submit'>{}</x>\
         <set xmlns='http://jabber.org/protocol/rsm'>{set}</set></query>",
        fields.map(field).collect::<String>()
    )
}

/// Repeats a request while the server asks for that, because it builds an index.
fn until_indexed(mut request: impl FnMut() -> anyhow::Result<String>) -> anyhow::Result<String> {
    loop {
        match request() {
            Err(error) if error.to_string().contains("type='wait'") => {}
            outcome => return outcome,
        }
    }
}
