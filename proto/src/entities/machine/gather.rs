//! The reads of a step that reach the stores of other sites, and the permissions of those reads.

use std::collections::BTreeMap;

use jid::BareJid;

use super::{Ask, Machine, Read, Step};
use crate::model::accounts::AccountQuery;
use crate::model::site::reads::Gathered;
use crate::model::site::trust::Senders;
use crate::store::catalogue::{self, Readers};
use crate::store::{Query, Reply, Select, StoreError};

/// The sites that may read the table of this query. No site may read an unknown table.
fn readers(query: &Query) -> Readers {
    catalogue::find(query.key().collection).map_or(Readers::None, |table| table.readers)
}

impl Read {
    /// The account that has the data. `None`: every site has a part.
    pub fn account(&self) -> Option<BareJid> {
        match self {
            Self::Store(query) => BareJid::stored(&query.key().owner)
                .ok()
                .filter(|it| it.node().is_some()),
            Self::Accounts(AccountQuery::Exists(account)) => Some(account.clone()),
            Self::Accounts(_) | Self::List(_) => None,
        }
    }

    /// Whether another site may ask for this.
    pub fn is_permitted(&self) -> bool {
        match self {
            Self::Store(Query::Count(_)) | Self::Accounts(_) | Self::List(_) => true,
            Self::Store(query) => readers(query) != Readers::None,
        }
    }

    /// The sites that may ask for this. A branch reads shared data and lists, but not the
    /// data of one account.
    pub fn senders(&self) -> Senders<'static> {
        match self {
            Self::Store(query) if readers(query) != Readers::All => Senders::Primary,
            _ => Senders::All,
        }
    }

    /// Merges the replies of two sites. A list keeps its order and its limit.
    pub fn merge(&self, own: Reply, other: Reply) -> Reply {
        let limit = match self {
            Self::Store(Query::Names(_, range))
            | Self::Accounts(AccountQuery::List(_, _, range)) => range.limit,
            _ => usize::MAX,
        };

        match (own, other) {
            (Reply::Map(own), Reply::Map(other)) => {
                // Two sites have an address while it moves.
                let all: BTreeMap<_, _> = other.into_iter().chain(own).collect();
                Reply::Map(all.into_iter().take(limit).collect())
            }
            (Reply::Count(own), Reply::Count(other)) => Reply::Count(own.saturating_add(other)),
            (Reply::Document(own), Reply::Document(other)) => Reply::Document(own.or(other)),
            (own, _) => own,
        }
    }
}

impl<M: Machine> Step<'_, M> {
    /// Reads a list of all sites, or the data of an account at its home. Without sites this
    /// is [`Step::query`].
    pub fn gather<T: 'static, F>(&mut self, select: Select<T, impl Into<Read>>, then: F)
    where
        F: FnOnce(&mut M, Result<Gathered<T>, StoreError>, &mut Step<'_, M>) + Send + 'static,
    {
        if !self.options.sites.is_enabled() {
            return self.query(
                select.map(|reply| Gathered {
                    reply,
                    unanswered: vec![],
                }),
                then,
            );
        }

        let Select { query, decode } = select;
        let decode = |all: Gathered| {
            Ok(Gathered {
                reply: decode(all.reply)?,
                unanswered: all.unanswered,
            })
        };

        self.ask(
            |to| Ask::Gather(query.into(), to),
            |machine, all, step| then(machine, all.and_then(decode), step),
        );
    }
}
