//! Limits the saved rights of a removed address to those that it still had at its removal.
//!
//! What the record of the removal does not confirm returns in its closed form. A restriction that
//! only the record has cannot return, so the address is closed to strangers in its place.

use std::collections::BTreeSet;
use std::rc::Rc;

use jid::BareJid;
use muster_proto::archive::Remains;
use muster_proto::ended_rights::{self, BLOCKS, EndedRights, Identity, Right};
use muster_proto::maintenance::Mark;
use muster_proto::options::HostKind;
use muster_proto::pubsub::Access;
use muster_proto::room::affiliations::{Affiliation, Entry};
use muster_proto::room::restore::{self, AccessSetting};
use muster_proto::room::{AFFILIATIONS, KEY_STATE};
use muster_proto::session::Item;
use muster_proto::store::Write;
use serde_json::json;
use tokio::sync::OnceCell;

use super::Restore;
use super::address::AddressRestore;
use super::rights::{Rights, close};
use crate::backup::{BackupError, refused};

const NO_RECORD: &str = "Muster has no record of its rights at the removal, so it grants none. \
                         Check the rights that are left out, and repeat later bans and blocks.";

/// The settings by which a banned user could enter a room.
const ADMITTING: [&str; 2] = ["membersonly", "allowinvites"];

/// A removal that is read at its first use.
pub(super) type SharedRemoval = OnceCell<Rc<Removal>>;

/// The record of one removal, with its key. Without a record, no right is confirmed.
pub(super) struct Removal(Identity, Option<EndedRights>);

impl Removal {
    pub(super) fn is_recorded(&self) -> bool {
        self.1.is_some()
    }

    pub(super) fn had(&self, right: Right<'_>) -> bool {
        self.1.as_ref().is_some_and(|it| it.has(&self.0, right))
    }

    /// The number of recorded restrictions that are not among these.
    pub(super) fn lost_restrictions<'a>(&self, known: impl Iterator<Item = Right<'a>>) -> usize {
        let confirmed = known.filter(|it| it.is_restriction() && self.had(*it));
        let recorded = self.1.as_ref().map_or(0, |it| it.restrictions);
        recorded.saturating_sub(confirmed.count())
    }

    /// The number of recorded bans of other users than these.
    fn lost_bans<'a>(&self, users: impl Iterator<Item = &'a BareJid>) -> usize {
        self.lost_restrictions(users.map(|user| Right::Affiliation(user, Affiliation::Outcast)))
    }

    /// The write that removes the record, if there is one.
    pub(super) fn clear(&self) -> Option<Write> {
        self.is_recorded().then(|| self.0.clear())
    }

    /// Whether the first account saw the presence of the second, and the reverse.
    fn directions(&self, one: &BareJid, other: &BareJid) -> (bool, bool) {
        (
            self.had(Right::Presence(one, other)),
            self.had(Right::Presence(other, one)),
        )
    }
}

/// Ends the directions of a subscription that had ended. Returns whether the item returns.
fn limit_item(item: &mut Item, (to, from): (bool, bool)) -> bool {
    let saved = (item.to, item.from, item.approved);
    item.to &= to;
    item.from &= from;
    item.approved &= from;

    item.to || item.from || item.approved || item.ask || saved == (false, false, false)
}

impl Restore<'_> {
    pub(super) async fn removal(&self, identity: Identity) -> Result<Removal, BackupError> {
        let record = self.target.read(identity.select()).await?;
        Ok(Removal(identity, record))
    }

    /// Whether a removed room can have had a ban that does not return.
    pub(super) async fn may_lack_bans(&self, room: &BareJid) -> Result<bool, BackupError> {
        let key = self.saved_states(room)?.and_then(|it| it.json(KEY_STATE));
        let identity = Identity::of_room(&self.config.options, room, key);
        let removal = self.removal(identity).await?;

        let rows = self.saved.all(room.as_str(), AFFILIATIONS.table)?;
        let users = Vec::from_iter(rows.iter().filter_map(|it| BareJid::stored(&it.field).ok()));
        Ok(!removal.is_recorded() || removal.lost_bans(users.iter()) > 0)
    }
}

impl AddressRestore<'_> {
    /// Limits `rights`. Returns the users who were no longer members of the room, and the state of
    /// the archive at the removal.
    pub(super) async fn limit_to_removal(
        &mut self,
        rights: &mut Rights,
    ) -> Result<(BTreeSet<BareJid>, Remains), BackupError> {
        let options = &self.restore.config.options;
        let address = self.address;
        let identity = match (self.kind, rights.nodes.first()) {
            (HostKind::Users, _) => self.identity(address),
            (HostKind::Rooms, _) => {
                Identity::of_room(options, address, rights.states.json(KEY_STATE))
            }
            (_, Some((_, node))) => Identity::of_node(options, address, node),
            (_, None) => return Ok(Default::default()),
        };
        let removal = self.restore.removal(identity).await?;
        if !removal.is_recorded() {
            self.plan.note(address, NO_RECORD);
        }

        let remains = removal.1.as_ref().map(|it| it.archive.clone());
        let remains = remains.unwrap_or_default();
        if let Some(room) = &mut rights.room {
            // A subject outlasts the expiry of its message.
            let is_removed = |id| remains.lacks(id) && !removal.had(Right::Subject(id));
            room.limit_subject(address, is_removed);
        }

        if self.kind == HostKind::Rooms {
            return Ok((self.limit_room(rights, &removal)?, remains));
        }
        limit_nodes(address, rights, &removal);
        self.limit_blocks(rights, &removal);
        self.limit_contacts(rights, &removal).await?;
        Ok((BTreeSet::new(), remains))
    }

    /// Returns the users who were no longer members.
    fn limit_room(
        &mut self,
        rights: &mut Rights,
        removal: &Removal,
    ) -> Result<BTreeSet<BareJid>, BackupError> {
        let address = self.address;
        let lost = removal.lost_bans(rights.affiliations.iter().map(|(user, _)| user));
        if lost > 0 {
            let text = format!(
                "Bans that were added after the backup, and cannot return: {lost}. \
                 So the room admits only members. Repeat the bans before you open it."
            );
            self.plan.note(address, text);
        }
        let former_members = limit_affiliations(rights, removal);
        let is_kept = |user: &BareJid, text: &str| {
            removal.had(Right::Grant(user, text)) && !former_members.contains(user)
        };
        for (name, json) in rights.states.retain_grants(is_kept) {
            rights.set_state(address, &name, json);
        }

        let Some(room) = &mut rights.room else {
            return Ok(former_members);
        };
        self.limit_password(room.password(), removal);
        let is_doubtful = |it: &AccessSetting| {
            it.is_open() && (!removal.had(it.right()) || lost > 0 && ADMITTING.contains(&it.name))
        };
        let settings = room.access_settings(&rights.states).into_iter();
        let limits = &self.restore.config.options.limits;
        let closed = room.close(settings.filter(is_doubtful), &rights.states, limits);
        let invalid = |_| refused(format!("the saved configuration of {address} is invalid"));
        if let Some((name, json)) = closed.map_err(invalid)? {
            rights.set_state(address, name, json.to_string());
        }
        Ok(former_members)
    }

    /// Gives the room a random password, unless it had the saved one or none at its removal.
    fn limit_password(&mut self, password: &mut Option<String>, removal: &Removal) {
        let had = |text: Option<&str>| removal.had(restore::password(text).right());
        if had(password.as_deref()) || had(None) {
            return;
        }

        let random = data_encoding::HEXLOWER.encode(&rand::random::<[u8; 16]>());
        if password.replace(random).is_some() {
            self.plan
                .leave_out(self.address, "the password of the backup", None);
        }
        let words = muster_shell::operands(&[self.address.as_str(), "roomsecret=PASSWORD"]);
        let text = format!(
            "The room has a random password, because it may have got another one after the backup. \
             Replace it with `muster room set {words}`."
        );
        self.plan.note(self.address, text);
    }

    /// Adds the later blocks of saved contacts. If another block is lost, only contacts can read
    /// the open nodes.
    fn limit_blocks(&mut self, rights: &mut Rights, removal: &Removal) {
        let json = rights.states.json(BLOCKS).unwrap_or_default();
        let mut blocks = serde_json::from_str::<BTreeSet<String>>(&json).unwrap_or_default();
        let saved = blocks.len();
        let contacts = rights.roster.iter().map(|(contact, _)| contact.to_string());
        blocks.extend(contacts.filter(|contact| removal.had(Right::Block(contact))));
        if blocks.len() > saved {
            rights.set_state(self.address, BLOCKS, json!(blocks).to_string());
        }

        let lost = removal.lost_restrictions(blocks.iter().map(|it| Right::Block(it)));
        if lost == 0 {
            return;
        }
        for (_, node) in &mut rights.nodes {
            if node.config.access == Access::Open {
                node.config.access = Access::Presence;
            }
        }
        let text = format!(
            "Blocks that were added after the backup, and cannot return: {lost}. Add them again."
        );
        self.plan.note(self.address, text);
    }

    fn identity(&self, account: &BareJid) -> Identity {
        let generation = self.restore.holders.generation(account);
        Identity::of_account(&self.restore.config.options, account, generation)
    }

    async fn limit_contacts(
        &self,
        rights: &mut Rights,
        removal: &Removal,
    ) -> Result<(), BackupError> {
        let address = self.address;

        for (contact, mut item) in std::mem::take(&mut rights.roster) {
            let (mut to, mut from) = removal.directions(address, &contact);
            // Of two removed contacts, only the first has recorded their subscription.
            if (item.to && !to || item.from && !from)
                && let Some(other) = self.removal_of_returning(&contact).await?
            {
                let earlier = other.directions(address, &contact);
                to |= earlier.0;
                from |= earlier.1;
            }
            if limit_item(&mut item, (to, from)) {
                rights.roster.push((contact, item));
            }
        }

        rights
            .contacts
            .retain_mut(|(contact, item)| limit_item(item, removal.directions(contact, address)));
        Ok(())
    }

    /// The removal of an account that this run creates, or that an interrupted run has created.
    async fn removal_of_returning(
        &self,
        account: &BareJid,
    ) -> Result<Option<Rc<Removal>>, BackupError> {
        let restore = self.restore;
        let read = async || restore.removal(self.identity(account)).await.map(Rc::new);
        if let Some(shared) = restore.returning.get(account) {
            return Ok(Some(shared.get_or_try_init(read).await?.clone()));
        }

        let mark = restore.target.read(Mark::select(account)).await?;
        if mark.is_some_and(|mark| mark.is_new) {
            read().await.map(Some)
        } else {
            Ok(None)
        }
    }
}

/// Gives each user the lower of the two affiliations. Returns the users who lose their membership.
fn limit_affiliations(rights: &mut Rights, removal: &Removal) -> BTreeSet<BareJid> {
    use Affiliation::{Admin, Member, Outcast, Owner};
    let mut former_members = BTreeSet::new();

    rights.affiliations.retain_mut(|(user, entry)| {
        let mut all = [Member, Outcast, Admin, Owner].into_iter();
        let last = all.find(|it| removal.had(Right::Affiliation(user, *it)));

        let affiliation = entry.affiliation.min(last.unwrap_or_default());
        if affiliation < Member && entry.affiliation >= Member {
            former_members.insert(user.clone());
            *entry = Entry::default();
        }
        entry.affiliation = affiliation;
        affiliation != Affiliation::None
    });
    former_members
}

fn limit_nodes(address: &BareJid, rights: &mut Rights, removal: &Removal) {
    for (name, node) in &mut rights.nodes {
        let name = name.as_str();
        // The creator can have handed the node over. The administrators own it in that case.
        if node.config.creator.is_some() && !removal.is_recorded() {
            node.config.creator = Some(address.to_domain());
        }
        if !removal.had(Right::Access(name, &ended_rights::access(node))) {
            close(node);
        }

        node.members.retain(|user, it| {
            it.name() == Affiliation::Outcast.name()
                || removal.had(Right::NodeMember(name, user, it.name()))
        });
        node.subscribers
            .retain(|it, _| removal.had(Right::Subscriber(name, it)));
        node.silent.retain(|it| node.subscribers.contains_key(it));
    }
}
