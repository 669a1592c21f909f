//! The parts of an account, and the rules that combine them.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::collector::skipped;
use crate::input::Parsed;
use crate::model::{
    Account, Address, ArchivePreferences, Contact, Credentials, Damage, PushRegistration, Record,
    Request, ScramHash, ScramKeys,
};
use crate::xml;

/// One fact about an account.
#[derive(Serialize, Deserialize)]
pub enum Part {
    /// The source lists the account.
    Exists,
    Password(String),
    /// The account exists, and the source has a placeholder for its password.
    NoPassword,
    Keys(ScramKeys),
    Disabled,
    Created(i64),
    /// The time of a logout, and its status text.
    LastSeen(i64, String),
    Contact(Contact),
    /// A contact and one of its groups.
    ContactGroup(String, String),
    Request(Request),
    /// The block list. It replaces the privacy lists, as in Prosody.
    Blocked(Vec<String>),
    /// A privacy list with its name (XEP-0016).
    PrivacyList(String, Vec<Rule>),
    /// The name of the default privacy list.
    PrivacyDefault(String),
    Preferences(ArchivePreferences),
    Vcard(String),
    Private(String),
    Push(PushRegistration),
}

/// An item of a privacy list (XEP-0016 §2.1).
#[derive(Serialize, Deserialize)]
pub struct Rule {
    /// `jid`, `group` or `subscription`. It is empty in a rule for everybody.
    pub kind: String,
    pub value: String,
    pub denies: bool,
    pub order: i64,
    /// The rule is not limited to some kinds of stanza.
    pub covers_all: bool,
    /// The rule names messages, requests or presence that the user receives.
    pub covers_incoming: bool,
}

impl Part {
    /// A password in plain text. No server accepts an empty one.
    pub fn password(text: &str) -> Self {
        if text.is_empty() {
            Self::NoPassword
        } else {
            Self::Password(text.to_owned())
        }
    }

    /// SCRAM keys. Their length shows the hash, because exports name it wrongly or not at all.
    pub fn keys(
        stored_key: Vec<u8>,
        server_key: Vec<u8>,
        salt: Vec<u8>,
        iterations: i64,
    ) -> Parsed<Self> {
        let hash = match (stored_key.len(), server_key.len()) {
            (20, 20) => ScramHash::Sha1,
            (32, 32) => ScramHash::Sha256,
            (64, 64) => ScramHash::Sha512,
            _ => return Err("The keys have the length of no known hash."),
        };
        let iterations = u32::try_from(iterations)
            .ok()
            .filter(|count| *count > 0 && !salt.is_empty());
        let iterations = iterations.ok_or("The salt or the iteration count is invalid.")?;
        Ok(Self::Keys(ScramKeys {
            hash,
            salt,
            iterations,
            stored_key,
            server_key,
        }))
    }

    /// SCRAM keys from stored key, server key and salt in base64. ejabberd's export
    /// encodes them twice.
    pub fn base64_keys([stored, server, salt]: [&str; 3], iterations: i64) -> Parsed<Self> {
        let decode = |text: &[u8]| {
            let text: Vec<u8> = text
                .iter()
                .copied()
                .filter(|it| !it.is_ascii_whitespace() && *it != b'=')
                .collect();
            STANDARD_NO_PAD
                .decode(text)
                .map_err(|_| "A key or the salt is not base64.")
        };
        let mut parts = [
            decode(stored.as_bytes())?,
            decode(server.as_bytes())?,
            decode(salt.as_bytes())?,
        ];
        if matches!(parts[0].len(), 28 | 44 | 88) {
            parts = [decode(&parts[0])?, decode(&parts[1])?, decode(&parts[2])?];
        }
        let [stored, server, salt] = parts;
        Self::keys(stored, server, salt, iterations)
    }

    /// An element in private XML storage. ejabberd records a ban there, together
    /// with the old password.
    pub fn private(namespace: &str, xml: String) -> Self {
        if namespace.ends_with("ejabberd:banned") {
            Self::Disabled
        } else {
            Self::Private(xml)
        }
    }

    /// A push registration. `children` are those of its `<enable/>`, as XML.
    pub fn push(service: &str, node: &str, time: Option<i64>, children: &str) -> Parsed<Self> {
        if service.is_empty() {
            return Err("It names no app server.");
        }

        let mut xml = "<enable xmlns='urn:xmpp:push:0'".to_owned();
        xml::write_attribute("jid", service, &mut xml);
        if !node.is_empty() {
            xml::write_attribute("node", node, &mut xml);
        }
        xml.extend([">", children, "</enable>"]);
        Ok(Self::Push(PushRegistration { time, xml }))
    }
}

/// The reason for an entry of a list that lacks its address.
pub const NO_ADDRESS: &str = "It has no address.";

const PLACEHOLDER: &str = "The password is empty, or is the user's name, which Openfire exports if it cannot read a password. \
                           The account gets no password. Its user needs the directory, or a link from `muster user reset-link`.";

/// A roster item with this value of the attribute `subscription` (RFC 6121 §2.1.2.5).
pub fn contact(jid: &str, name: Option<&str>, subscription: &str) -> Parsed<Contact> {
    if jid.is_empty() {
        return Err(NO_ADDRESS);
    }

    let (to, from) = match subscription {
        "none" => (false, false),
        "to" => (true, false),
        "from" => (false, true),
        "both" => (true, true),
        _ => return Err("The subscription state is unknown."),
    };
    Ok(Contact {
        jid: jid.to_owned(),
        name: filled(name),
        to,
        from,
        ..Contact::default()
    })
}

/// The text, unless it is empty.
pub fn filled(text: Option<&str>) -> Option<String> {
    text.filter(|text| !text.is_empty()).map(str::to_owned)
}

/// Combines the parts of one account.
#[derive(Default)]
pub struct Builder {
    account: Account,
    /// Times alone do not count, because ejabberd keeps the last logout of a deleted account.
    has_content: bool,
    contacts: BTreeMap<String, Contact>,
    groups: Vec<(String, String)>,
    blocked: Option<Vec<String>>,
    lists: BTreeMap<String, Vec<Rule>>,
    default_list: Option<String>,
}

impl Builder {
    /// Adds a part.
    pub fn add(&mut self, part: Part) {
        let account = &mut self.account;
        self.has_content |= !matches!(part, Part::Created(_) | Part::LastSeen(..));
        match part {
            Part::Exists => {}
            Part::Password(text) => {
                // ejabberd bans an account by giving it such a password.
                account.is_disabled |= text.starts_with("BANNED_ACCOUNT--");
                account.credentials.get_or_insert_default().password = Some(text);
            }
            Part::NoPassword => _ = account.credentials.get_or_insert_default(),
            Part::Keys(keys) => {
                let scram = &mut account.credentials.get_or_insert_default().scram;
                scram.retain(|other| other.hash != keys.hash);
                scram.push(keys);
                scram.sort_by_key(|keys| keys.hash);
            }
            Part::Disabled => account.is_disabled = true,
            Part::Created(time) => {
                account.created = Some(account.created.map_or(time, |it| it.min(time)))
            }
            Part::LastSeen(time, status) => {
                account.last_seen = account.last_seen.take().max(Some((time, status)))
            }
            Part::Contact(contact) => _ = self.contacts.insert(contact.jid.clone(), contact),
            Part::ContactGroup(jid, group) => self.groups.push((jid, group)),
            Part::Request(request) => account.requests.push(request),
            Part::Blocked(jids) => self.blocked.get_or_insert_default().extend(jids),
            Part::PrivacyList(name, rules) => _ = self.lists.insert(name, rules),
            Part::PrivacyDefault(name) => self.default_list = Some(name),
            Part::Preferences(preferences) => account.archive_preferences = Some(preferences),
            Part::Vcard(xml) => account.vcard = Some(xml),
            Part::Private(xml) => account.private.push(xml),
            Part::Push(registration) => account.push.push(registration),
        }
    }

    /// Returns the account, preceded by what is left out of it. All lists are sorted.
    pub fn finish(mut self, address: Address) -> Vec<Record> {
        let mut records = Vec::new();
        let credentials = self.account.credentials.as_ref();
        if credentials.is_some_and(Credentials::is_empty) {
            records.push(skipped(Damage::None, "password", &address, PLACEHOLDER));
        }

        let blocks = self.blocks(&address, &mut records);
        let mut account = Account {
            address,
            blocked: self.blocked.unwrap_or(blocks),
            ..self.account
        };
        for (jid, group) in self.groups {
            self.contacts
                .entry(jid)
                .and_modify(|contact| contact.groups.push(group));
        }
        account.roster = self.contacts.into_values().collect();
        account.requests.sort_by(|a, b| a.from.cmp(&b.from));
        account.requests.dedup_by(|a, b| a.from == b.from);
        account.push.sort_by(|a, b| b.cmp(a));
        let lists = account.roster.iter_mut().map(|contact| &mut contact.groups);
        let preferences = account
            .archive_preferences
            .iter_mut()
            .flat_map(|it| [&mut it.always, &mut it.never]);
        for list in lists
            .chain(preferences)
            .chain([&mut account.blocked, &mut account.private])
        {
            list.sort();
            list.dedup();
        }
        records.extend(self.has_content.then(|| Record::Account(Box::new(account))));
        records
    }

    /// The rules of the default list that are blocks (XEP-0191 §5). Reports all other rules
    /// that have an effect.
    fn blocks(&mut self, address: &Address, records: &mut Vec<Record>) -> Vec<String> {
        let mut blocked = Vec::new();
        for (name, mut rules) in std::mem::take(&mut self.lists) {
            if self.default_list.as_ref() != Some(&name) {
                let reason =
                    "It is not the default list. Muster has a block list instead of privacy lists.";
                records.push(skipped(
                    Damage::None,
                    format_args!("privacy list {name}"),
                    address,
                    reason,
                ));
                continue;
            }
            rules.sort_by_key(|rule| rule.order);
            rules.pop_if(|last| last.kind.is_empty() && !last.denies);
            for rule in rules {
                if rule.kind == "jid" && rule.denies && rule.covers_all {
                    blocked.push(rule.value);
                } else {
                    let subject = if rule.kind.is_empty() {
                        "everybody"
                    } else {
                        &rule.value
                    };
                    let what = format_args!("privacy rule {} for {subject}", rule.order);
                    let damage = if self.protects(&rule) {
                        Damage::lost(address)
                    } else {
                        Damage::None
                    };
                    records.push(skipped(
                        damage,
                        what,
                        address,
                        "Only a rule that denies everything to an address is a block.",
                    ));
                }
            }
        }
        blocked
    }

    /// Whether somebody could reach or see the user without this rule. An address without a
    /// subscription gets no presence anyway.
    fn protects(&self, rule: &Rule) -> bool {
        let peer = Address::of(&rule.value);
        let contact = self.contacts.get(&peer.to_string());
        let is_stranger =
            rule.kind == "jid" && !peer.name.is_empty() && contact.is_none_or(|it| !it.from);
        rule.denies && (rule.covers_all || rule.covers_incoming || !is_stranger)
    }
}
