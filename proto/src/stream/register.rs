//! Registration before login (XEP-0077 §3.1), at domains that allow it to everybody or to
//! invited users (XEP-0445).

use jid::BareJid;
use minidom::Element;

use super::framing::StreamStep;
use super::{Effect, State, Stream, StreamCondition, StreamError};
use crate::entities::machine::Env;
use crate::form::Form;
use crate::model::accounts::registration::{check, no_invitation, value};
use crate::model::invitations::Token;
use crate::model::options::{Domain, Inviters};
use crate::ns;
use crate::stanza::{Condition, IqType, Kind, Stanza, StanzaError};
use crate::xml::{Build, el};

const INVITATION_NEEDED: &str =
    "You need an invitation to create an account here. Please ask a user of this server.";

/// A client that wants to register an account.
#[derive(Clone)]
pub struct Registrant {
    /// The requested address.
    pub account: BareJid,
    /// Its password.
    pub password: String,
    /// The token of an invited person.
    pub invitation: Option<Token>,
}

impl std::fmt::Debug for Registrant {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Registrant")
            .field("account", &self.account)
            .finish_non_exhaustive()
    }
}

/// The stream features. Clients that know of invitations look for both.
pub(super) fn features(domain: &Domain) -> Vec<Element> {
    let invites = domain.invitations != Inviters::Nobody;
    let with_token = invites.then(|| el("register", ns::IBR_TOKEN));
    let register = (invites || domain.registration).then(|| el("register", ns::REGISTER_FEATURE));
    with_token.into_iter().chain(register).collect()
}

impl Stream {
    fn invitation(&self) -> Option<&Token> {
        self.presented_tokens.as_ref()?.invitation.as_ref()
    }

    /// A client that is not logged in sends a stanza. Only a registration is accepted, and only
    /// where it is allowed.
    pub(super) fn handle_unauthenticated_stanza(
        &mut self,
        state: State,
        iq: Stanza,
        step: &mut StreamStep<'_>,
    ) -> Result<State, StreamError> {
        let domain = self
            .domain
            .as_deref()
            .and_then(|name| step.options.domain(name));
        let is_open =
            |domain: &&Domain| domain.registration || domain.invitations != Inviters::Nobody;
        let (State::Unauthenticated, Some(domain), Some(payload)) =
            (&state, domain.as_deref().filter(is_open), &iq.payload)
        else {
            return Err(StreamCondition::NotAuthorized.into());
        };

        let needs_invitation = !domain.registration && self.invitation().is_none();
        match (iq.kind, &*payload.ns) {
            (Kind::Iq(IqType::Set), ns::PARS) => {
                let preauth = iq.child("preauth", ns::PARS);
                let text = preauth
                    .as_ref()
                    .and_then(|preauth| preauth.attr("token"))
                    .unwrap_or_default();
                match Token::parse(text, &domain.name) {
                    Some(token) => {
                        step.push(Effect::CheckInvitation(token));
                        return Ok(State::Registering(Box::new(without_content(iq))));
                    }
                    None => step.answer_error(&iq, no_invitation()),
                }
                Ok(state)
            }
            (Kind::Iq(IqType::Set), ns::REGISTER) if needs_invitation => {
                step.answer_error(
                    &without_content(iq),
                    Condition::NotAllowed.text(INVITATION_NEEDED),
                );
                Ok(state)
            }
            // Some programs ask for an announced form at each login, and give up after an error.
            (Kind::Iq(IqType::Get), ns::REGISTER) => {
                let text = if needs_invitation {
                    INVITATION_NEEDED
                } else {
                    "Choose a user name and a password."
                };
                let fields = ["username", "password"].map(|name| el(name, ns::REGISTER));
                let query =
                    el("query", ns::REGISTER).child(el("instructions", ns::REGISTER).text_of(text));
                step.stanza(&iq.result(Some(&query.children_of(fields))));
                Ok(state)
            }
            (Kind::Iq(IqType::Set), ns::REGISTER) => {
                match parse_registration(&iq, domain).and_then(|(account, password)| {
                    Ok((check_not_reserved(account, step)?, password))
                }) {
                    Ok((account, password)) => {
                        let invitation = self.invitation().cloned();
                        step.push(Effect::Register(Registrant {
                            account,
                            password,
                            invitation,
                        }));
                        Ok(State::Registering(Box::new(without_content(iq))))
                    }
                    Err(error) => {
                        step.answer_error(&without_content(iq), error);
                        Ok(state)
                    }
                }
            }
            _ => Err(StreamCondition::NotAuthorized.into()),
        }
    }

    /// Handles the result of [`Effect::CheckInvitation`].
    pub(super) fn handle_invitation_checked(
        &mut self,
        iq: &Stanza,
        found: Result<Token, StanzaError>,
        step: &mut StreamStep<'_>,
    ) -> State {
        match found {
            Ok(token) => {
                self.presented_tokens.get_or_insert_default().invitation = Some(token);
                step.stanza(&iq.result(None));
            }
            Err(error) => step.answer_error(iq, error),
        }
        State::Unauthenticated
    }

    /// Handles the result of [`Effect::Register`].
    pub(super) fn handle_registered(
        &mut self,
        iq: &Stanza,
        result: Result<(), StanzaError>,
        step: &mut StreamStep<'_>,
    ) -> State {
        match result {
            Ok(()) => {
                self.presented_tokens = None;
                step.stanza(&iq.result(None));
            }
            Err(error) => step.answer_error(iq, error),
        }
        State::Unauthenticated
    }
}

/// Answers must not repeat a password (§3.3).
fn without_content(mut iq: Stanza) -> Stanza {
    iq.set_children([]);
    iq
}

/// Returns the canonical address for a new account. A reserved name is refused, because the account
/// would get the rights of that name.
fn check_not_reserved(account: BareJid, env: &Env<'_>) -> Result<BareJid, StanzaError> {
    let account = env.options.canonical(account);
    if env.options.is_reserved(&account) {
        Err(Condition::Conflict.text("This user name is taken."))
    } else {
        Ok(account)
    }
}

/// Reads the requested address and the password from a registration, and checks both.
fn parse_registration(iq: &Stanza, domain: &Domain) -> Result<(BareJid, String), StanzaError> {
    let query = iq
        .child("query", ns::REGISTER)
        .ok_or(Condition::BadRequest)?;
    if query.has_child("remove", ns::REGISTER) {
        let text = "Log in first to remove your account.";
        return Err(Condition::RegistrationRequired.text(text));
    }

    let form = Form::inside(&query)?;
    let value = |name| value(&query, form.as_ref(), name).filter(|value| !value.is_empty());
    let missing = || {
        StanzaError::from(Condition::NotAcceptable).text("A user name and a password are needed.")
    };

    let username = value("username").ok_or_else(missing)?;
    let password = value("password").ok_or_else(missing)?;
    check(&password, domain.password_chars_min)?;

    let account = BareJid::of(&username, &domain.name);
    let refusal =
        |error| Condition::JidMalformed.text(format!("This cannot be a user name: {error}."));
    Ok((account.map_err(refusal)?, password))
}
