//! Rosters, subscriptions, presence, and logins among offline contacts.

use std::slice;

use crate::wide::Feature;
use crate::wide::bench::Bench;
use crate::wide::client::{Client, ensure_count};
use crate::wide::data::{AVATAR_ID, AVATAR_NODE, PUBSUB_NS, User, avatar, publish};
use crate::wide::server::Kind;

const ROSTER: &str = "<query xmlns='jabber:iq:roster'/>";
/// The usual number of contacts.
const CONTACTS: usize = 50;
/// One of this number of a group's members has an avatar.
const MEMBERS_PER_AVATAR: usize = 5;

pub(super) const FEATURES: &[Feature] = &[
    Feature {
        name: "session",
        size: 20,
        unit: "users",
        runs_on: Kind::any,
        run: sessions,
    },
    Feature {
        name: "roster",
        size: 490,
        unit: "contacts",
        runs_on: Kind::any,
        run: roster,
    },
    Feature {
        name: "presence",
        size: 20,
        unit: "online contacts",
        runs_on: Kind::any,
        run: online_contacts,
    },
    Feature {
        name: "login",
        size: CONTACTS,
        unit: "offline contacts",
        runs_on: Kind::any,
        run: plain_login,
    },
    Feature {
        name: "login-app",
        size: CONTACTS,
        unit: "offline contacts",
        runs_on: Kind::any,
        run: |bench, size| app_login(bench, size, CONTACTS),
    },
    Feature {
        name: "login-rosters",
        size: CONTACTS,
        unit: "contacts of each of 50 offline contacts",
        runs_on: Kind::any,
        run: |bench, size| app_login(bench, CONTACTS, size),
    },
    Feature {
        name: "shared-group",
        size: 490,
        unit: "offline members",
        runs_on: Kind::any,
        run: shared_group,
    },
];

fn sessions(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let users = bench.addresses("user", size);
    bench.seed(users.iter().map(User::new))?;

    bench.time("log in and out", || {
        let session = |user: &String| log_in_with_roster(bench, user, 0)?.go_online();
        users.iter().try_for_each(session)
    });
    Ok(())
}

fn roster(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let owner = bench.address("owner");
    let contacts = bench.addresses("contact", size);
    bench.seed([User::new(&owner).with_contacts(&contacts)])?;
    let mut strangers = bench.clients("stranger", 10)?;
    for stranger in &mut strangers {
        stranger.get("", ROSTER)?;
        stranger.go_online()?;
    }

    bench.time("log in and get", || {
        log_in_with_roster(bench, &owner, size).map(drop)
    });

    let mut client = log_in_with_roster(bench, &owner, size)?;
    bench.time("get 5 times", || {
        (0..5).try_for_each(|_| ensure_count(&client.get("", ROSTER)?, "<item ", size))
    });

    bench.time("rename 20", || {
        for (number, contact) in contacts.iter().cycle().take(20).enumerate() {
            let item = format!("<item jid='{contact}' name='Name {number}'/>");
            let query = format!("<query xmlns='jabber:iq:roster'>{item}</query>");
            client.send(&format!("<iq type='set' id='rename'>{query}</iq>"))?;
            client.expect(&format!("Name {number}"))?;
        }
        client.ping()
    });

    bench.time("subscribe to 10", || {
        for stranger in &mut strangers {
            let to = &stranger.address;
            client.send(&format!("<presence to='{to}' type='subscribe'/>"))?;
            stranger.expect("type='subscribe'")?;
            stranger.send(&format!("<presence to='{owner}' type='subscribed'/>"))?;
            client.expect("subscription='to'")?;
        }
        Ok(())
    });
    Ok(())
}

fn online_contacts(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let owner = bench.address("owner");
    let contacts = bench.addresses("contact", size);
    let contact = |address| User::new(address).with_contacts(slice::from_ref(&owner));
    let user = User::new(&owner).with_contacts(&contacts);
    bench.seed(contacts.iter().map(contact).chain([user]))?;
    introduce_app(bench)?;
    let mut apps = Vec::new();
    for contact in &contacts {
        let mut app = bench.log_in(contact)?;
        app.send_app_presence()?;
        app.ping()?;
        apps.push(app);
    }
    let mut all_expect = |text: &str| apps.iter_mut().try_for_each(|it| it.expect(text).map(drop));

    let mut client = bench.log_in(&owner)?;
    bench.time("go online", || {
        client.send("<presence><status>Hello</status></presence>")?;
        client.expect_many(size, "urn:example:app")?;
        all_expect("Hello")
    });

    bench.time("change 10 times", || {
        (0..10).try_for_each(|number| {
            let status = format!("<status>Status {number}</status>");
            client.send(&format!("<presence>{status}</presence>"))?;
            all_expect(&status)
        })
    });

    bench.time("publish 10 avatars", || {
        (0..10).try_for_each(|number| {
            let id = format!("{number:040}");
            client.set("", &publish(AVATAR_NODE, &id, &avatar(&id)))?;
            all_expect(&id)
        })
    });
    Ok(())
}

/// Creates a user whose `count` contacts have avatars, and `each` contacts of their own.
fn seed_contacts(bench: &Bench<'_>, count: usize, each: usize) -> anyhow::Result<User> {
    let contacts = bench.addresses("contact", count);
    let user = User::new(bench.address("owner")).with_contacts(&contacts);
    let mut theirs = bench.addresses("other", each - 1);
    theirs.push(user.address.clone());

    let contact = |address| User::new(address).with_contacts(&theirs).with_avatar();
    bench.seed(contacts.iter().map(contact).chain([user.clone()]))?;
    Ok(user)
}

fn plain_login(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let user = seed_contacts(bench, size, CONTACTS)?;

    bench.time("without events", || {
        log_in_with_roster(bench, &user.address, size)?.go_online()
    });
    Ok(())
}

fn app_login(bench: &Bench<'_>, count: usize, each: usize) -> anyhow::Result<()> {
    let user = seed_contacts(bench, count, each)?;
    introduce_app(bench)?;

    for name in ["with avatars", "with avatars, again"] {
        bench.time(name, || {
            log_in_as_app(bench, &user.address, count, &user.contacts)
        });
    }
    Ok(())
}

fn shared_group(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let members = bench.addresses("member", size + 1);
    let portrayed = &members[..size.div_ceil(MEMBERS_PER_AVATAR)];
    let member = |(number, address)| User {
        has_avatar: number < portrayed.len(),
        ..User::new(address)
    };
    bench.seed(members.iter().enumerate().map(member))?;
    let name = bench.name("group");
    bench.server.add_group(&name, &members)?;
    introduce_app(bench)?;

    let user = &members[size];
    bench.time("login without events", || {
        log_in_with_roster(bench, user, size)?.go_online()
    });
    bench.time("login with avatars", || {
        log_in_as_app(bench, user, size, portrayed)
    });
    Ok(())
}

fn log_in_with_roster(bench: &Bench<'_>, user: &str, contacts: usize) -> anyhow::Result<Client> {
    let mut client = bench.log_in(user)?;
    ensure_count(&client.get("", ROSTER)?, "<item ", contacts)?;
    Ok(client)
}

/// Logs in, and gets the ids of the avatars of `portrayed`, who are offline contacts.
fn log_in_as_app(
    bench: &Bench<'_>,
    user: &str,
    contacts: usize,
    portrayed: &[String],
) -> anyhow::Result<()> {
    let mut app = log_in_with_roster(bench, user, contacts)?;
    app.send_app_presence()?;
    if bench.server.subject.kind != Kind::Ejabberd {
        return app.expect_many(portrayed.len(), AVATAR_ID);
    }

    // ejabberd sends no events of offline contacts, so the app must ask.
    let request = format!("<pubsub xmlns='{PUBSUB_NS}'><items node='{AVATAR_NODE}'/></pubsub>");
    let mut portrayed = portrayed.iter();
    portrayed.try_for_each(|contact| ensure_count(&app.get(contact, &request)?, "<info ", 1))
}

/// Lets each node learn the capabilities of the app, as it has in a service that is in use.
fn introduce_app(bench: &Bench<'_>) -> anyhow::Result<()> {
    for mut app in bench.clients("first", bench.server.plain.len())? {
        app.send_app_presence()?;
        // The client answers the server's query while it waits.
        (0..3).try_for_each(|_| app.ping())?;
    }
    Ok(())
}
