//! Queries of a large archive (XEP-0313). The features of `messages` time the writes.

use anyhow::ensure;

use crate::wide::Feature;
use crate::wide::bench::Bench;
use crate::wide::client::{Client, ensure_count};
use crate::wide::data::{User, form};
use crate::wide::server::Kind;

const PEERS: usize = 50;
const PAGE: usize = 50;
/// Each query is repeated this number of times.
const QUERIES: usize = 5;
/// Asks for the newest page.
pub(super) const NEWEST: &str = "<before/>";

pub(super) const FEATURES: &[Feature] = &[Feature {
    name: "archive",
    size: 5000,
    unit: "messages",
    runs_on: Kind::any,
    run: archive,
}];

fn archive(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let peers = bench.addresses("peer", PEERS);
    let user = User::new(bench.address("reader")).with_archive(size, &peers);
    let middle = user.archive[size / 2].time.to_string();
    let since = [("start", middle.as_str())];
    let later = size - size / 2;
    bench.seed([user.clone()])?;
    let mut client = bench.log_in(&user.address)?;
    // Prosody builds its index at the first query.
    page(&mut client, "", &[], NEWEST, size)?;

    let with = [("with", peers[0].as_str())];
    for (name, fields, position, total) in [
        ("5 newest pages", &[][..], NEWEST, size),
        ("5 pages of one peer", &with, NEWEST, size.div_ceil(PEERS)),
        ("5 pages since a date", &since, "", later),
    ] {
        bench.time(name, || {
            (0..QUERIES).try_for_each(|_| page(&mut client, "", fields, position, total))
        });
    }

    // Prosody's store of files does not count messages.
    if bench.server.subject.kind == Kind::Prosody {
        return Ok(());
    }
    for (name, fields, total) in [
        ("5 counts", &[][..], size),
        ("5 counts since a date", &since, later),
    ] {
        bench.time(name, || {
            (0..QUERIES).try_for_each(|_| {
                let answer = client.set("", &query(fields, "<max>0</max>"))?;
                ensure_count(&answer, &format!("<count>{total}</count>"), 1)
            })
        });
    }
    Ok(())
}

/// Reads one page of the archive of `to`, in which `total` messages match the fields.
pub(super) fn page(
    client: &mut Client,
    to: &str,
    fields: &[(&str, &str)],
    position: &str,
    total: usize,
) -> anyhow::Result<()> {
    let query = query(fields, &format!("<max>{PAGE}</max>{position}"));
    let mut found = 0;
    client.ask("set", to, &query, |stanza| {
        found += usize::from(stanza.contains("<forwarded") && stanza.contains("station"));
    })?;

    let expected = total.min(PAGE);
    ensure!(found == expected, "{found} of {expected} messages arrived");
    Ok(())
}

fn query(fields: &[(&str, &str)], set: &str) -> String {
    format!(
        "<query xmlns='urn:xmpp:mam:2'>{}<set xmlns='http://jabber.org/protocol/rsm'>{set}</set></query>",
        form("urn:xmpp:mam:2", fields)
    )
}
