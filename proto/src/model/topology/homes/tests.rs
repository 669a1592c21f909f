use std::time::Duration;

use jid::Jid;

use super::decisions::{GRACE, Grant, REMOVED_KEPT, Upkeep, Usage, grant, upkeep};
use super::stored::{Progress, StoredHome};
use super::*;
use crate::base::time::Timestamp;
use crate::options::Component;
use crate::site::Site;

const VERONA: SiteId = SiteId(0);
const MANTUA: SiteId = SiteId(1);
const PADUA: SiteId = SiteId(2);

fn table(me: SiteId) -> SiteTable {
    let site = |name: &str| Site {
        name: name.into(),
        prefix: format!("{name}-"),
        ..Site::default()
    };
    SiteTable {
        me,
        version: 1,
        sites: ["verona", "mantua", "padua"].map(site).into(),
    }
}

fn record(version: u64, home: SiteId, state: HomeState) -> HomeRecord {
    HomeRecord {
        version,
        home,
        state,
    }
}

fn entry(address: &str, record: HomeRecord) -> HomeEntry {
    HomeEntry {
        address: BareJid::stored(address).unwrap(),
        is_room: address.contains("@conference"),
        record,
    }
}

#[test]
fn the_registry_takes_at_most_100_bytes_for_an_address_while_it_grows_and_shrinks() {
    let homes = HomeRegistry::default();
    let count = 60_000;
    assert_eq!(homes.bytes(), 0);
    let long = "x".repeat(40);
    let nth = |n| {
        entry(
            &format!("{long}{n}@capulet.lit"),
            record(1, MANTUA, HomeState::Active),
        )
    };
    let check = |records: u64| {
        if records >= 10_000 && records.is_multiple_of(250) {
            assert!(
                homes.bytes() as u64 <= 100 * records,
                "{} bytes for {records}",
                homes.bytes()
            );
            assert!(
                homes.bytes() as u64 >= 33 * records,
                "the bytes are not counted"
            );
        }
    };
    for n in 1..=count {
        assert!(homes.merge_entry(&nth(n)));
        check(n);
    }
    assert_eq!(
        homes.counts(MANTUA),
        HomeCounts {
            accounts: count,
            rooms: 0
        }
    );
    for n in (1..=count).rev() {
        check(n);
        homes.forget(&nth(n));
    }
    assert_eq!(
        (homes.counts(MANTUA), homes.digests()),
        (HomeCounts::default(), vec![0; BUCKETS])
    );
}

#[test]
fn registries_agree_whatever_the_order_of_the_records() {
    let history = [
        entry(
            "ball@conference.capulet.lit",
            record(1, VERONA, HomeState::Active),
        ),
        entry(
            "ball@conference.capulet.lit",
            record(2, VERONA, HomeState::Moving),
        ),
        entry(
            "ball@conference.capulet.lit",
            record(3, MANTUA, HomeState::Active),
        ),
        entry("tybalt@capulet.lit", record(1, VERONA, HomeState::Active)),
        entry("tybalt@capulet.lit", record(2, VERONA, HomeState::Removed)),
    ];
    let [one, other, late] = [(); 3].map(|()| HomeRegistry::default());
    for entry in history.iter() {
        assert!(one.merge_entry(entry));
    }
    for entry in history.iter().rev() {
        _ = other.merge_entry(entry);
    }
    late.merge_entry(&history[1]);
    assert_eq!(one.digests(), other.digests());
    assert_ne!(one.digests(), late.digests());
    late.merge_entry(&history[2]);
    assert_eq!(
        one.digests(),
        late.digests(),
        "a removed record does not count"
    );
    assert_eq!(
        [VERONA, MANTUA].map(|site| other.counts(site).rooms),
        [0, 1]
    );

    one.forget(&history[3]);
    assert_eq!(
        one.get("tybalt@capulet.lit"),
        Some(history[4].record),
        "a newer record stays"
    );
    one.begin_pass();
    one.merge_entry(&history[4]);
    one.end_pass();
    assert_eq!(
        (
            one.get("ball@conference.capulet.lit"),
            one.counts(MANTUA).rooms
        ),
        (None, 0)
    );
    assert!(one.get("tybalt@capulet.lit").is_some());
}

#[test]
fn every_kind_of_address_has_its_location() {
    let mut options = crate::testing::options();
    let component = |name: &str, site: &str| Component {
        name: name.into(),
        site: site.into(),
        ..Default::default()
    };
    options
        .components
        .extend([component("sms.lit", ""), component("fax.lit", "padua")]);
    let at = |address: &str| options.location(&Jid::new(address).unwrap());
    assert_eq!(at("padua-kate@capulet.lit"), Location::Here);
    options.sites.set_table(table(MANTUA));
    for (address, home, state) in [
        ("juliet@capulet.lit", PADUA, HomeState::Active),
        ("nurse@capulet.lit", MANTUA, HomeState::Moving),
        ("paris@capulet.lit", PADUA, HomeState::Moving),
        ("peter@capulet.lit", MANTUA, HomeState::Copying),
        ("tybalt@capulet.lit", PADUA, HomeState::Removed),
        ("ball@conference.capulet.lit", VERONA, HomeState::Active),
    ] {
        options
            .sites
            .homes()
            .merge_entry(&entry(address, record(1, home, state)));
    }
    for (address, location) in [
        ("juliet@capulet.lit/a@b/c", Location::At(PADUA)),
        ("nurse@capulet.lit", Location::Here),
        ("paris@capulet.lit", Location::Moving),
        ("peter@capulet.lit", Location::Moving),
        ("tybalt@capulet.lit", Location::At(VERONA)),
        ("padua-kate@capulet.lit", Location::At(PADUA)),
        ("mantua-guest@capulet.lit", Location::Here),
        ("ball@conference.capulet.lit/romeo", Location::At(VERONA)),
        ("padua-new@conference.capulet.lit", Location::Here),
        ("pubsub.capulet.lit", Location::At(VERONA)),
        ("node@pubsub.capulet.lit", Location::At(VERONA)),
        ("1@sms.lit", Location::At(VERONA)),
        ("fax.lit", Location::At(PADUA)),
        ("capulet.lit", Location::Here),
        ("conference.capulet.lit", Location::Here),
        ("padua-kate@other.lit", Location::Here),
    ] {
        assert_eq!(at(address), location, "{address}");
    }
}

#[test]
fn a_name_is_granted_once_and_again_only_after_all_sites_have_confirmed_its_removal() {
    let mut table = table(VERONA);
    let now = Timestamp(500);
    let first = record(500, MANTUA, HomeState::Active);
    assert_eq!(grant(None, None, MANTUA, &table, now), Grant::Free(first));
    assert_eq!(
        grant(Some(first), None, PADUA, &table, now),
        Grant::InUse(first)
    );
    let removed = first.with_state(HomeState::Removed);
    assert_eq!(
        grant(Some(removed), None, PADUA, &table, now),
        Grant::Unconfirmed(removed)
    );
    let again = |home| Grant::Free(record(502, home, HomeState::Active));
    assert_eq!(
        grant(Some(removed), Some(removed), PADUA, &table, now),
        again(PADUA)
    );
    assert_eq!(
        grant(Some(removed), None, MANTUA, &table, now),
        again(MANTUA)
    );
    table.sites[1].is_removed = true;
    assert!(matches!(
        grant(Some(first), Some(first), PADUA, &table, now),
        Grant::Free(_)
    ));
}

#[test]
fn a_home_releases_an_unused_name_after_the_grace_period_but_not_during_a_cut() {
    let active = entry(
        "ball@conference.capulet.lit",
        record(7, MANTUA, HomeState::Active),
    );
    let mut store = crate::testing::MemoryStore::default();
    store.persist(&[active.write()]);
    let [decision, listed] =
        StoredHome::queries(&active.address).map(|query| store.query(&query).unwrap());
    let mut stored = StoredHome::read(&active.address, decision, listed).unwrap();
    assert_eq!(stored.listed, std::slice::from_ref(&active));
    let check = |stored: &StoredHome, usage, is_cut, now| {
        upkeep(stored, usage, MANTUA, is_cut, Timestamp(0).after(now))
    };
    assert_eq!(
        check(&stored, Usage::Unused, false, GRACE),
        Upkeep::Renew,
        "the period begins now"
    );
    assert_eq!(
        upkeep(
            &stored,
            Usage::Unused,
            PADUA,
            false,
            Timestamp(0).after(GRACE)
        ),
        Upkeep::Done
    );
    stored.decision.record = Some(active.record);
    let removed = active.record.with_state(HomeState::Removed);
    assert_eq!(check(&stored, Usage::Stored, false, GRACE), Upkeep::Done);
    assert_eq!(
        check(&stored, Usage::Temporary, false, GRACE),
        Upkeep::Renew
    );
    assert_eq!(
        check(&stored, Usage::Unused, false, Duration::from_millis(1)),
        Upkeep::Wait(Timestamp(0).after(GRACE))
    );
    assert!(matches!(
        check(&stored, Usage::Unused, true, GRACE),
        Upkeep::Wait(_)
    ));
    assert_eq!(
        check(&stored, Usage::Unused, false, GRACE),
        Upkeep::Release(removed)
    );
    stored.decision.record = Some(removed);
    assert_eq!(stored.unpublished(), Some(removed));
    assert_eq!(
        check(&stored, Usage::Unused, false, REMOVED_KEPT),
        Upkeep::Forget(removed)
    );
}

#[test]
fn a_new_site_needs_the_primary_site_and_a_recovered_site_needs_all() {
    let mut padua = table(PADUA);
    let new = Progress::default();
    assert!(!new.is_complete(&table(VERONA)) && new.is_serving(&padua));
    assert_eq!(new.sources(&padua), [VERONA]);
    let merged = Progress {
        merged: Some(0),
        ..new
    };
    assert!(merged.is_complete(&padua));
    padua.sites[2].generation = 9;
    assert_eq!(
        (merged.sources(&padua), merged.is_serving(&padua)),
        (vec![VERONA, MANTUA], false)
    );
}

#[test]
fn a_recovered_site_believes_a_branch_only_about_its_own_names_without_a_role() {
    let options = crate::testing::options();
    options.sites.set_table(table(VERONA));
    options
        .sites
        .homes()
        .merge("kate@capulet.lit", record(1, PADUA, HomeState::Active));
    for (address, home, state, is_accepted) in [
        ("juliet@capulet.lit", MANTUA, HomeState::Active, true),
        ("juliet@capulet.lit", SiteId(9), HomeState::Active, false),
        ("kate@capulet.lit", VERONA, HomeState::Active, true),
        ("kate@capulet.lit", MANTUA, HomeState::Active, false),
        ("admin@capulet.lit", VERONA, HomeState::Active, true),
        ("admin@capulet.lit", VERONA, HomeState::Removed, false),
        ("admin@capulet.lit", MANTUA, HomeState::Active, false),
        ("capulet.lit", MANTUA, HomeState::Active, false),
    ] {
        let entry = entry(address, record(9, home, state));
        assert_eq!(
            options.accepts_lost_record(&entry),
            is_accepted,
            "{entry:?}"
        );
    }
}

#[test]
fn a_move_gives_no_rights_to_a_third_site() {
    use HomeState::{Active, Copying, Moving, Releasing};
    let options = crate::testing::options();
    options.sites.set_table(table(VERONA));
    let steps = [(VERONA, Moving), (VERONA, Copying), (MANTUA, Releasing)];
    for (version, (home, state)) in (1..).zip(steps) {
        let record = record(version, home, state);
        options.sites.homes().merge("juliet@capulet.lit", record);
    }
    let homes = options.sites.homes();
    homes.merge("juliet@capulet.lit", record(3, MANTUA, Active));
    homes.merge("nurse@capulet.lit", record(1, VERONA, Active));

    let accepts = |site, from: &str, to: &str| {
        let message = crate::Stanza::message(crate::stanza::MessageType::Chat)
            .with_from(BareJid::new(from).unwrap())
            .with_to(BareJid::new(to).unwrap());
        options.accepts_content(site, &crate::site::entry::Content::Stanza(message), false)
    };
    let [juliet, nurse] = ["juliet@capulet.lit", "nurse@capulet.lit"];
    assert!(accepts(MANTUA, juliet, nurse));
    assert!(!accepts(PADUA, juliet, nurse) && !accepts(PADUA, nurse, juliet));
}
