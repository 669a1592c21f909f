//! Passes over a directory in memory, against the state machines.

mod accounts;
mod groups;
mod sites;

use std::cell::{Cell, RefCell};

use jid::BareJid;
use muster_ldap::{Dn, Error, Group, Malformed, Member, Profile, Settings, User};
use muster_proto::accounts::{AccountEnvironment, Message, mirror};
use muster_proto::groups::GroupId;
use muster_proto::sasl::Credentials;
use muster_proto::site::SiteId;
use muster_proto::stanza::Stanza;
use muster_proto::testing::accounts::{TestHost, finish};
use muster_proto::testing::{World, options};

use crate::{Node, Reader, Report, Synchroniser};

const DOMAIN: &str = "capulet.lit";

/// The content of one server.
#[derive(Clone, Default)]
struct Server {
    url: &'static str,
    users: Vec<User>,
    malformed: Vec<Malformed>,
    groups: Vec<Group>,
    malformed_groups: Vec<Malformed>,
    /// A listing of users fails after so many entries.
    size_limit: Option<usize>,
}

impl Reader for Server {
    fn server(&self) -> &str {
        self.url
    }

    fn referrals(&self) -> &[String] {
        &[]
    }

    async fn users(
        &mut self,
        _: bool,
        mut each: impl AsyncFnMut(Vec<Result<User, Malformed>>) -> bool,
    ) -> Result<(), Error> {
        let users = self
            .users
            .iter()
            .take(self.size_limit.unwrap_or(usize::MAX))
            .cloned()
            .map(Ok);
        each(
            users
                .chain(self.malformed.iter().cloned().map(Err))
                .collect(),
        )
        .await;
        self.size_limit
            .map_or(Ok(()), |_| Err(Error::Truncated("size limit".into())))
    }

    async fn user(&mut self, dn: &str) -> Result<Option<User>, Error> {
        Ok(self.users.iter().find(|user| user.dn == dn).cloned())
    }

    async fn groups(&mut self, each: impl FnMut(Result<Group, Malformed>)) -> Result<(), Error> {
        self.groups
            .iter()
            .cloned()
            .map(Ok)
            .chain(self.malformed_groups.iter().cloned().map(Err))
            .for_each(each);
        Ok(())
    }
}

struct TestNode<'a> {
    host: TestHost<'a>,
    /// The node dies after it has been asked so often whether it is responsible.
    checks_left: Cell<usize>,
    /// The moves that the pass has begun.
    moves: RefCell<Vec<(BareJid, SiteId)>>,
}

impl<'a> Node for TestNode<'a> {
    type Host = TestHost<'a>;

    fn host(&self) -> &TestHost<'a> {
        &self.host
    }

    fn is_responsible(&self) -> bool {
        self.checks_left
            .replace(self.checks_left.get().saturating_sub(1))
            > 0
    }

    async fn move_account(&self, account: &BareJid, site: SiteId) -> Result<(), String> {
        self.moves.borrow_mut().push((account.clone(), site));
        Ok(())
    }

    async fn request(&self, request: Stanza) -> Result<(), String> {
        self.host
            .deliver(vec![Message::Stanza(
                request.with_from(BareJid::new(DOMAIN).unwrap()),
            )])
            .await;
        Ok(())
    }
}

/// A domain with its directory.
struct Company {
    world: World,
    server: Server,
    settings: Settings,
    synchroniser: Synchroniser,
    passes: usize,
}

fn address(name: &str) -> BareJid {
    BareJid::new(&format!("{name}@{DOMAIN}")).unwrap()
}

impl Company {
    /// A synchronised directory of romeo, juliet and so many further users. The first two are in
    /// the group `Verona`.
    fn of(others: usize) -> Self {
        let mut company = Self::before_first_pass(others);
        assert_eq!(company.pass().users, others + 2);
        company
    }

    fn before_first_pass(others: usize) -> Self {
        let options = options();
        options
            .domains
            .update(DOMAIN, |domain| domain.search = true);
        let world = World::with_features(options, muster_features::all());
        let settings = Settings::default();
        let server = Server {
            url: "a",
            ..Server::default()
        };
        let synchroniser = Synchroniser::new(DOMAIN, &settings);
        let mut company = Self {
            world,
            server,
            settings,
            synchroniser,
            passes: 0,
        };
        company.world.now.0 = 1_800_000_000_000;
        for name in ["romeo".into(), "juliet".into()]
            .into_iter()
            .chain((0..others).map(|n| format!("user{n}")))
        {
            company.hire(&name, &format!("id of {name}"));
        }
        company.set_group("Verona", &["romeo", "juliet"]);
        company
    }

    fn hire(&mut self, name: &str, id: &str) {
        let profile = Profile {
            display_name: Some(format!("Name of {name}")),
            ..Profile::default()
        };
        self.server.users.push(User {
            dn: format!("cn={id}"),
            id: id.into(),
            name: name.into(),
            is_disabled: false,
            version: String::new(),
            modified: self.world.now.0 / 1_000,
            password_changed: 0,
            site: None,
            profile: Some(profile),
        });
    }

    fn change(&mut self, name: &str, change: impl FnOnce(&mut User)) {
        let user = self
            .server
            .users
            .iter_mut()
            .find(|user| user.name == name)
            .unwrap();
        user.modified = self.world.now.0 / 1_000;
        change(user);
    }

    fn dismiss(&mut self, prefix: &str) -> Vec<User> {
        self.server
            .users
            .extract_if(.., |user| user.name.starts_with(prefix))
            .collect()
    }

    /// Sets the members of a group. Names of groups begin with a capital letter.
    fn set_group(&mut self, name: &str, members: &[&str]) {
        let member = |name: &&str| {
            if name.starts_with(char::is_uppercase) {
                Member::Dn(Dn::new(&format!("CN={name}")))
            } else {
                Member::Name((*name).into())
            }
        };
        let members = members.iter().map(member).collect();
        let modified = self.world.now.0 / 1_000;
        self.server.groups.retain(|group| group.id != name);
        let dn = format!("cn={name}");
        let id = name.to_owned();
        self.server.groups.push(Group {
            dn,
            id,
            name: name.into(),
            description: None,
            members,
            modified,
        });
    }

    /// Another node takes over.
    fn restart(&mut self) {
        self.synchroniser = Synchroniser::new(DOMAIN, &self.settings);
    }

    fn pass(&mut self) -> Report {
        self.pass_until_death(usize::MAX)
    }

    /// Runs a pass, after which 30 seconds go by.
    fn pass_until_death(&mut self, checks: usize) -> Report {
        self.passes += 1;
        let node = TestNode {
            host: self.world.host(),
            checks_left: checks.into(),
            moves: RefCell::default(),
        };
        // Each host counts its random numbers from zero.
        for _ in 0..self.passes * 1_000 {
            _ = node.host.random();
        }
        let report = finish(self.synchroniser.pass(&node, Ok(self.server.clone()))).clone();
        self.world.now.0 += 30_000;
        report
    }

    fn confirm(&mut self, id: u32) {
        finish(crate::confirm(&self.world.host(), DOMAIN, id)).unwrap();
    }

    fn account(&mut self, name: &str) -> Option<Credentials> {
        finish(mirror::read(&self.world.host(), &address(name))).unwrap()
    }

    fn has_access(&mut self, name: &str) -> bool {
        self.account(name).is_some_and(|account| !account.disabled)
    }

    fn group(&mut self, id: &str) -> Option<muster_proto::groups::Group> {
        finish(muster_proto::groups::get(
            &self.world.host(),
            &GroupId::new(DOMAIN, id),
        ))
        .unwrap()
    }

    /// The names of the members of a shared group, separated by spaces.
    fn members(&mut self, id: &str) -> String {
        let members = finish(muster_proto::groups::members(
            &self.world.host(),
            &GroupId::new(DOMAIN, id),
            "",
            1_000,
        ));
        let names: Vec<_> = members
            .unwrap()
            .iter()
            .map(|it| it.address.node().unwrap().to_string())
            .collect();
        names.join(" ")
    }

    /// The stanzas that a client of this user receives after it has sent a stanza.
    fn answer(&mut self, name: &str, xml: &str) -> String {
        let client = self.world.enter(&format!("{name}@{DOMAIN}/test"));
        self.world.says(client, xml);
        let answer = self.world.hears_xml(client).concat();
        self.world.closes(client);
        answer
    }
}

#[test]
fn an_unchanged_directory_causes_no_writes() {
    let mut company = Company::of(300);
    company.hire("not a name", "invalid");
    company.change("user1", |user| user.is_disabled = true);
    company.dismiss("user2");
    let first = company.pass();
    assert_eq!(
        (first.skipped_count, first.disabled, first.hold.is_some()),
        (1, 1, true)
    );

    let writes = company.world.store.batches;
    assert_eq!(company.pass().hold, first.hold);
    company.restart();
    company.pass();
    company.server.url = "b";
    for user in company.server.users.iter_mut() {
        user.version = "of another server".into();
    }
    company.pass();
    company.synchroniser.request_full_pass();
    assert_eq!(company.pass().error, None);
    assert_eq!(company.world.store.batches, writes);
}

#[test]
fn another_node_completes_a_pass_that_ends_at_any_write() {
    for checks in 0.. {
        let mut company = Company::of(3);
        company.change("juliet", |user| user.is_disabled = true);
        company.dismiss("user0");
        company.dismiss("user1");
        company.hire("user1", "another id");
        company.hire("nurse", "id of nurse");
        company.set_group("Verona", &["romeo", "juliet", "nurse", "user1"]);
        company.set_group("Mantua", &["user0", "user2"]);
        let is_complete = company.pass_until_death(checks).error.is_none();
        company.restart();
        let Report {
            users,
            disabled,
            removed,
            groups,
            skipped,
            ..
        } = company.pass();
        assert_eq!(
            (users, disabled, removed, groups, skipped),
            (4, 1, 1, 2, vec![]),
            "{checks}"
        );
        assert_eq!(
            [company.members("verona"), company.members("mantua")],
            ["nurse romeo user1", "user2"]
        );
        assert!(
            !company.has_access("juliet")
                && !company.has_access("user0")
                && company.has_access("user1")
        );
        let profile = company.answer(
            "nurse",
            "<iq type='get' id='v'><vCard xmlns='vcard-temp'/></iq>",
        );
        assert!(
            profile.contains("<FN>Name of nurse</FN>"),
            "{checks}: {profile}"
        );
        if is_complete {
            return assert!(checks > 8);
        }
    }
}
