//! Rooms with their configuration, affiliations and avatars.

use std::collections::BTreeSet;

use data_encoding::HEXLOWER;
use jid::{BareJid, Jid};
use muster_features::room::room_avatar;
use muster_import::{Account, Form, Room};
use muster_proto::accounts::references;
use muster_proto::hooks::FEATURES;
use muster_proto::options::HostKind;
use muster_proto::room::ROOM;
use muster_proto::room::affiliations::{Affiliation, Entry};
use muster_proto::room::import::{ANNOUNCED_FIELD, ImportedRoom};
use muster_proto::store::Write;
use muster_proto::versions::RELEASE_0_2;

use super::differences::OldServer;
use super::ledger::{self, Section, Units};
use super::mechanisms::keep_spelling;
use super::report::{Kind, Outcome};
use super::{CONCURRENT_MAX, Import, Refusal, Result, convert};

/// The field of the ledger with the secret of the room. It tells the imported room from a later
/// one with its address.
pub(super) const SECRET: &str = "secret";

/// The values of a field of a room's configuration. `name` lacks the common prefix.
fn field<'a>(config: &'a Form, name: &str) -> Option<&'a [String]> {
    config
        .get(&format!("muc#roomconfig_{name}"))
        .map(Vec::as_slice)
}

fn has_value(config: &Form, name: &str, value: &str) -> bool {
    field(config, name).is_some_and(|values| values.iter().any(|it| it == value))
}

/// The fields that a room accepts without following them, each with the reason for the report.
fn ignored_fields(config: &Form) -> impl Iterator<Item = (&'static str, &'static str)> {
    let has = |name, value| has_value(config, name, value);
    [
        (
            "enablearchiving",
            has("enablearchiving", "0"),
            "The old server did not archive the room's messages, and Muster does.",
        ),
        (
            "enablelogging",
            has("enablelogging", "1"),
            "Muster publishes no logs of rooms.",
        ),
        (
            "allowinvites",
            has("allowinvites", "0") && has("membersonly", "0"),
            "In Muster, each occupant can invite others to a room that is not members-only.",
        ),
        (
            "presencebroadcast",
            field(config, "presencebroadcast").is_some_and(<[String]>::is_empty),
            "Muster cannot hide the presence of all roles, so it shows them all.",
        ),
        (
            "presencebroadcast",
            has("presencebroadcast", "none"),
            "Muster sends no presence for absent members.",
        ),
    ]
    .into_iter()
    .filter_map(|(name, is_ignored, reason)| is_ignored.then_some((name, reason)))
}

/// The name of the unit with the nicknames of a member.
fn nickname_unit(member: &str) -> String {
    format!("nicknames of {member}")
}

/// Lets the nicknames of a user stay until the merge ends that user's membership.
fn end_nickname_lists(
    room: &BareJid,
    members: &BTreeSet<String>,
    section: &Section,
    units: &mut Units,
) {
    for user in ledger::unit_names(section, Kind::Affiliation) {
        let name = nickname_unit(user);
        units.keep(Kind::RoomPart, &name);
        if !members.contains(user) {
            let removal = FEATURES.remove(room, ImportedRoom::kept_nicks_field(user).as_str());
            units.remove_with((Kind::Affiliation, user), (Kind::RoomPart, &name), removal);
        }
    }
}

impl Import<'_> {
    /// Keeps the vCard of an account whose address is that of a room, and returns whether it is one.
    /// Prosody 13 stores the avatars of rooms like the vCards of users.
    pub(super) fn take_room_vcard(&self, account: &Account) -> Result<bool> {
        let is_room = account.credentials.is_none()
            && account.vcard.is_some()
            && self.options().host(&account.address.domain) == Some(HostKind::Rooms);
        if !is_room {
            return Ok(false);
        }
        let Ok(room) = BareJid::of(&account.address.name, &account.address.domain) else {
            return Ok(false);
        };

        let position = self.spool.borrow_mut().push(&account.vcard)?;
        self.room_vcards.borrow_mut().insert(room, position);
        Ok(true)
    }

    /// Imports a room without its messages.
    pub(super) async fn room(&self, mut source: Room) -> Result {
        let address = match self.hosted(&source.address, HostKind::Rooms) {
            Ok(address) => address,
            Err(reason) => {
                self.report
                    .left_out(Kind::Room, 1, &source.address, &reason);
                return Ok(());
            }
        };
        let fields = self
            .target
            .read(ledger::Ledger::select(address.as_str()))
            .await?;
        let known: Option<String> = fields.get(SECRET)?;
        let is_new = known.is_none();
        let secret = known.unwrap_or_else(|| HEXLOWER.encode(&rand::random::<[u8; 32]>()));
        let mut room = ImportedRoom::new(address.clone(), &secret);
        for field in self.configure(&mut room, &source) {
            self.report.detail(
                format_args!("setting {field}"),
                &address,
                "Muster does not support its value.",
            );
        }
        let mut refusal = self.room_refusal(&room, is_new).await?;
        if !source.subscribers.is_empty() && self.target.versions.require(RELEASE_0_2).is_err() {
            refusal.get_or_insert(Refusal::NotUpgraded);
        }
        if is_new && refusal.is_none() {
            // A user can create the room until its maintenance begins.
            let addresses = std::slice::from_ref(&address);
            self.target.begin_maintenance(addresses).await?;
            refusal = self.room_refusal(&room, is_new).await?;
            if refusal.is_some() {
                self.target.end_maintenance(addresses).await?;
            }
        }
        if let Some(reason) = refusal {
            self.refuse(Kind::Room, &address, reason);
            return Ok(());
        }
        for (name, reason) in ignored_fields(&source.config) {
            self.report.detail(
                format_args!("setting muc#roomconfig_{name}"),
                &address,
                reason,
            );
        }
        if source.occupant_id_salt.is_some() {
            self.report.warn(
                "The occupants of imported rooms get new occupant ids. So apps can refuse to correct or retract \
                 a message from before the switch."
                    .into(),
            );
        }
        let mut writes = vec![];
        if is_new {
            let domain = self
                .options()
                .conference(address.domain().as_str())
                .map(|domain| domain.name.clone());
            self.change_rules(&domain.unwrap_or_default(), |rules| {
                keep_spelling(rules, &address)
            })
            .await?;
            writes = vec![
                self.listing_write(&address),
                room.key_write(),
                ledger::write(address.as_str(), SECRET, &secret),
            ];
        }
        let position = self.room_vcards.borrow_mut().remove(&address);
        let vcard: Option<String> = self.spool.borrow().read(position)?;
        source.vcard = vcard.or(source.vcard);
        let section: Section = fields.get(ledger::DATA)?.unwrap_or_default();
        let (mut units, members) = self.room_units(&mut room, &source).await?;
        self.add_subscriptions(&room, &source.subscribers, &mut units)
            .await?;
        end_nickname_lists(&address, &members, &section, &mut units);
        // Only a private room has members who write from outside.
        if !room.is_anonymous() || has_value(&source.config, "membersonly", "1") {
            let earlier = (!is_new).then_some(&section);
            self.add_nickname_lists(&room, &members, earlier, &mut units)
                .await?;
        }
        self.update_owner(&address, |owner| {
            (owner.is_new, owner.room) = (is_new, Some((secret.into(), room.is_anonymous())))
        });
        let owner = (&address, address.as_str());
        writes.extend(
            self.merge(owner, (ledger::DATA, section), units, is_new)
                .await?,
        );
        // The room checks its subscribers against the changes, and tells their accounts.
        if !is_new && !writes.is_empty() {
            writes.push(FEATURES.remove(&address, ANNOUNCED_FIELD));
        }
        if !source.subscribers.is_empty() || fields.sections.contains_key(ledger::SUBSCRIPTIONS) {
            writes.extend(self.begin_history(&address, is_new).await?);
        }
        let earlier = fields.get(ledger::ENTRIES)?.unwrap_or_default();
        writes.extend(self.hats(&address, is_new, &source.hats, earlier).await?);
        self.target.write(address.as_str(), writes);
        Ok(())
    }

    /// Applies the configuration of the source, and returns the names of the refused fields.
    pub(super) fn configure(&self, room: &mut ImportedRoom, source: &Room) -> Vec<String> {
        let fields = convert::fields(&source.config);
        let refused = room.configure(fields, &self.options().limits, &self.features);
        room.limit_list_readers(self.old_server() == Some(OldServer::Ejabberd));
        if !source.subscribers.is_empty() {
            room.keep_subscribers();
        }
        refused
    }

    /// Why a room is left out. `is_new`: no earlier run has imported it.
    async fn room_refusal(&self, room: &ImportedRoom, is_new: bool) -> Result<Option<Refusal>> {
        if let Some(reason) = self.target.site_refusal(&room.room().address).await? {
            return Ok(Some(reason));
        }

        Ok(
            match self
                .target
                .read(ROOM.raw().get(&room.room().address))
                .await?
            {
                _ if !room.room().is_persistent() => Some(Refusal::TemporaryRoom),
                None => (!is_new).then_some(Refusal::RemovedHere),
                Some(_) if self.is_stored(room.key_write()).await? => None,
                Some(_) => Some(Refusal::RoomExistsHere),
            },
        )
    }

    /// Whether the store has the state of a feature that a write sets.
    pub(super) async fn is_stored(&self, write: Write) -> Result<bool> {
        let Write::SetField(key, field, value) = write else {
            return Ok(false);
        };
        Ok(self
            .target
            .read(FEATURES.raw().get(key.owner, &field))
            .await?
            == Some(value))
    }

    /// Gives each member a list of nicknames, unless the room has one. `earlier` is the section of
    /// a room that is not new.
    async fn add_nickname_lists(
        &self,
        room: &ImportedRoom,
        members: &BTreeSet<String>,
        earlier: Option<&Section>,
        units: &mut Units,
    ) -> Result {
        let is_imported = |member: &str| {
            earlier.is_some_and(|it| ledger::has_unit(it, Kind::RoomPart, &nickname_unit(member)))
        };
        let unknown = members
            .iter()
            .filter(|it| earlier.is_some() && !is_imported(it));
        let unknown = Vec::from_iter(unknown.map(|it| ImportedRoom::kept_nicks_field(it)));
        let mut stored = BTreeSet::new();
        for fields in unknown.chunks(CONCURRENT_MAX) {
            let select = FEATURES.raw().get_many(&room.room().address, fields);
            stored.extend(self.target.read(select).await?.into_iter().map(|it| it.0));
        }

        // The list is a unit of its own, so that a chosen nickname does not hold up a later ban.
        for member in members {
            let name = nickname_unit(member);
            if is_imported(member) || stored.contains(&ImportedRoom::kept_nicks_field(member)) {
                units.keep(Kind::RoomPart, name);
                self.report.count(Kind::RoomPart, Outcome::Unchanged, 1);
            } else {
                units.add(Kind::RoomPart, name, vec![room.kept_nicks_write(member)]);
            }
        }
        Ok(())
    }

    /// The units of a room apart from the lists of nicknames, and its local members.
    async fn room_units(
        &self,
        room: &mut ImportedRoom,
        source: &Room,
    ) -> Result<(Units, BTreeSet<String>)> {
        let address = room.room().address.clone();
        let mut units = Units::default();
        if let Some(subject) = &source.subject {
            room.set_subject(
                &subject.text,
                subject.nick.as_deref(),
                subject.time.map(convert::time),
            );
        }
        units.add(Kind::Room, "", room.description_writes());
        units.add(
            Kind::RoomPart,
            "of features",
            Vec::from_iter(room.settings_write()),
        );
        let prepare =
            |(jid, nick): &(String, String)| Some((Jid::new(jid).ok()?.into_bare(), nick.clone()));
        let mut nicknames: std::collections::BTreeMap<_, _> =
            source.nicknames.iter().filter_map(prepare).collect();
        let mut members = BTreeSet::new();
        let mut owners = Vec::<BareJid>::new();
        for muster_import::Affiliation {
            jid,
            affiliation,
            reason,
        } in &source.affiliations
        {
            let Some(affiliation) = Affiliation::parse(affiliation) else {
                self.report.lost(
                    Kind::Affiliation,
                    format_args!("{address}, {jid}"),
                    "It is not known.",
                );
                continue;
            };
            let holder = self
                .holder(jid, affiliation == Affiliation::Outcast, address.as_str())
                .await?;
            let Some(user) = holder.map(Jid::into_bare) else {
                continue;
            };
            let nick = nicknames
                .remove(&user)
                .filter(|nick| address.with_resource_str(nick).is_ok());
            let entry = Entry {
                affiliation,
                nick,
                reason: reason.clone(),
                ..Entry::default()
            };
            units.add(
                Kind::Affiliation,
                &user,
                room.affiliation_writes(&user, &entry),
            );
            let is_local = references::is_local(&user, self.options());
            if is_local && user.node().is_some() && affiliation >= Affiliation::Member {
                members.insert(user.to_string());
            }
            owners.extend((is_local && affiliation == Affiliation::Owner).then_some(user));
        }
        for user in nicknames.keys() {
            self.report.detail(
                format_args!("nickname of {user}"),
                &address,
                "The user has no affiliation.",
            );
        }
        if let Some(owner) = owners.iter().min() {
            units.add(
                Kind::RoomPart,
                "quota",
                room.quota_writes(owner, self.options()),
            );
        }
        if let Some(text) = &source.vcard {
            let refused = |_| "Its picture is not base64, or it has more than four.";
            match convert::element(text)
                .and_then(|it| room_avatar::import_writes(room.room(), &it).map_err(refused))
            {
                Ok(writes) => units.add(Kind::RoomPart, "avatar", writes),
                Err(reason) => self.report.lost_detail("avatar", &address, reason),
            }
        }
        Ok((units, members))
    }
}
