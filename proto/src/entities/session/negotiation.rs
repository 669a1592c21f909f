//! Requests that a client sends together with its login (XEP-0386 §3.2). They take effect in the
//! step that binds the resource, so the client misses no stanza in between.

use minidom::Element;
use serde::{Deserialize, Serialize};

use super::binding::BindRequest;
use super::stream_management::{enabled, failed, parse_enable};
use super::{Resource, Session, SmEvent};
use crate::base::write_queue::QueueState;
use crate::entities::archive;
use crate::entities::hooks::{AddressKind, Cx, FeatureChange, State};
use crate::entities::machine::{Machine, SessionId, SocketId, Step, ToSocket};
use crate::model::archive::ARCHIVE;
use crate::ns;
use crate::stanza::Condition;
use crate::store::Page;
use crate::xml::stream::{StreamCondition, StreamError};
use crate::xml::{self, Build, el, writer};

/// The first and the last id that a client reads in the archive. The client gets no stored message
/// in this range (§3.2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReadsArchive(pub u64, pub u64);

impl State for ReadsArchive {
    type Change = Self;
    const NAME: &'static str = "reads-archive";

    fn apply(&mut self, part: Self) {
        *self = part;
    }
}

impl Session {
    /// Reads the start of the archive and then binds the resource: the client is told the
    /// range of its archive.
    pub(super) fn bind_inline(
        &mut self,
        socket: SocketId,
        request: BindRequest,
        step: &mut Step<'_, Self>,
    ) {
        // An empty archive needs no query, and the login does not wait for a store that is behind
        // with its writes. Without the query, `oldest` stays `None`, and the client is told no
        // range for an archive that has messages.
        if self.last_archive_id == 0 || step.queue != QueueState::Normal {
            return self.bind(socket, request, step);
        }

        let oldest = Page {
            limit: 1,
            ..Page::default()
        };
        step.query(
            ARCHIVE.raw().page(&self.address, oldest),
            move |session, entries, step| {
                let oldest = entries.ok().and_then(|entries| Some(entries.first()?.0));
                session.bind(socket, BindRequest { oldest, ..request }, step);
            },
        );
    }

    /// Executes the requests for a new resource. Returns `<bound/>` as text.
    ///
    /// `requests` is the XML that the client sent with its login, and `oldest` is the id of its
    /// oldest archived message.
    pub(super) fn negotiate(
        &mut self,
        sid: SessionId,
        requests: &str,
        oldest: Option<u64>,
        step: &mut Step<'_, Self>,
    ) -> Box<str> {
        let ends = oldest.map(|oldest| (oldest, self.last_archive_id));
        // An archive that could not be read is not reported as empty.
        let is_known = ends.is_some() || self.last_archive_id == 0;
        let mut bound = el("bound", ns::BIND2)
            .children_of(is_known.then(|| archive::metadata_element(ends, step.date)));

        let requests = xml::parse(requests.as_bytes());
        for request in requests.iter().flat_map(Element::children) {
            let mut cx = Cx::new(AddressKind::Account, self, Some(sid), step);
            // A feature executes each request that it knows, for example to enable carbons or
            // stream management. Unknown requests are ignored.
            bound = bound.children_of(cx.step.features.handle_inline_bind(&mut cx, request));
        }

        // The client will read this range in the archive, so offline delivery skips
        // the messages in it.
        if let Some((first, last)) = ends {
            // `oldest_retained` leaves out the messages that the archive's age limit removes within
            // the next hour. The client still gets those from the offline store.
            let part = ReadsArchive(
                first.max(archive::oldest_retained(&self.address, step)),
                last,
            );
            self.commit(
                super::Change::ClientFeature(sid, FeatureChange::new::<ReadsArchive>(&part)),
                step,
            );
        }

        let mut text = Vec::new();
        writer::element(&bound, ns::CLIENT, &mut text);
        String::from_utf8(text).unwrap_or_default().into()
    }

    /// Ends the former session of the same client. Its resource has the same client part but
    /// another random part.
    pub(super) fn end_previous_session(&mut self, sid: SessionId, step: &mut Step<'_, Self>) {
        let Some(name) = self
            .resources
            .get(sid)
            .map(|resource| resource.jid.resource().as_str())
        else {
            return;
        };

        let is_same = |other: &Resource| other.sid != sid && other.is_of_client(name);
        for sid in self.resources.sids_where(is_same) {
            let reason = "this client has connected again";
            self.end(
                sid,
                StreamError::with_text(StreamCondition::Conflict, reason),
                step,
            );
        }
    }
}

/// Starts stream management for a client that requests it with its resource (XEP-0198 §9.1).
///
/// Returns `<enabled/>`, or `<failed/>` for an invalid request.
pub fn manage(cx: &mut Cx<'_, '_>, request: &Element) -> Option<Element> {
    let managed = cx
        .sid
        .zip(parse_enable(request))
        .and_then(|(sid, event)| match event {
            SmEvent::Enable { resume, max } => cx.session.enable(sid, resume, max, cx.step),
            _ => None,
        });

    Some(match managed {
        Some(ToSocket::Enabled { id, max }) => enabled(id, max),
        _ => failed(None, Condition::BadRequest),
    })
}
