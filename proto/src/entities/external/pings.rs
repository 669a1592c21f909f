//! The ids of the pings by which a peer without stream management confirms stanzas.

use jid::Jid;

use crate::entities::external::partition::Origin;
use crate::entities::machine::SessionId;
use crate::model::partition::PARTITIONS_MAX;
use crate::stanza::{IqType, Kind, Stanza};

/// The start of a ping's id. The id ends with the number of the last written stanza.
pub(crate) const ID_PREFIX: &str = "read-";

pub(crate) fn server_prefix(partition: u8, sid: SessionId) -> String {
    format!("{ID_PREFIX}{partition}-{sid}-")
}

pub(crate) fn is_answer(stanza: &Stanza) -> bool {
    matches!(stanza.kind, Kind::Iq(IqType::Result | IqType::Error))
}

/// The last stanza that another server confirms, if this is its answer to a ping. An error is an
/// answer, too.
pub(crate) fn confirmed_by(stanza: &Stanza) -> Option<Origin> {
    // No user can confirm stanzas, or make the other server do that.
    let is_domain = |jid: &Option<Jid>| jid.as_ref().is_some_and(|it| it.node().is_none());
    if !is_answer(stanza) || !is_domain(&stanza.from) || !is_domain(&stanza.to) {
        return None;
    }

    let mut parts = stanza.id.as_deref()?.strip_prefix(ID_PREFIX)?.split('-');
    let origin = Origin {
        partition: parts.next()?.parse().ok()?,
        sid: SessionId(parts.next()?.parse().ok()?),
        number: parts.next()?.parse().ok()?,
    };
    (origin.partition < PARTITIONS_MAX).then_some(origin)
}

/// The answer that confirms this stanza, for
/// [`Stream::confirm_answered`](crate::stream::Stream::confirm_answered).
pub(crate) fn answer_for(origin: Origin) -> Stanza {
    let prefix = server_prefix(origin.partition, origin.sid);
    Stanza::iq(IqType::Result, &format!("{prefix}{}", origin.number), None)
}
