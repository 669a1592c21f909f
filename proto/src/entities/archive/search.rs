//! Queries of an archive (XEP-0313 §4): filters, pages (XEP-0059), and their results.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};

use jid::{BareJid, Jid};
use minidom::Element;

use super::plan::Plan;
use super::with::{is_author, is_with};
use super::{Archiving, Entries, full_text};
use crate::base::codecs;
use crate::base::datetime;
use crate::entities::machine::{Env, Step, Timestamp, store_error};
use crate::form::{Field, FieldKind, Form, FormKind, invalid_value};
use crate::model::address_kind::AddressKind;
use crate::model::archive::{HISTORY, conversation, imported, is_ahead, is_possible_id, time_of};
use crate::ns;
use crate::stanza::{Condition, ErrorType, Facts, MessageType, Stanza, StanzaError};
use crate::store::{Key, Page, Search, Select};
use crate::xml::{Build, Serialized, el, writer};

/// The maximum number of messages on one page.
const PAGE_MAX: usize = 100;
/// A page ends early when its messages reach this size in bytes, so that a client
/// can read it at once.
const PAGE_BYTES_MAX: usize = 256 * 1024;
/// The maximum length of a `queryid` in bytes. Each result repeats it.
const QUERY_ID_BYTES_MAX: usize = 256;
/// The usual size of the tags around a message in a result, in bytes.
const RESULT_TAGS_BYTES: usize = 224;
/// The maximum number of entries in one read from the store.
const CHUNK: usize = 256;
/// The number of entries in the first read of a search that may have to skip many. It doubles with
/// each read of small messages.
const FIRST_CHUNK: usize = 32;
/// A search reads fewer messages at once if they are large, in bytes.
const CHUNK_BYTES: usize = 1024 * 1024;
/// The maximum number of entries that the store counts in one query.
const COUNTED_MAX: usize = 5_000;
/// A search that has read more entries or bytes is long.
const SHORT_ENTRIES_MAX: usize = 4_096;
const SHORT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The form field for messages of rooms (§4.1.4). Archives of accounts do not contain them,
/// whatever its value is.
const GROUPCHAT: &str = "include-groupchat";
/// The form field for words (XEP-0431 §3).
const FULL_TEXT: &str = "{urn:xmpp:fulltext:0}fulltext";
/// The form field for the id that the sender gave a message. Only nodes can use it.
pub const SENDER_ID: &str = "sender-id";

/// A query, and the part of the result that has been found.
pub struct ArchiveQuery {
    key: Key,
    iq: Stanza,
    queryid: Option<String>,
    with: Option<Jid>,
    words: Option<Arc<Search>>,
    sender_id: Option<String>,
    /// See [`Archiving::merged_rooms`].
    rooms: Vec<BareJid>,
    /// `false`: the result can lack the messages of a room.
    is_stable: bool,
    /// Only entries with higher ids.
    after: Option<u64>,
    /// Only entries with lower ids.
    before: Option<u64>,
    /// Only entries with these dates, in milliseconds. Set while the ids of the archive are
    /// ahead of their dates.
    dates: Option<Range<u64>>,
    /// The date of the next entry. It is ahead of the clock if a clock is or was wrong.
    present: Timestamp,
    /// Ids that this server has not assigned. An import may have brought them.
    old_ids: Vec<(IdUse, String)>,
    /// Ids that must exist.
    required_ids: Vec<u64>,
    /// Only these entries are requested, if any are.
    ids: Vec<u64>,
    backwards: bool,
    flip: bool,
    max: usize,
    /// Whether many entries may not match, so that more of them are read at once.
    is_sparse: bool,
    /// The number of entries in the next read, if more may not match.
    chunk: usize,
    /// The number of entries and bytes that were read.
    read: (usize, usize),
    plan: Plan,
    /// [`LongSearch`] has a weak reference to this value, and so notices the end of the search.
    running: Arc<()>,
    found: Vec<(u64, Vec<u8>)>,
    /// The number of matching entries, if only that is requested.
    count: u64,
}

/// The purpose of an id in a query.
#[derive(Clone, Copy)]
enum IdUse {
    After,
    Before,
    Entry,
}

/// A search that has read many entries. Each user can run one at a time, because long searches slow
/// down the store for everybody.
#[derive(Clone, Debug, Default)]
pub struct LongSearch(Weak<()>);

impl LongSearch {
    /// Whether the search has not ended.
    pub fn is_running(&self) -> bool {
        self.0.strong_count() > 0
    }

    /// Whether this search may continue, because no other long search is running.
    pub(crate) fn admits(&mut self, search: &Arc<()>) -> bool {
        if !self.is_running() {
            self.0 = Arc::downgrade(search);
        }
        self.0.ptr_eq(&Arc::downgrade(search))
    }
}

/// The fields of the search form (§4.1.5). Full-text search is only offered if the
/// operator allows it.
pub fn form(kind: AddressKind, env: &Env<'_>) -> Element {
    let open = el("validate", ns::VALIDATE)
        .with("datatype", "xs:string")
        .child(el("open", ns::VALIDATE));
    let mut ids = Field::new(FieldKind::ListMulti, "ids").to_element();
    ids.append_child(open);
    let form = Form::new(FormKind::Form, ns::MAM).field(Field::new(FieldKind::JidSingle, "with"));
    let full_text = env.options.archive_search.then_some(FULL_TEXT);
    let texts = ["start", "end", "before-id", "after-id"]
        .into_iter()
        .chain(full_text)
        .map(Field::text);
    let groupchat =
        (kind == AddressKind::Account).then(|| Field::new(FieldKind::Boolean, GROUPCHAT));
    let form = texts.chain(groupchat).fold(form, Form::field);
    el("query", ns::MAM).child(form.to_element().child(ids))
}

impl ArchiveQuery {
    /// Reads a query of the archive with this key.
    ///
    /// # Errors
    /// `bad-request` for malformed queries, `item-not-found` for an id that cannot exist,
    /// `feature-not-implemented` for an unknown field.
    pub fn parse<M: Archiving>(
        iq: &Stanza,
        machine: &M,
        env: &Env<'_>,
    ) -> Result<Self, StanzaError> {
        let query = iq.child("query", ns::MAM).ok_or(Condition::BadRequest)?;
        let queryid = query.attr("queryid").map(ToOwned::to_owned);
        if queryid
            .as_ref()
            .is_some_and(|id| id.len() > QUERY_ID_BYTES_MAX)
        {
            return Err(Condition::BadRequest
                .text(format!("A queryid can have {QUERY_ID_BYTES_MAX} bytes.")));
        }
        let mut search = Self {
            key: M::log().key(machine.archive_owner()),
            iq: iq.clone(),
            queryid,
            with: None,
            words: None,
            sender_id: None,
            rooms: vec![],
            is_stable: true,
            after: None,
            before: None,
            dates: None,
            present: env.creation_date().max(time_of(machine.newest_id())),
            old_ids: vec![],
            required_ids: vec![],
            ids: vec![],
            backwards: false,
            flip: query.has_child("flip-page", ns::MAM),
            max: PAGE_MAX,
            is_sparse: false,
            chunk: FIRST_CHUNK,
            read: (0, 0),
            plan: Plan::new(false),
            running: Arc::default(),
            found: vec![],
            count: 0,
        };
        if let Some(form) = Form::inside(&query)? {
            search.filter(&form, machine.newest_id(), env)?;
        }
        if let Some(set) = query.get_child("set", ns::RSM) {
            search.page(set)?;
        }
        search.is_sparse = search.words.is_some() || search.with.is_some() && search.is_of_room();
        search.plan = Plan::new(search.chat().is_some());
        // The API reads the archive of each room separately, and a wrapper has no words of its own.
        if search.words.is_none() && !env.options.is_node_request(iq) {
            search.rooms = machine.merged_rooms(search.with.as_ref(), search.after, env);
        }
        Ok(search)
    }

    fn filter(&mut self, form: &Form, newest_id: u64, env: &Env<'_>) -> Result<(), StanzaError> {
        if form
            .form_type()
            .is_some_and(|form_type| form_type != ns::MAM)
        {
            return Err(invalid_value(
                "FORM_TYPE",
                form.form_type().unwrap_or_default(),
            ));
        }
        let time = |field: &Field| {
            datetime::parse(field.first()).ok_or_else(|| invalid_value(&field.var, field.first()))
        };
        let mut start = None;
        let mut end = None;
        for field in form.fields.iter().filter(|field| !field.is_empty()) {
            match field.var.as_str() {
                "FORM_TYPE" => {}
                "with" => self.with = form.jids("with")?.unwrap_or_default().pop(),
                FULL_TEXT
                    if env.options.archive_search || env.options.is_node_request(&self.iq) =>
                {
                    self.words = Some(full_text::search(field.first())?.into())
                }
                SENDER_ID if env.options.is_node_request(&self.iq) => {
                    self.sender_id = Some(field.first().to_owned())
                }
                "start" => start = Some(time(field)?.0),
                // Some clients drop the fraction of a second. Without it the whole second is meant,
                // so that they miss nothing.
                "end" => {
                    let rest = if field.first().contains('.') {
                        1
                    } else {
                        1_000
                    };
                    end = Some(time(field)?.0.saturating_add(rest));
                }
                "after-id" => self.read_id(IdUse::After, field.first())?,
                "before-id" => self.read_id(IdUse::Before, field.first())?,
                "ids" => {
                    if field.values.len() > PAGE_MAX {
                        return Err(invalid_value("ids", &format!("more than {PAGE_MAX}")));
                    }
                    field
                        .values
                        .iter()
                        .try_for_each(|id| self.read_id(IdUse::Entry, id))?;
                }
                GROUPCHAT if !self.is_of_room() => drop(form.boolean(GROUPCHAT)?),
                other => {
                    let text = format!("The archive cannot be searched by {other:?}.");
                    return Err(StanzaError::from(Condition::FeatureNotImplemented).text(text));
                }
            }
        }
        // Without an end, only the ids decide. So a client that continues from a wrong
        // date misses nothing.
        if let Some(start) = start {
            self.after(start.saturating_mul(1_000).saturating_sub(1));
        }
        match end {
            Some(end) if is_ahead(newest_id, env.date) => {
                self.dates = Some(start.unwrap_or(0)..end)
            }
            Some(end) => self.before(end.saturating_mul(1_000)),
            None => {}
        }
        Ok(())
    }

    /// XEP-0059 §2.
    fn page(&mut self, set: &Element) -> Result<(), StanzaError> {
        if set.has_child("index", ns::RSM) {
            let text = "The archive has no numbers for its messages. Ask for the page before or after the id of a message.";
            return Err(StanzaError::from(Condition::FeatureNotImplemented).text(text));
        }
        let text = |name| set.get_child(name, ns::RSM).map(Element::text);
        if let Some(max) = text("max") {
            let wanted: usize = max.trim().parse().map_err(|_| invalid_value("max", &max))?;
            self.max = wanted.min(PAGE_MAX);
        }
        if let Some(id) = text("after").filter(|id| !id.is_empty()) {
            self.read_id(IdUse::After, &id)?;
        }
        if let Some(id) = text("before") {
            self.backwards = true;
            if !id.is_empty() {
                self.read_id(IdUse::Before, &id)?;
            }
        }
        Ok(())
    }

    /// Reads an id of the query. A page can begin or end at an id that this server can have
    /// assigned, even without an entry. Clients get ids before the store has the messages, and must
    /// be able to continue after a crash.
    fn read_id(&mut self, purpose: IdUse, text: &str) -> Result<(), StanzaError> {
        match text
            .parse()
            .ok()
            .filter(|id| is_possible_id(*id, self.present))
        {
            Some(id) => self.use_id(purpose, id),
            None if text.len() > imported::ID_BYTES_MAX => return Err(unknown_id(text)),
            None => self.old_ids.push((purpose, text.to_owned())),
        }
        Ok(())
    }

    fn use_id(&mut self, purpose: IdUse, id: u64) {
        match purpose {
            IdUse::After => self.after(id),
            IdUse::Before => self.before(id),
            IdUse::Entry => {
                self.ids.push(id);
                self.require_id(id);
            }
        }
    }

    fn require_id(&mut self, id: u64) {
        if !self.required_ids.contains(&id) {
            self.required_ids.push(id);
        }
    }

    /// Looks old ids up, and continues the query. An id that the index lacks must be
    /// the id of an entry.
    fn resolve_old_ids<M: Archiving>(mut self, machine: &mut M, step: &mut Step<'_, M>) {
        let query =
            imported::ARCHIVE_IDS.get_many(&self.key.owner, self.old_ids.iter().map(|(_, id)| id));
        machine.read(query, step, move |machine, reply, step| {
            let index = match reply {
                Ok(fields) => BTreeMap::from_iter(fields),
                Err(error) => return step.refuse(&self.iq, store_error(&error)),
            };
            for (purpose, text) in std::mem::take(&mut self.old_ids) {
                let number = || {
                    text.parse()
                        .ok()
                        .filter(|id| *id < 1 << 53)
                        .inspect(|id| self.require_id(*id))
                };
                let Some(id) = index.get(&text).map(|(id, _)| *id).or_else(number) else {
                    return step.refuse(&self.iq, unknown_id(&text));
                };
                self.use_id(purpose, id);
            }
            self.run(machine, step);
        });
    }

    fn after(&mut self, id: u64) {
        self.after = self.after.max(Some(id));
    }

    fn before(&mut self, id: u64) {
        self.before = Some(self.before.map_or(id, |before| before.min(id)));
    }

    /// Answers the query: first the results, then the end of the page.
    pub fn run<M: Archiving>(mut self, machine: &mut M, step: &mut Step<'_, M>) {
        if !self.old_ids.is_empty() {
            return self.resolve_old_ids(machine, step);
        }
        let Some(id) = self.required_ids.pop() else {
            if !self.ids.is_empty() {
                return self.finish_by_ids(machine, step);
            }
            return if self.max > 0 || self.has_content_filter() {
                self.read(machine, step)
            } else if self.after.is_some() || self.before.is_some() {
                self.count_range(machine, step)
            } else {
                self.count_all(machine, step)
            };
        };
        // Entries that the query names by id must exist (§4.1.3, §4.3.2).
        let page = Page {
            after: id.checked_sub(1),
            before: Some(id + 1),
            limit: 1,
            newest: false,
        };
        let own = M::log().page(&self.key.owner, page.clone());
        machine.read(own, step, move |machine, reply, step| match reply {
            // The id only limits the page, so no room need be asked for it.
            Ok(entries) if !entries.is_empty() && !self.ids.contains(&id) => {
                self.run(machine, step)
            }
            Ok(entries) => self.merge(
                (page, entries),
                machine,
                step,
                move |this, entries, machine, step| this.take_required(id, entries, machine, step),
            ),
            Err(error) => step.refuse(&self.iq, store_error(&error)),
        });
    }

    /// Continues with the entries that have a required id.
    fn take_required<M: Archiving>(
        mut self,
        id: u64,
        mut entries: Entries,
        machine: &mut M,
        step: &mut Step<'_, M>,
    ) {
        if entries.is_empty() && self.is_stable {
            return step.refuse(&self.iq, unknown_id(&id.to_string()));
        } else if entries.is_empty() {
            return step.refuse(&self.iq, room_omitted());
        }

        if self.ids.contains(&id) {
            self.found.append(&mut entries);
        }
        self.run(machine, step);
    }

    /// Reads a page with the query `own`, adds the messages of rooms, and continues. A failure
    /// answers the query.
    fn read_merged<M: Archiving>(
        self,
        (page, own): (Page, Select<Entries>),
        machine: &mut M,
        step: &mut Step<'_, M>,
        then: impl FnOnce(Self, Entries, &mut M, &mut Step<'_, M>) + Send + 'static,
    ) {
        machine.read(own, step, move |machine, reply, step| match reply {
            Ok(entries) => self.merge((page, entries), machine, step, then),
            Err(error) => step.refuse(&self.iq, store_error(&error)),
        });
    }

    /// Adds the messages of rooms to a page, and continues. An omitted room is not asked again.
    fn merge<M: Archiving>(
        mut self,
        (page, entries): (Page, Entries),
        machine: &mut M,
        step: &mut Step<'_, M>,
        then: impl FnOnce(Self, Entries, &mut M, &mut Step<'_, M>) + Send + 'static,
    ) {
        if self.rooms.is_empty() {
            return then(self, entries, machine, step);
        }

        machine.merge(
            self.rooms.clone(),
            (page, entries),
            step,
            Box::new(move |machine, merged, step| match merged {
                // The query is only for that room.
                Ok((_, missing)) if !missing.is_empty() && self.with.is_some() => {
                    step.refuse(&self.iq, room_omitted())
                }
                Ok((entries, missing)) => {
                    self.is_stable &= missing.is_empty();
                    self.rooms.retain(|it| !missing.contains(it));
                    then(self, entries, machine, step);
                }
                Err(error) => step.refuse(&self.iq, error),
            }),
        );
    }

    /// The end of a result. With `stable='false'`, a client knows that it must ask again.
    fn fin(&self) -> Element {
        el("fin", ns::MAM).with_some("stable", (!self.is_stable).then_some("false"))
    }

    /// Answers with those of the requested entries that match the other filters. Their page is
    /// limited like others.
    fn finish_by_ids<M: Archiving>(mut self, machine: &mut M, step: &mut Step<'_, M>) {
        let mut found = std::mem::take(&mut self.found);
        found.retain(|(id, xml)| {
            let is_within = self.after.is_none_or(|after| *id > after)
                && self.before.is_none_or(|before| *id < before);
            is_within && self.is_in_chat(xml) && self.matches(*id, xml, machine, step)
        });
        if self.max == 0 {
            return step.route(self.count_result(found.len() as u64));
        }
        found.sort_unstable_by_key(|(id, _)| *id);
        if self.backwards {
            found.reverse();
        }
        let is_complete = found.len() <= self.max;
        found.truncate(self.max);
        self.found = found;
        self.finish(is_complete, machine, step);
    }

    fn is_of_room(&self) -> bool {
        self.key.collection == HISTORY.name
    }

    /// Whether entries have to be examined one by one.
    fn has_content_filter(&self) -> bool {
        self.with.is_some()
            || self.words.is_some()
            || self.dates.is_some()
            || self.sender_id.is_some()
            || !self.rooms.is_empty()
    }

    /// The other party, if the query is limited to one chat of an account.
    fn chat(&self) -> Option<&Jid> {
        self.with.as_ref().filter(|_| !self.is_of_room())
    }

    fn is_in_chat(&self, xml: &[u8]) -> bool {
        self.chat().is_none_or(|with| is_with(xml, with, &self.key))
    }

    /// The archived message as the requester may see it.
    fn visible<M: Archiving>(
        &self,
        id: u64,
        xml: &[u8],
        machine: &M,
        env: &Env<'_>,
    ) -> Option<Element> {
        let mut message = codecs::element(&M::log(), &self.key.owner, id, xml)?;
        machine.redact(&self.iq, &mut message, env);
        Some(message)
    }

    /// Applies all filters except [`Self::is_in_chat`]. In a room, a real address matches only the
    /// messages whose author the requester may see (§4.1.1).
    fn matches(&self, id: u64, xml: &[u8], machine: &impl Archiving, env: &Env<'_>) -> bool {
        let is_with = |with: &Jid| {
            if with.as_bare_str() != &*self.key.owner {
                self.visible(id, xml, machine, env)
                    .is_some_and(|message| is_author(&message, with))
            } else {
                is_with(xml, with, &self.key)
            }
        };
        // A search must not reveal the words of a message that a rule hides.
        let is_shown = || {
            !self.is_of_room()
                || env.options.rules.is_empty()
                || self
                    .visible(id, xml, machine, env)
                    .is_some_and(|it| it.children().next().is_some())
        };
        self.sender_id
            .as_ref()
            .is_none_or(|id| conversation::attribute(xml, "id").is_some_and(|it| it == *id))
            && (!self.is_of_room() || self.with.as_ref().is_none_or(is_with))
            && self
                .words
                .as_ref()
                .is_none_or(|words| words.matches(xml) && is_shown())
            && self
                .dates
                .as_ref()
                .is_none_or(|it| it.contains(&imported::date_of(id, xml, &self.key.owner).0))
    }

    /// A query with a maximum of 0 asks only for the number of messages (XEP-0059 §2.7).
    fn count_all<M: Archiving>(self, machine: &mut M, step: &mut Step<'_, M>) {
        machine.read(
            M::log().count(&self.key.owner),
            step,
            move |_, reply, step| match reply {
                Ok(count) => step.route(self.count_result(count)),
                Err(error) => step.refuse(&self.iq, store_error(&error)),
            },
        );
    }

    /// Lets the store count the entries between the bounds.
    fn count_range<M: Archiving>(mut self, machine: &mut M, step: &mut Step<'_, M>) {
        let size = M::log().size(&self.key.owner, self.next_page(COUNTED_MAX, false));
        machine.read(size, step, move |machine, reply, step| {
            let size = match reply {
                Ok(size) => size,
                Err(error) => return step.refuse(&self.iq, store_error(&error)),
            };
            self.record_read(size.entries as usize, 0, machine, step);
            self.count += size.entries;
            self.after = Some(size.last);

            if size.entries < COUNTED_MAX as u64 {
                step.route(self.count_result(self.count))
            } else if self.may_continue(machine, step) {
                self.count_range(machine, step)
            } else {
                step.refuse(&self.iq, still_running())
            }
        });
    }

    fn next_page(&self, limit: usize, newest: bool) -> Page {
        Page {
            after: self.after,
            before: self.before,
            limit,
            newest,
        }
    }

    fn count_result(&self, count: u64) -> Stanza {
        let set = el("set", ns::RSM).child(el("count", ns::RSM).text_of(count.to_string()));
        self.iq.result(Some(&self.fin().child(set)))
    }

    fn read<M: Archiving>(self, machine: &mut M, step: &mut Step<'_, M>) {
        // If all entries match, one entry more than the page is read: it shows whether
        // another page follows.
        let reads_many = self.is_sparse || self.max == 0;
        let limit = if reads_many {
            self.chunk
        } else {
            self.max.saturating_sub(self.found.len()) + 1
        };
        let page = self.next_page(limit, self.backwards);
        let log = M::log();
        let owner = &self.key.owner;
        let query = match (&self.words, self.chat()) {
            // Without the setting the store has no index, so a search of the API reads all entries.
            (Some(words), _) if step.options.archive_search && self.plan.uses_index() => {
                log.search(owner, page.clone(), words.clone())
            }
            (_, Some(with)) => {
                log.tagged(owner, page.clone(), conversation::with(with.as_bare_str()))
            }
            _ => log.page(owner, page.clone()),
        };
        self.read_merged(
            (page, query),
            machine,
            step,
            move |this, entries, machine, step| this.examine(entries, limit, machine, step),
        );
    }

    /// Takes the matching entries of a read with this limit, and continues or answers.
    fn examine<M: Archiving>(
        mut self,
        mut entries: Entries,
        limit: usize,
        machine: &mut M,
        step: &mut Step<'_, M>,
    ) {
        let bytes = entries.iter().map(|(_, xml)| xml.len()).sum::<usize>();
        let read = entries.len();
        self.record_read(read, bytes, machine, step);
        if self.backwards {
            entries.reverse();
        }

        let mut in_chat = 0;
        let mut matches = 0;
        for (id, xml) in entries {
            if self.backwards {
                self.before = Some(id)
            } else {
                self.after = Some(id)
            }
            let is_in_chat = self.is_in_chat(&xml);
            in_chat += usize::from(is_in_chat);
            if !is_in_chat || !self.matches(id, &xml, machine, step) {
                self.is_sparse = true;
                continue;
            }
            matches += 1;
            if self.max == 0 {
                self.count += 1;
                continue;
            }
            // The next page begins behind an id, which messages of two archives can share.
            if self.is_full(xml.len()) && self.found.last().is_none_or(|(last, _)| *last != id) {
                return self.finish(false, machine, step);
            }
            self.found.push((id, xml));
        }
        self.plan.record(read, in_chat, matches);

        match read < limit || self.ends_search_for_id() {
            true if self.max == 0 => step.route(self.count_result(self.count)),
            true => self.finish(true, machine, step),
            false if self.may_continue(machine, step) => self.read(machine, step),
            false => step.refuse(&self.iq, still_running()),
        }
    }

    /// With a match, a search for the id of a sender ends before it becomes long.
    fn ends_search_for_id(&self) -> bool {
        self.sender_id.is_some()
            && (self.found.len() >= self.max
                || !self.found.is_empty() && self.read.0 >= SHORT_ENTRIES_MAX)
    }

    /// Charges a read. The next read is larger if these entries were small.
    fn record_read(
        &mut self,
        entries: usize,
        bytes: usize,
        machine: &mut impl Archiving,
        env: &Env<'_>,
    ) {
        if !env.options.is_node_request(&self.iq) {
            machine.charge_reading(self.iq.from.as_ref(), bytes, env);
        }
        self.read = (self.read.0 + entries, self.read.1 + bytes);
        let fitting = CHUNK_BYTES * entries / bytes.max(1);
        self.chunk = (self.chunk * 2).min(fitting).clamp(FIRST_CHUNK / 2, CHUNK);
    }

    /// Whether the search is short, or the only long one of its user.
    fn may_continue<M: Archiving>(&self, machine: &mut M, env: &Env<'_>) -> bool {
        let (entries, bytes) = self.read;
        (entries <= SHORT_ENTRIES_MAX && bytes <= SHORT_BYTES_MAX)
            || machine
                .long_search(self.iq.from.as_ref(), env)
                .is_some_and(|long| long.admits(&self.running))
    }

    fn is_full(&self, more: usize) -> bool {
        let bytes: usize = self.found.iter().map(|(_, xml)| xml.len()).sum();
        self.found.len() >= self.max || (!self.found.is_empty() && bytes + more > PAGE_BYTES_MAX)
    }

    fn finish<M: Archiving>(mut self, complete: bool, machine: &mut M, step: &mut Step<'_, M>) {
        if let Err(error) = machine.check_access(&self.iq, step) {
            return step.refuse(&self.iq, error);
        }
        if self.backwards {
            self.found.reverse();
        }
        let mut results = vec![];
        let mut ids = vec![];
        for (id, xml) in std::mem::take(&mut self.found) {
            let entry = self.entry_for_reader(id, xml, machine, step);
            results.push(self.result(&entry));
            ids.push(entry.id);
        }
        let id = |id: Option<&String>, name| id.map(|id| el(name, ns::RSM).text_of(id));
        let set = el("set", ns::RSM)
            .children_of(id(ids.first(), "first"))
            .children_of(id(ids.last(), "last"));
        let fin = self
            .fin()
            .with_some("complete", complete.then_some("true"))
            .child(set);
        if self.flip {
            results.reverse();
        }
        // A node waits for one stanza, so the response contains the results.
        if step.options.is_node_request(&self.iq) {
            let mut response = self.iq.result(Some(&fin));
            for result in results.iter() {
                response.splice(&result.without_internal().inner, Facts::empty())
            }
            return step.route(response);
        }
        for result in results {
            machine.send_result(result, step);
        }
        machine.send_result(self.iq.result(Some(&fin)), step);
    }

    /// The entry as the requester gets it. Most messages need no change, and so no tree.
    fn entry_for_reader<M: Archiving>(
        &self,
        id: u64,
        xml: Vec<u8>,
        machine: &M,
        env: &Env<'_>,
    ) -> Entry {
        let is_unchanged = Serialized::check(&xml).is_some_and(|message| {
            !machine.may_redact(message, env)
                && !imported::may_be_marked(id, message, machine.archive_owner())
        });
        if is_unchanged {
            return Entry {
                id: id.to_string(),
                at: time_of(id),
                message: xml,
            };
        }

        let mut tree = self.visible(id, &xml, machine, env);
        let (id, at) = imported::identify(id, tree.as_mut(), &self.key.owner);
        let mut message = Vec::new();
        if let Some(tree) = &tree {
            writer::element(tree, ns::FORWARD, &mut message);
        }
        Entry { id, at, message }
    }

    /// An archived message as clients get it (§4.2).
    fn result(&self, entry: &Entry) -> Stanza {
        let mut xml = Vec::with_capacity(entry.message.len() + RESULT_TAGS_BYTES);
        xml.extend_from_slice(b"<result xmlns='urn:xmpp:mam:2'");
        writer::attribute("id", &entry.id, &mut xml);
        if let Some(queryid) = &self.queryid {
            writer::attribute("queryid", queryid, &mut xml);
        }
        xml.extend_from_slice(b"><forwarded xmlns='urn:xmpp:forward:0'>");
        datetime::write_delay(entry.at, &mut xml);
        xml.extend_from_slice(&entry.message);
        xml.extend_from_slice(b"</forwarded></result>");

        let mut stanza = Stanza::message(MessageType::Normal);
        stanza.to.clone_from(&self.iq.from);
        stanza.from.clone_from(&self.iq.to);
        stanza.facts = Facts::RESULT;
        stanza.inner = xml.into();
        stanza
    }
}

/// An entry of an archive, as one reader gets it.
struct Entry {
    /// The id that clients know.
    id: String,
    at: Timestamp,
    /// The XML of the message. It is empty if the stored value is damaged.
    message: Vec<u8>,
}

/// An archived message with its id and its time.
pub fn result(archive: &str, id: u64, mut message: Option<Element>) -> Element {
    let (_, at) = imported::identify(id, message.as_mut(), archive);
    let delay = el("delay", ns::DELAY).with("stamp", datetime::stamp(at));
    let forwarded = el("forwarded", ns::FORWARD)
        .child(delay)
        .children_of(message);
    el("result", ns::MAM)
        .with("id", id.to_string())
        .child(forwarded)
}

fn still_running() -> StanzaError {
    Condition::ResourceConstraint
        .text("Your previous search is still running. Please wait until it ends.")
        .of_type(ErrorType::Wait)
}

/// The error of a query that needs the messages of a room with a lasting error.
fn room_omitted() -> StanzaError {
    Condition::ServiceUnavailable.text("The messages of this room cannot be read.")
}

fn unknown_id(id: &str) -> StanzaError {
    StanzaError::from(Condition::ItemNotFound)
        .text(format!("The archive has no message with the id {id:?}."))
}
