//! The data that users keep about themselves: vCards, block lists and private XML.

use data_encoding::BASE64;

use super::messages::exchange;
use crate::wide::Feature;
use crate::wide::bench::Bench;
use crate::wide::client::ensure_count;
use crate::wide::data::{body, random_bytes};
use crate::wide::server::Kind;

pub(super) const FEATURES: &[Feature] = &[
    Feature {
        name: "vcard",
        size: 9000,
        unit: "bytes of a photo",
        runs_on: Kind::any,
        run: vcard,
    },
    Feature {
        name: "block-list",
        size: 90,
        unit: "addresses",
        runs_on: Kind::any,
        run: block_list,
    },
    Feature {
        name: "private-xml",
        size: 50,
        unit: "elements",
        runs_on: Kind::any,
        run: private_xml,
    },
];

fn vcard(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let mut owners = bench.clients("owner", 20)?;
    let photo = BASE64.encode(&random_bytes(size));
    let vcard = format!(
        "<vCard xmlns='vcard-temp'><FN>Juliet</FN>\
         <PHOTO><TYPE>image/png</TYPE><BINVAL>{photo}</BINVAL></PHOTO></vCard>"
    );

    bench.time("set 20", || {
        let mut owners = owners.iter_mut();
        owners.try_for_each(|owner| owner.set("", &vcard).map(drop))
    });

    let mut reader = bench.clients("reader", 1)?.remove(0);
    bench.time("get 20", || {
        owners.iter().try_for_each(|owner| {
            let answer = reader.get(&owner.address, "<vCard xmlns='vcard-temp'/>")?;
            ensure_count(&answer, &photo, 1)
        })
    });
    Ok(())
}

fn block_list(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let mut owner = bench.clients("owner", 1)?.remove(0);
    let mut friend = bench.clients("friend", 1)?.remove(0);
    let block = |addresses: &[String]| {
        let item = |address| format!("<item jid='{address}'/>");
        let items: String = addresses.iter().map(item).collect();
        format!("<block xmlns='urn:xmpp:blocking'>{items}</block>")
    };
    owner.set("", &block(&bench.addresses("spammer", size)))?;
    owner.go_online()?;

    bench.time("block 10 more", || {
        let more = bench.addresses("more", 10);
        let mut requests = more.chunks(1).map(block);
        requests.try_for_each(|request| owner.set("", &request).map(drop))
    });

    bench.time("get 20 times", || {
        (0..20).try_for_each(|_| {
            let answer = owner.get("", "<blocklist xmlns='urn:xmpp:blocking'/>")?;
            ensure_count(&answer, "<item ", size + 10)
        })
    });

    bench.time("receive 50 messages", || {
        exchange(&mut friend, &mut owner, 50, 1)
    });
    Ok(())
}

fn private_xml(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let mut owner = bench.clients("owner", 1)?.remove(0);
    let query = |content: &str| {
        let notes = format!("<notes xmlns='urn:example:notes'>{content}</notes>");
        format!("<query xmlns='jabber:iq:private'>{notes}</query>")
    };
    let notes = |first: usize| {
        let note = |number| format!("<note>{}</note>", body(number));
        (first..first + size).map(note).collect::<String>()
    };

    bench.time("set 20 times", || {
        (0..20).try_for_each(|first| owner.set("", &query(&notes(first))).map(drop))
    });

    bench.time("get 20 times", || {
        (0..20).try_for_each(|_| ensure_count(&owner.get("", &query(""))?, "station", size))
    });
    Ok(())
}
