//! The stored part of a room, and requests that wait for the store. The room confirms a change only
//! after the store has written it.
//!
//! The *document* of a room holds its configuration, subject and open invitations. Affiliations,
//! messages and the state of features have their own tables. The *listing* is the room's entry in
//! the list of rooms of its domain.
//!
//! While `store_then` or `query_before_change` waits for the store, the room is *busy*. It still
//! handles messages and presence, but further changes wait in `defer_request`.
//!
//! `step.running` and `step.serve` tie the work to its request, so that a new owner node can repeat
//! the request after a failover. `traced` lets message tracing follow the request across the wait.
//!
//! `step.store` is a write that can fail. `step.persist` repeats a write until the store has it.

use jid::BareJid;
use serde::{Deserialize, Serialize};

use super::affiliations::{Affiliation, Entry};
use super::broadcast::traced;
use super::config::Config;
use super::history::History;
use super::invite::Invitations;
use super::kept_sessions::KeptSessions;
use super::lost_sessions::LostSessions;
use super::members::KeptNicks;
use super::missed_messages::Recipients;
use super::reach::Reach;
use super::{Room, Stage, Subject, restore};
use crate::base::codecs;
use crate::entities::ended_rights::{EndedRights, Identity, Right};
use crate::entities::hooks::{FEATURES, State};
use crate::entities::machine::{Env, Step, Timestamp, answers};
use crate::model::archive::{HISTORY, Remains, id_of_copy};
use crate::model::authorization::Requester;
use crate::model::events::journal::JOURNAL_HEADS;
use crate::model::imported::{DATA_SECTION, ENTRIES_SECTION, IMPORTED};
use crate::model::lists::{ListQuery, Listing, ROOMS};
use crate::model::profile::VCARD;
use crate::model::site::reads::Gathered;
use crate::ns;
use crate::stanza::{Condition, IqType, Kind, Stanza, StanzaError};
use crate::store::catalogue::{self, RecordOwner, Removal};
use crate::store::{Page, Query, Reply, Select, StoreError, Write};

crate::store::table! {
    /// The configuration and the subject of a persistent room.
    pub ROOM: Document<StoredRoom> = "room", Codec::JSON,
    owner: Room, removal: Erase, moved: Yes, readers: None, damaged: Fail, flags: [Access];
    /// The affiliations with a room, including its bans.
    pub AFFILIATIONS: Map<BareJid, Entry> = "affiliations", Codec::JSON,
    owner: Room, removal: Erase, moved: Yes, readers: None, damaged: Fail, flags: [Access];
    /// The persistent rooms that list an account as a member or more. Rooms write it.
    pub MEMBERSHIPS: Map<BareJid, ()> = "memberships", Codec::EMPTY,
    owner: Account, removal: Keep, moved: Copied, readers: None, damaged: Skip;
    /// The state of a room with its occupants while it moves. The entries together
    /// are one JSON text.
    pub MOVED_ROOM: Log<Vec<u8>> = "moved-room", Codec::BYTES,
    owner: Room, removal: Keep, moved: Yes, readers: None, damaged: Fail
}

/// Characters of a text in the list of rooms.
const LISTED_CHARS_MAX: usize = 300;

/// The number of log entries that are read on loading, independent of the configuration.
const LOADED_MAX: usize = 1_000;

/// The document of a persistent room, as JSON.
#[derive(Default, Serialize, Deserialize)]
pub struct StoredRoom {
    pub(super) config: Config,
    /// The message that set the subject, as XML.
    pub(super) subject: Option<String>,
    pub(super) subject_at: Option<u64>,
    pub(super) invitations: Invitations,
    /// See [`crate::next`].
    #[cfg(feature = "next-version")]
    #[serde(default)]
    steps: u64,
}

impl StoredRoom {
    pub(super) fn without_subject(self) -> Self {
        Self {
            subject: None,
            subject_at: None,
            ..self
        }
    }
}

/// Facts that this node has learnt from the store. They are not replicated.
#[derive(Clone, Debug, Default)]
pub(super) struct Findings {
    /// The list of rooms still lists a temporary room that ended with its node.
    has_stale_listing: bool,
    /// A crash has ended a destruction before it removed the archive.
    has_stale_archive: bool,
    /// The creator has too many persistent rooms, so this one does not become
    /// persistent by default.
    pub(super) stays_temporary: bool,
    /// A stored value is damaged, so the room only accepts its destruction by an administrator.
    pub(super) is_damaged: bool,
}

/// The listing of a room with this configuration. Long texts are shortened, because a search
/// reads many entries.
pub(super) fn listing_of(config: &Config, reach: Reach) -> Listing {
    let domain_only = reach.lists_in_domain(config);
    let short = |text: &str| text.chars().take(LISTED_CHARS_MAX).collect();
    Listing {
        name: short(&config.name),
        public: config.public || domain_only,
        domain_only,
        description: short(&config.description),
        lang: short(&config.lang),
        is_open: !config.members_only && config.password.is_none(),
        is_anonymous: config.is_anonymous(),
    }
}

/// The queries to the store before the first input.
pub(super) fn queries(address: &BareJid) -> Vec<Query> {
    let page = Page {
        limit: LOADED_MAX,
        newest: true,
        ..Page::default()
    };

    vec![
        Query::Map(JOURNAL_HEADS.key(address)),
        Query::Document(ROOM.key(address)),
        Query::Map(AFFILIATIONS.key(address)),
        Query::Page(HISTORY.key(address), page),
        Query::Map(FEATURES.key(address)),
        Query::Field(ROOMS.key(address.domain().as_str()), address.to_string()),
    ]
}

impl Room {
    /// Restores the room from the store. Without a document the room does not exist, and only its
    /// [`Recipients`] count.
    pub(super) fn read_stored(&mut self, replies: Vec<Reply>) -> Result<(), StoreError> {
        let [document, affiliations, history, states, listing] = answers(replies)?;
        let owner = self.address.as_str();
        let Some(document) = ROOM.decode(owner, document).transpose() else {
            // A listing without a document belongs to a temporary room that ended with its node.
            self.findings.has_stale_listing = listing.into_document()?.is_some();
            let mut fields = states.into_map()?;
            fields.retain(|(name, _)| name.starts_with(Recipients::NAME));
            self.findings.has_stale_archive =
                !fields.is_empty() && !history.into_page()?.is_empty();
            return self.features.restore(owner, fields);
        };

        // The destruction of a damaged room needs all that is readable, to update the
        // tables of its users.
        let states = self.features.restore(owner, states.into_map()?);
        self.affiliations = AFFILIATIONS
            .decode(owner, affiliations)?
            .into_iter()
            .collect();
        let document = states.and(document)?;

        self.exists = true;
        self.config = document.config;
        self.invitations = document.invitations;
        self.subject = Subject {
            message: document
                .subject
                .and_then(|xml| codecs::stanza(&ROOM, owner, "", xml.as_bytes())),
            at: document.subject_at.map(Timestamp),
        };

        self.history = History::load(owner, history.into_page()?);
        self.history.shrink(self.config.history_max);

        Ok(())
    }

    /// Closes a room after loading has found an unreadable value. The room then accepts only its
    /// destruction by an administrator. `is_damaged` is not replicated, so the room also becomes
    /// members-only without members, which keeps it closed on a backup node.
    pub(super) fn close_damaged(&mut self) {
        self.exists = true;
        self.findings.is_damaged = true;
        self.config = Config {
            members_only: true,
            persistent: true,
            ..Config::default()
        };
        let without_rights = |user: &BareJid| (user.clone(), Entry::default());
        self.affiliations = self.affiliations.users().map(without_rights).collect();
    }

    /// Whether an administrator of the service asks to destroy the room.
    pub(super) fn is_destruction_by_admin(&self, iq: &Stanza, env: &Env<'_>) -> bool {
        iq.kind == Kind::Iq(IqType::Set)
            && iq
                .from
                .as_ref()
                .is_some_and(|from| self.is_service_admin(&Requester::of(from), env))
            && iq
                .child("query", ns::MUC_OWNER)
                .is_some_and(|query| query.has_child("destroy", ns::MUC_OWNER))
    }

    /// Writes, and continues when the store has written. If the write fails, the request is
    /// refused. Later changes wait meanwhile.
    ///
    /// The caller must have checked that the room is not busy, and deferred the request otherwise.
    /// Without writes, `then` runs at once.
    pub(super) fn store_then<F>(
        &mut self,
        writes: Vec<Write>,
        request: Stanza,
        step: &mut Step<'_, Self>,
        then: F,
    ) where
        F: FnOnce(&mut Self, &Stanza, &mut Step<'_, Self>) + Send + 'static,
    {
        if writes.is_empty() {
            return then(self, &request, step);
        }

        self.writing.begin_change();
        let running = step.running(&request);

        let written =
            move |room: &mut Self, reply: Result<(), StanzaError>, step: &mut Step<'_, Self>| {
                room.writing.end_change();

                let before = step.out.effects.len();
                match reply {
                    Ok(_) => then(room, &request, step),
                    Err(error) => step.refuse(&request, error),
                }
                traced(request.trace, &mut step.out.effects[before..]);

                room.catch_up(step);
            };

        step.serve(running, |step| step.store(writes, written));
    }

    /// Asks the store before a change, and continues with the answer. Later changes wait meanwhile.
    pub(super) fn query_before_change<T: 'static, F>(
        &mut self,
        query: Select<T>,
        request: Stanza,
        step: &mut Step<'_, Self>,
        then: F,
    ) where
        F: FnOnce(&mut Self, Result<T, StoreError>, Stanza, &mut Step<'_, Self>) + Send + 'static,
    {
        let running = step.running(&request);
        let answered = self.hold_changes(request, then);
        step.serve(running, |step| step.query(query, answered));
    }

    /// Like `query_before_change`, but asks all sites.
    pub(super) fn gather_before_change<T: 'static, F>(
        &mut self,
        query: Select<T, ListQuery>,
        request: Stanza,
        step: &mut Step<'_, Self>,
        then: F,
    ) where
        F: FnOnce(&mut Self, Result<Gathered<T>, StoreError>, Stanza, &mut Step<'_, Self>)
            + Send
            + 'static,
    {
        let running = step.running(&request);
        let answered = self.hold_changes(request, then);
        step.serve(running, |step| step.gather(query, answered));
    }

    /// Makes later changes wait until the returned continuation gets its answer.
    fn hold_changes<A, F>(
        &mut self,
        request: Stanza,
        then: F,
    ) -> impl FnOnce(&mut Self, A, &mut Step<'_, Self>) + Send + use<A, F>
    where
        F: FnOnce(&mut Self, A, Stanza, &mut Step<'_, Self>) + Send + 'static,
    {
        self.writing.begin_change();

        move |room: &mut Self, reply: A, step: &mut Step<'_, Self>| {
            room.writing.end_change();

            let trace = request.trace;
            let before = step.out.effects.len();
            then(room, reply, request, step);
            traced(trace, &mut step.out.effects[before..]);

            room.catch_up(step);
        }
    }

    /// Continues when the store has these writes and all earlier ones. Later changes wait meanwhile.
    pub(super) fn persist_before_change<F>(
        &mut self,
        writes: Vec<Write>,
        request: Stanza,
        step: &mut Step<'_, Self>,
        then: F,
    ) where
        F: FnOnce(&mut Self, Stanza, &mut Step<'_, Self>) + Send + 'static,
    {
        let running = step.running(&request);
        let stored =
            self.hold_changes(request, |room, (), request, step| then(room, request, step));
        step.serve(running, |step| {
            step.persist_then(writes, |room, step| stored(room, (), step));
        });
    }

    /// Sends a query to the store without blocking later changes.
    pub(super) fn query_in_background<F>(
        &mut self,
        query: Select<u64>,
        step: &mut Step<'_, Self>,
        then: F,
    ) where
        F: FnOnce(&mut Self, Result<u64, StoreError>, &mut Step<'_, Self>) + Send + 'static,
    {
        self.writing.begin();
        step.query(query, |room, reply, step| {
            room.writing.end();
            then(room, reply, step);
        });
    }

    /// Holds a request until the current change is stored.
    /// The room then handles it again from the start, with all checks.
    pub(super) fn defer_request(&mut self, request: Stanza, step: &mut Step<'_, Self>) {
        let is_stranger = request
            .from
            .as_ref()
            .is_none_or(|from| self.is_stranger(&Requester::of(from), step));
        if !self.writing.has_space(is_stranger) {
            return step.refuse(&request, Condition::ResourceConstraint);
        }

        step.serve(step.running(&request), |step| {
            // The request is replicated, so that it survives a failover while it waits.
            step.keep_request();
            self.writing.defer(request, step.suspend());
        });
    }

    /// Writes a new subject or new invitations. If another change is being written,
    /// this write follows it.
    pub(super) fn persist_document(&mut self, step: &mut Step<'_, Self>) {
        self.writing.set_stale(self.config.persistent);
        self.write_stale(step);
    }

    /// Writes a new subject without waiting for the write of an earlier one, so that a new owner
    /// can repeat the write. While the room is busy, the write still waits.
    pub(super) fn persist_subject(&mut self, step: &mut Step<'_, Self>) {
        self.writing.overtake_refresh();
        self.persist_document(step);
    }

    /// Writes the room's document if the subject or the invitations are newer than the stored ones,
    /// unless another write is in progress.
    fn write_stale(&mut self, step: &mut Step<'_, Self>) {
        if !self.config.persistent || !self.writing.begin_refresh() {
            return;
        }

        let document = self.document(&self.config);
        step.persist_then(vec![document], |room, step| {
            room.writing.end_refresh();
            // Many changes in a short time, such as invitations, lead to two writes.
            room.write_stale(step);
        });
    }

    /// Does the work that had to wait while the room was busy. The deferred requests run in order,
    /// until one of them has to wait for the store.
    fn catch_up(&mut self, step: &mut Step<'_, Self>) {
        self.write_stale(step);
        while let Some((request, suspension)) = self.writing.next_deferred() {
            step.resume(suspension, |step| self.handle_stanza(request, step));
        }
        self.destroy_if_empty(step);
    }

    /// The write of the room's document with this configuration.
    pub(super) fn document(&self, config: &Config) -> Write {
        let subject = self
            .subject
            .message
            .as_ref()
            .map(|message| String::from_utf8_lossy(&message.to_xml()).into_owned());
        let subject_at = self.subject.at.map(|at| at.0);

        let document = StoredRoom {
            config: config.clone(),
            subject,
            subject_at,
            invitations: self.invitations.clone(),
            #[cfg(feature = "next-version")]
            steps: self.steps,
        };

        ROOM.put(&self.address, &document)
    }

    /// The write of the state of one feature.
    pub(super) fn feature_write(&self, name: &str, json: Option<String>) -> Write {
        FEATURES.set_or_remove(&self.address, name, json.as_ref())
    }

    /// The writes of one affiliation: to the list of the room and to the memberships of the user.
    pub(super) fn entry_writes(&self, user: &BareJid, entry: Option<&Entry>) -> [Write; 2] {
        // A ban ranks below `Affiliation::None`, so it is no membership.
        let is_member = entry.is_some_and(|entry| entry.affiliation > Affiliation::None);
        [
            AFFILIATIONS.set_or_remove(&self.address, user, entry),
            MEMBERSHIPS.set_or_remove(user, &self.address, is_member.then_some(&())),
        ]
    }

    /// The writes that store the whole room, when it becomes persistent.
    pub(super) fn writes_for_whole_room(&self, config: &Config) -> Vec<Write> {
        let mut writes = vec![self.document(config), self.listing(config)];
        // Counts the room against the limit of the account that made it persistent (`quota.rs`).
        writes.extend(self.quota_write());
        writes.extend(
            self.affiliations
                .iter()
                .flat_map(|(user, entry)| self.entry_writes(user, Some(entry))),
        );
        writes.extend(self.history.writes(&self.address));

        // These states are stored with one field for each entry, and not as one JSON text.
        let by_field = [
            KeptSessions::NAME,
            LostSessions::NAME,
            KeptNicks::NAME,
            Recipients::NAME,
        ];
        let states = self
            .features
            .to_json()
            .filter(|(name, _)| !by_field.contains(name));
        writes.extend(states.map(|(name, json)| self.feature_write(name, Some(json))));
        let kept = KeptSessions::all(&self.features);
        writes.extend(kept.map(|(jid, session)| self.record_write(jid, Some(session))));
        writes.extend(self.kept_nick_writes());

        writes
    }

    /// The writes that remove the whole room.
    pub(super) fn remove_all_writes(&self, env: &Env<'_>) -> Vec<Write> {
        // The avatar of a room that becomes temporary moves to memory first. The record of an
        // import outlives the room.
        let tables = catalogue::all().filter(|table| {
            matches!(table.owner, RecordOwner::Room | RecordOwner::Address)
                && table.removal != Removal::Keep
                && ![VCARD.name, IMPORTED.name].contains(&table.name)
        });

        let mut writes =
            Vec::from_iter(tables.map(|table| Write::Remove(table.key(&self.address))));
        writes.extend([
            IMPORTED.remove(&self.address, DATA_SECTION),
            IMPORTED.remove(&self.address, ENTRIES_SECTION),
            self.unlisting(),
        ]);
        writes.extend(self.quota_release_write());
        if let Some(recipients) = self.features.get() {
            writes.extend(self.recipient_writes(recipients));
        } else {
            // A failed destruction can have left a part of its copy.
            writes.push(super::MISSED_MESSAGES.clear(&self.address));
        }
        // With several sites, this lets the site release the room's name.
        writes.extend(env.options.name_check(&self.address, env.date));
        writes.extend(
            self.affiliations
                .users()
                .map(|user| MEMBERSHIPS.remove(user, &self.address)),
        );

        writes
    }

    /// The key of the record of its removal.
    pub(super) fn identity(&self, env: &Env<'_>) -> Identity {
        let key = self.features.json(super::KEY_STATE);
        Identity::of_room(env.options, &self.address, key)
    }

    /// The write that records the rights for a later restore.
    pub(super) fn ended_rights_write(&self, archive: Remains, env: &Env<'_>) -> Write {
        let identity = self.identity(env);
        let mut rights = EndedRights::default();
        rights.archive = archive;

        let subject = self.subject.message.as_ref();
        if let Some(id) = subject.and_then(|it| id_of_copy(&self.address, it)) {
            rights.add(&identity, Right::Subject(id));
        }
        for (user, entry) in self.affiliations.iter() {
            rights.add(&identity, Right::Affiliation(user, entry.affiliation));
        }
        for (user, text) in self.features.grants() {
            rights.add(&identity, Right::Grant(&user, &text));
        }
        let password = restore::password(self.config.password.as_deref());
        let settings = restore::access_settings(&self.config, &self.features);
        for setting in settings.iter().chain([&password]) {
            rights.add(&identity, setting.right());
        }
        identity.write(&rights)
    }

    /// The write of the listing.
    pub(super) fn listing(&self, config: &Config) -> Write {
        self.listing_with(config, self.reach())
    }

    /// The write of the listing, for a reach that the room does not have yet.
    pub(super) fn listing_with(&self, config: &Config, reach: Reach) -> Write {
        ROOMS.set(
            self.address.domain().as_str(),
            &self.address,
            &listing_of(config, reach),
        )
    }

    /// The write that removes the listing.
    pub(super) fn unlisting(&self) -> Write {
        ROOMS.remove(self.address.domain().as_str(), &self.address)
    }

    /// Adds a temporary room to the list of rooms, or removes it: it is listed while it
    /// is public and unlocked.
    pub(super) fn relist(&self, was_listed: bool, step: &mut Step<'_, Self>) {
        match (was_listed, self.is_listed()) {
            (_, true) => step.persist(vec![self.listing(&self.config)]),
            (true, false) => step.persist(vec![self.unlisting()]),
            (false, false) => {}
        }
    }

    /// Whether the list of rooms lists this temporary room.
    pub(super) fn is_listed(&self) -> bool {
        self.stage() == Stage::Open && !self.config.persistent && self.is_findable()
    }

    /// Removes a temporary room that ended with its node from the list of rooms. It also completes
    /// an interrupted destruction.
    pub(super) fn unlist_lost_room(&mut self, step: &mut Step<'_, Self>) {
        if std::mem::take(&mut self.findings.has_stale_listing) {
            step.persist(vec![self.unlisting()]);
        }
        if std::mem::take(&mut self.findings.has_stale_archive) {
            step.persist(vec![HISTORY.clear(&self.address)]);
        }
    }
}
