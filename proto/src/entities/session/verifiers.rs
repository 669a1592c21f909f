//! The verifiers of sessions ([`crate::sasl::verifier`]). Connections set and search them by
//! requests in the name of the server.
//!
//! A verifier is replicated with its resource and ends with it. It is never stored.

use jid::BareJid;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use super::stream_management::resumption_id;
use super::{Change, Resources, Session};
use crate::entities::hooks::{FeatureChange, State};
use crate::entities::machine::{Machine, SessionId, Step};
use crate::model::sasl::verifier::{Verifier, VerifierAnswer, VerifierQuery, WantedVerifier};
use crate::ns;
use crate::stanza::{IqType, Stanza};
use crate::xml::{Build, el};

/// The name of the payload of requests and answers. Its text is JSON.
const PAYLOAD: &str = "verifier";

/// The verifier of a resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeptVerifier(Option<Verifier>);

impl State for KeptVerifier {
    type Change = Self;
    const NAME: &'static str = "verifier";

    fn apply(&mut self, kept: Self) {
        *self = kept;
    }
}

/// A request of a connection to the owner of an account.
#[derive(Debug, Serialize, Deserialize)]
pub enum VerifierRequest {
    /// Keep the verifier with the session of this number.
    Keep(SessionId, Verifier),
    /// Search a verifier. See [`read_answer`].
    Find(VerifierQuery),
}

impl VerifierRequest {
    /// The request as a stanza without an id and a sender.
    pub fn to_stanza(&self, account: &BareJid) -> Stanza {
        Stanza::iq(
            IqType::Set,
            "",
            Some(&el(PAYLOAD, ns::INSPECTION).text_of(json(self))),
        )
        .with_to(account.clone())
    }
}

/// Reads the answer to [`VerifierRequest::Find`]. `None`: the stanza is an error.
pub fn read_answer(answer: &Stanza) -> Option<VerifierAnswer> {
    serde_json::from_str(&answer.child(PAYLOAD, ns::INSPECTION)?.text()).ok()
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("verifiers are plain data")
}

impl Resources {
    /// Searches the sessions that can be resumed, newest first.
    ///
    /// A password must equal the kept one. For SCRAM, any verifier with the wanted hash function
    /// matches, and the connection checks the login against it.
    fn find_verifier(&self, query: &VerifierQuery) -> VerifierAnswer {
        let mut answer = VerifierAnswer::Absent;
        for resource in self.iter().rev() {
            let managed = resource
                .managed
                .as_ref()
                .filter(|managed| managed.is_resumable());
            let (Some(managed), Some(KeptVerifier(Some(kept)))) =
                (managed, resource.features.get())
            else {
                continue;
            };

            let is_named = query
                .session
                .as_ref()
                .map(|id| is_same(id, &resumption_id(resource.sid, managed.nonce)));
            let matches = match (&query.wanted, kept) {
                _ if is_named == Some(false) => continue,
                (WantedVerifier::Password(Verifier::Password(sent)), Verifier::Password(kept)) => {
                    is_same(sent, kept)
                }
                (WantedVerifier::Scram(wanted), Verifier::Scram(hash, _)) if wanted == hash => true,
                _ => continue,
            };

            // A session that still has a connection is only found if the query names it by
            // its resumption id.
            if matches && (is_named.is_some() || !managed.is_attached()) {
                return VerifierAnswer::Found(kept.clone());
            } else if matches {
                answer = VerifierAnswer::Connected;
            } else if answer == VerifierAnswer::Absent {
                answer = VerifierAnswer::Mismatch;
            }
        }

        answer
    }
}

impl Session {
    /// Handles a [`VerifierRequest`] of the server, and returns the result. `None`: the stanza
    /// is no such request.
    pub(super) fn answer_verifier_request(
        &mut self,
        iq: &Stanza,
        step: &mut Step<'_, Self>,
    ) -> Option<Stanza> {
        iq.payload
            .as_ref()
            .filter(|payload| *payload.name == *PAYLOAD)?;
        // Only the server can send from the address of a hosted domain or service.
        iq.from
            .as_ref()
            .filter(|from| step.options.is_host_address(from))?;

        let answer = match serde_json::from_str(&iq.child(PAYLOAD, ns::INSPECTION)?.text()).ok()? {
            VerifierRequest::Keep(sid, verifier) => {
                let change = FeatureChange::new::<KeptVerifier>(&KeptVerifier(Some(verifier)));
                self.commit(Change::ClientFeature(sid, change), step);
                None
            }
            VerifierRequest::Find(query) => Some(self.resources.find_verifier(&query)),
        };

        Some(
            iq.result(
                answer
                    .map(|answer| el(PAYLOAD, ns::INSPECTION).text_of(json(&answer)))
                    .as_ref(),
            ),
        )
    }

    /// Removes all verifiers from a machine that is about to be stored.
    pub fn remove_verifiers(&mut self) {
        for sid in self.resources.sids() {
            self.apply(Change::ClientFeature(
                sid,
                FeatureChange::replace::<KeptVerifier>(None),
            ));
        }
    }
}

/// Compares in constant time.
fn is_same(one: &str, other: &str) -> bool {
    one.as_bytes().ct_eq(other.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sasl::Hash;
    use crate::testing::{World, options};

    const JULIET: &str = "juliet@capulet.lit";

    #[test]
    fn a_verifier_serves_a_named_or_detached_session_and_ends_with_it() {
        let mut world = World::new(options());
        let account = BareJid::new(JULIET).unwrap();
        let verifier = |password: &str| Verifier::of_password(&account, password, &[3; 32]);
        let find = |world: &World, wanted, session: Option<&str>| {
            let query = VerifierQuery {
                wanted,
                session: session.map(str::to_owned),
            };
            world
                .session(JULIET)
                .map_or(VerifierAnswer::Absent, |session| {
                    session.resources.find_verifier(&query)
                })
        };
        let right = || WantedVerifier::Password(verifier("r0m30"));
        let phone = world.bind("juliet@capulet.lit/phone");
        let (id, seconds) = world.enables(phone, true, Some(10));
        let keep =
            VerifierRequest::Keep(world.session(JULIET).unwrap().sid_last, verifier("r0m30"));
        for (from, expected) in [
            ("tybalt@capulet.lit/street", VerifierAnswer::Absent),
            ("capulet.lit/muster-1-1", VerifierAnswer::Connected),
        ] {
            world.arrives_stanza(
                keep.to_stanza(&account)
                    .with_id("1")
                    .with_from(jid::Jid::new(from).unwrap()),
            );
            assert_eq!(find(&world, right(), None), expected, "{from}");
        }
        let found = VerifierAnswer::Found(verifier("r0m30"));
        assert_eq!(find(&world, right(), id.as_deref()), found);
        world.leaves(phone);
        assert_eq!(find(&world, right(), None), found);
        let mut stored = world.session(JULIET).unwrap().clone();
        stored.remove_verifiers();
        assert_eq!(
            stored.resources.find_verifier(&VerifierQuery {
                wanted: right(),
                session: None
            }),
            VerifierAnswer::Absent
        );
        assert_eq!(
            find(&world, right(), Some("another")),
            VerifierAnswer::Absent
        );
        assert_eq!(
            find(&world, WantedVerifier::Password(verifier("paris")), None),
            VerifierAnswer::Mismatch
        );
        assert_eq!(
            find(&world, WantedVerifier::Scram(Hash::Sha256), None),
            VerifierAnswer::Absent
        );
        world.wait(u64::from(seconds) + 1);
        assert_eq!(find(&world, right(), None), VerifierAnswer::Absent);
    }
}
