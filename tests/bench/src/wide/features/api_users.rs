//! The API for accounts, contacts, groups, rooms and messages.

use serde_json::{Value, json};

use crate::wide::Feature;
use crate::wide::api::{Api, await_success, ensure_length, ensure_member, repeat};
use crate::wide::bench::Bench;
use crate::wide::data::{PASSWORD, User, body};
use crate::wide::server::{DOMAIN, Kind, ROOMS};

/// The number of single changes to a long list. The names of the operations state it.
const CHANGES: usize = 50;
/// The members that one request adds. Its body can have 64 KiB.
const MEMBERS_PER_REQUEST: usize = 500;

pub(super) const FEATURES: &[Feature] = &[
    Feature {
        name: "api-accounts",
        size: 100,
        unit: "accounts",
        runs_on: Kind::is_muster,
        run: accounts,
    },
    Feature {
        name: "api-contacts",
        size: 490,
        unit: "contacts",
        runs_on: Kind::is_muster,
        run: contacts,
    },
    Feature {
        name: "api-groups",
        size: 300,
        unit: "accounts",
        runs_on: Kind::is_muster,
        run: groups,
    },
    Feature {
        name: "api-rooms",
        size: 50,
        unit: "rooms",
        runs_on: Kind::is_muster,
        run: rooms,
    },
    Feature {
        name: "api-room-members",
        size: 100,
        unit: "members and messages",
        runs_on: Kind::is_muster,
        run: room_members,
    },
    Feature {
        name: "api-messages",
        size: 100,
        unit: "messages",
        runs_on: Kind::is_muster,
        run: messages,
    },
];

fn accounts(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let accounts = bench.addresses("user", size);
    bench.seed(accounts.iter().map(User::new))?;
    let api = Api::open(bench)?;
    let list = format!("/accounts?prefix={}", bench.name("user"));

    bench.time("create 20 with passwords", || {
        bench.addresses("new", 20).iter().try_for_each(|jid| {
            let created = api.post("/accounts", json!({"jid": jid, "password": PASSWORD}))?;
            ensure_member(&created, "jid", jid.as_str())
        })
    });
    bench.time("list all", || api.list(&list, "accounts", size));
    bench.time("read each", || {
        accounts.iter().try_for_each(|jid| {
            ensure_member(&api.get(&format!("/accounts/{jid}"))?, "enabled", true)
        })
    });

    let tenth = &accounts[..size.div_ceil(10)];
    bench.time("set the profiles of a tenth", || {
        tenth.iter().try_for_each(|jid| {
            let path = format!("/accounts/{jid}/profile");
            api.put(&path, json!({"name": "Juliet"}))?;
            ensure_member(&api.get(&path)?, "name", "Juliet")
        })
    });
    bench.time("disable a tenth, and list them", || {
        for jid in tenth {
            api.patch(&format!("/accounts/{jid}"), json!({"enabled": false}))?;
        }
        api.list(&format!("{list}&enabled=false"), "accounts", tenth.len())
    });
    bench.time("remove a tenth", || {
        tenth.iter().try_for_each(|jid| {
            api.delete(&format!("/accounts/{jid}"))?;
            api.ensure_absent(&format!("/accounts/{jid}"))
        })
    });
    Ok(())
}

fn contacts(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let owner = [bench.address("owner")];
    let contacts = bench.addresses("contact", size);
    let others = contacts
        .iter()
        .map(|it| User::new(it).with_contacts(&owner));
    bench.seed(others.chain([User::new(&owner[0]).with_contacts(&contacts)]))?;

    let api = Api::open(bench)?;
    let account = format!("/accounts/{}", owner[0]);
    let roster = format!("{account}/roster");
    let added = bench.addresses("added", CHANGES);

    bench.time("read the roster 5 times", || {
        repeat(5, || ensure_length(&api.get(&roster)?, "contacts", size))
    });
    bench.time("add 50", || {
        for jid in &added {
            api.put(&format!("{roster}/{jid}"), json!({"name": "Romeo"}))?;
        }
        ensure_member(&api.get(&account)?, "contacts", size + CHANGES)
    });
    bench.time("remove 50", || {
        for jid in &added {
            api.delete(&format!("{roster}/{jid}"))?;
        }
        ensure_member(&api.get(&account)?, "contacts", size)
    });
    bench.time("remove the account", || {
        api.delete(&account)?;
        api.ensure_absent(&account)?;

        let mut sample = contacts.iter().step_by(size.div_ceil(5));
        sample.try_for_each(|jid| {
            await_success(bench, || {
                let roster = api.get(&format!("/accounts/{jid}/roster"))?;
                let is_subscribed = roster["contacts"][0]["subscription"] == "both";
                anyhow::ensure!(!is_subscribed, "{jid} keeps its subscription");
                Ok(())
            })
        })
    });
    Ok(())
}

fn groups(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let accounts = bench.addresses("user", size);
    let latecomers = bench.addresses("late", CHANGES);
    bench.seed(accounts.iter().chain(&latecomers).map(User::new))?;

    let api = Api::open(bench)?;
    let groups = format!("/groups/{DOMAIN}");
    let add = |id: &str, accounts: &[String]| {
        let members: Value = accounts.iter().map(|jid| json!({"jid": jid})).collect();
        let changed = api.post(&format!("{groups}/{id}/members"), json!({"add": members}))?;
        ensure_member(&changed, "added", accounts.len())
    };
    let create = |id: &str, accounts: &[String]| {
        api.post(&groups, json!({"id": id}))?;
        let mut requests = accounts.chunks(MEMBERS_PER_REQUEST);
        requests.try_for_each(|accounts| add(id, accounts))
    };
    let remove = |id: &str| {
        api.delete(&format!("{groups}/{id}"))?;
        api.ensure_absent(&format!("{groups}/{id}"))
    };

    let all = bench.name("all");
    bench.time("create a group of all", || create(&all, &accounts));
    bench.time("add 50 members singly", || {
        latecomers.chunks(1).try_for_each(|one| add(&all, one))
    });
    bench.time("list its members", || {
        let path = format!("{groups}/{all}/members?limit=50");
        api.list(&path, "members", size + CHANGES)
    });

    let team = |number: usize| bench.name(&format!("team{number}"));
    let teams = accounts.chunks(10).len();
    bench.time("create groups of ten", || {
        let mut teams = accounts.chunks(10).enumerate();
        teams.try_for_each(|(number, members)| create(&team(number), members))
    });
    bench.time("list the groups", || {
        let path = format!("{groups}?prefix={}", bench.name("team"));
        api.list(&path, "groups", teams)
    });
    bench.time("the groups of 50 accounts", || {
        accounts.iter().cycle().take(CHANGES).try_for_each(|jid| {
            ensure_length(&api.get(&format!("/accounts/{jid}/groups"))?, "groups", 2)
        })
    });
    bench.time("remove the groups of ten", || {
        (0..teams).try_for_each(|number| remove(&team(number)))
    });
    bench.time("remove the group of all", || remove(&all));
    Ok(())
}

fn rooms(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let api = Api::open(bench)?;
    let prefix = bench.name("room");
    let rooms: Vec<_> = (0..size)
        .map(|it| format!("{prefix}{it}@{ROOMS}"))
        .collect();
    let list = format!("/rooms?prefix={prefix}");

    bench.time("create each", || {
        let create = |jid| api.post("/rooms", json!({"jid": jid})).map(drop);
        rooms.iter().try_for_each(create)
    });
    bench.time("list all", || api.list(&list, "rooms", size));
    bench.time("search one 10 times", || {
        let path = format!("{list}&search=room0@");
        repeat(10, || api.list(&path, "rooms", 1))
    });
    bench.time("read each", || {
        let read = |jid| ensure_member(&api.get(&format!("/rooms/{jid}"))?, "persistent", true);
        rooms.iter().try_for_each(read)
    });
    bench.time("remove each", || {
        for jid in &rooms {
            api.delete(&format!("/rooms/{jid}"))?;
        }
        api.list(&list, "rooms", 0)
    });
    Ok(())
}

fn room_members(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let members = bench.addresses("member", size);
    bench.seed(members.iter().map(User::new))?;

    let api = Api::open(bench)?;
    let jid = format!("{}@{ROOMS}", bench.name("room"));
    let room = format!("/rooms/{jid}");
    let archive = format!("{room}/archive?limit=100");
    api.post("/rooms", json!({"jid": jid, "members_only": true}))?;

    bench.time("add each member", || {
        for member in &members {
            let entry = json!({"jid": member, "affiliation": "member"});
            api.post(&format!("{room}/affiliations"), entry)?;
        }
        ensure_member(&api.get(&room)?, "members", size)
    });
    bench.time("list the members", || {
        let path = format!("{room}/affiliations?affiliation=member");
        api.list(&path, "affiliations", size)
    });
    bench.time("send the messages", || {
        (0..size).try_for_each(|number| {
            let message = json!({"to": jid, "from": "Bot", "body": body(number)});
            api.post("/messages", message).map(drop)
        })
    });
    bench.time("read the archive", || api.list(&archive, "messages", size));
    bench.time("erase the archive", || {
        api.delete(&format!("{room}/archive"))?;
        api.list(&archive, "messages", 0)
    });
    bench.time("remove the room", || {
        api.delete(&room)?;
        api.ensure_absent(&room)
    });
    Ok(())
}

fn messages(bench: &mut Bench<'_>, size: usize) -> anyhow::Result<()> {
    let [sender, online, offline] = ["sender", "online", "offline"].map(|it| bench.address(it));
    bench.seed([&sender, &online, &offline].map(User::new))?;
    let mut client = bench.log_in(&online)?;
    client.go_online()?;

    let api = Api::open(bench)?;
    let message = |to: &str, number| json!({"from": sender, "to": to, "body": body(number)});
    let mut deliver = |has_key: bool| {
        (0..size).try_for_each(|number| {
            let key = number.to_string();
            let header = has_key.then_some(("idempotency-key", key.as_str()));
            api.call(
                "POST",
                "/messages",
                &message(&online, number),
                header.as_slice(),
            )?;
            client.expect(&format!("word{number}<")).map(drop)
        })
    };

    bench.time("to an online account", || deliver(false));
    bench.time("with idempotency keys", || deliver(true));
    bench.time("to an offline account", || {
        for number in 0..size {
            api.post("/messages", message(&offline, number))?;
        }
        ensure_member(&api.get(&format!("/accounts/{offline}"))?, "waiting", size)
    });
    Ok(())
}
