//! A wrong wall clock changes no limit and no timer, and no date that is written
//! after its correction.

use jid::BareJid;
use muster_proto::accounts::{self, AccountEnvironment, AccountError, LOCK, Operation, with_lock};
use muster_proto::archive::RetentionClock;
use muster_proto::datetime::stamp;
use muster_proto::ns;
use muster_proto::store::Store;
use muster_proto::testing::accounts::finish;

use crate::testing::{Client, World, new_world};

const DAY: i64 = 86_400;
const JULIET: &str = "juliet@capulet.lit";
const ROOM: &str = "hall@conference.capulet.lit";

/// Sends a stanza, and returns all that the client gets for it.
fn ask(world: &mut World, client: Client, xml: &str) -> String {
    world.hears(client);
    world.says(client, xml);
    world.hears_xml(client).concat()
}

fn message(to: &str, body: &str) -> String {
    let kind = if to == ROOM { "groupchat" } else { "chat" };
    format!("<message to='{to}' type='{kind}'><body>{body}</body></message>")
}

fn query(archive: &str, form: &str) -> String {
    format!(
        "<iq id='q' type='set' to='{archive}'><query xmlns='{}'>{form}</query></iq>",
        ns::MAM
    )
}

#[test]
fn a_step_changes_neither_rate_limits_nor_the_time_to_resume() {
    for seconds in [-300, -DAY, DAY] {
        let mut world = new_world();
        let romeo = world.enter("romeo@montague.lit/a");
        let juliet = world.enter("juliet@capulet.lit/a");
        world.enables(juliet, true, None);
        world.leaves(juliet);
        world.says(romeo, &message(JULIET, "one"));
        world.step_clock(seconds);
        assert_eq!(ask(&mut world, romeo, &message(JULIET, "two")), "");
        for (wait, sessions) in [(599, 1), (62, 0)] {
            world.wait(wait);
            assert_eq!(
                world.session(JULIET).map_or(0, |it| it.resources.len()),
                sessions,
                "{seconds}"
            );
        }
    }
}

#[test]
fn messages_after_a_correction_keep_their_order_and_have_the_right_date() {
    let mut world = new_world();
    let juliet = world.enter("juliet@capulet.lit/a");
    let date = stamp(world.now);
    let join = format!(
        "<presence to='{ROOM}/Juliet'><x xmlns='{}'/></presence>",
        ns::MUC
    );
    world.says(juliet, &join);
    let form = "<x xmlns='jabber:x:data' type='submit'>";
    let owner = format!("<query xmlns='{}'>{form}</x></query>", ns::MUC_OWNER);
    world.says(
        juliet,
        &format!("<iq id='c' type='set' to='{ROOM}'>{owner}</iq>"),
    );
    let until_now = format!("{form}<field var='end'><value>{date}</value></field></x>");
    for archive in [JULIET, ROOM] {
        for (seconds, body) in [(400 * DAY, "one"), (-400 * DAY, "two")] {
            world.step_clock(seconds);
            world.says(juliet, &message(archive, body));
        }
        let all = ask(&mut world, juliet, &query(archive, ""));
        assert_eq!(
            all.split_once(">one<").unwrap().1.matches(&date).count(),
            1,
            "{all}"
        );
        let past = ask(&mut world, juliet, &query(archive, &until_now));
        assert!(past.contains(">two<") && !past.contains(">one<"), "{past}");
    }
    let history = ask(&mut world, juliet, &join);
    assert_eq!(history.matches(&date).count(), 1, "{history}");
}

#[test]
fn an_item_after_a_correction_has_the_right_date() {
    let mut world = new_world();
    let juliet = world.enter("juliet@capulet.lit/a");
    let request = |xml: &str| {
        format!(
            "<iq id='p' type='set'><pubsub xmlns='{}'>{xml}</pubsub></iq>",
            ns::PUBSUB
        )
    };
    for seconds in [DAY, -DAY] {
        world.step_clock(seconds);
        world.says(
            juliet,
            &request("<publish node='n'><item><a xmlns='urn:a'/></item></publish>"),
        );
    }
    let last = ask(
        &mut world,
        juliet,
        &request("<subscribe node='n' jid='juliet@capulet.lit/a'/>"),
    );
    assert!(last.contains(&stamp(world.now)), "{last}");
}

/// Does what the task of a node does.
fn synchronize(world: &mut World) {
    let host = world.host();
    let options = host.options();
    finish(
        options
            .retention_clock
            .synchronize(&host, options, host.clocks()),
    )
    .unwrap();
}

/// A server that keeps messages for 30 days, and has accepted its date.
fn with_retention() -> (World, Client) {
    let mut world = new_world();
    world.options.archive_days_max = 30;
    let juliet = world.enter("juliet@capulet.lit/a");
    synchronize(&mut world);
    (world, juliet)
}

/// Whether the message "first" survives a check of the archive.
fn keeps_first(world: &mut World, juliet: Client) -> bool {
    synchronize(world);
    world.says(juliet, &message(JULIET, "new"));
    ask(world, juliet, &query(JULIET, "")).contains(">first<")
}

#[test]
fn retention_follows_a_jump_forward_only_after_30_days_also_after_a_restart() {
    let (mut world, juliet) = with_retention();
    world.says(juliet, &message(JULIET, "first"));
    world.step_clock(400 * DAY);
    world.options.registries.retention_clock = RetentionClock::default();

    for (days, is_kept) in [(0, true), (29, true), (1, false)] {
        world.wait(days * DAY.unsigned_abs());
        assert_eq!(keeps_first(&mut world, juliet), is_kept, "{days}");
    }
}

#[test]
fn a_message_that_was_archived_with_a_date_in_the_past_is_not_old() {
    let (mut world, juliet) = with_retention();
    world.step_clock(-40 * DAY);
    synchronize(&mut world);
    world.says(juliet, &message(JULIET, "first"));

    world.step_clock(40 * DAY);
    world.wait(DAY.unsigned_abs());
    assert!(keeps_first(&mut world, juliet));
}

#[test]
fn the_lock_of_a_dead_holder_lasts_one_minute_on_any_clock() {
    for seconds in [-DAY, DAY] {
        let mut world = new_world();
        {
            let host = world.host();
            let mut cx = std::task::Context::from_waker(std::task::Waker::noop());
            let mut holder = Box::pin(with_lock(&host, "name", async |_| {
                std::future::pending::<()>().await
            }));
            for _ in 0..20 {
                assert!(holder.as_mut().poll(&mut cx).is_pending());
            }
        }
        world.step_clock(seconds);
        assert!(matches!(
            finish(with_lock(&world.host(), "name", async |_| ())),
            Err(AccountError::Busy)
        ));
        world.wait(60);
        assert!(finish(with_lock(&world.host(), "name", async |_| ())).is_ok());
    }
}

#[test]
fn a_holder_that_has_lost_its_lock_neither_changes_the_account_nor_releases_the_lock() {
    let juliet = BareJid::new(JULIET).unwrap();
    let mut cx = std::task::Context::from_waker(std::task::Waker::noop());

    for requests in 0.. {
        let mut world = new_world();
        world.account(JULIET);
        let host = world.host();
        let mut holder = Box::pin(accounts::run(&host, &juliet, Operation::Close));
        if (0..requests).any(|_| holder.as_mut().poll(&mut cx).is_ready()) {
            break;
        }

        let Some((date, time, number)) = finish(LOCK.get(JULIET).read(&host)).unwrap() else {
            continue;
        };
        let next_holder = (date, time, !number);
        finish(host.write(vec![LOCK.put(JULIET, &next_holder)])).unwrap();
        let existed = finish(host.exists(&juliet)).unwrap().is_some();

        assert_eq!(
            finish(holder).is_err(),
            existed,
            "after {requests} requests"
        );
        assert_eq!(finish(host.exists(&juliet)).unwrap().is_some(), existed);
        assert_eq!(
            finish(LOCK.get(JULIET).read(&host)).unwrap(),
            Some(next_holder)
        );
    }
}
