//! The claims of a verified token: its type, its scopes, and the account that it names.

use jid::BareJid;
use jsonwebtoken::Header;
use muster_proto::machine::Timestamp;
use muster_proto::sasl::bearer::BearerError;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::invalid;
use crate::SUBJECT_BYTES_MAX;

/// The scope that permits a chat session (XEP-0493 §4).
const CLIENT_SCOPE: &str = "xmpp:client:normal";

/// The names in which a token may have capital letters. An issuer can know `Juliet` and `juliet` as
/// two people, so only a binding to the subject makes their conversion safe.
#[derive(Clone, Copy)]
pub(super) enum Capitals {
    Nowhere,
    /// For accounts that exist before their binding. An issuer ignores the case of an address.
    InAddresses,
    Everywhere,
}

/// The claims of a token, of an introspection response (RFC 7662) or of a UserInfo response.
#[derive(Default, Deserialize)]
pub(super) struct Claims(pub(super) Map<String, Value>);

impl Claims {
    /// The claims of a JWT, which are not verified yet.
    pub(super) fn unverified(token: &str) -> Option<Self> {
        jsonwebtoken::dangerous::insecure_decode_claims(token).ok()
    }

    /// A claim that is a text and not empty.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str().filter(|text| !text.is_empty())
    }

    /// The values of a claim that is a list, or a text with spaces between the values.
    pub(super) fn list(&self, name: &str) -> Vec<&str> {
        match self.0.get(name) {
            Some(Value::Array(values)) => values.iter().filter_map(Value::as_str).collect(),
            _ => self
                .text(name)
                .map(|text| text.split(' ').collect())
                .unwrap_or_default(),
        }
    }

    /// Whether the issuer marks the token as an access token. `None`: the token has no mark. The
    /// marks are those of RFC 9068 §2.1, of RFC 7662 §2.2, and the claims `typ` and `token_use`
    /// of some providers.
    pub(super) fn is_marked_for_access(&self, header: Option<&Header>) -> Option<bool> {
        let media_type = header
            .and_then(|header| header.typ.as_deref())
            .map(str::to_ascii_lowercase);
        let media_type = media_type
            .as_deref()
            .map(|name| name.trim_start_matches("application/"));
        let claims = ["typ", "token_use", "token_type"]
            .into_iter()
            .filter_map(|name| self.text(name));
        let is_access = |mark: &str| {
            ["at+jwt", "bearer", "access", "access_token"]
                .iter()
                .any(|name| mark.eq_ignore_ascii_case(name))
        };
        media_type
            .into_iter()
            .chain(claims)
            .filter(|mark| !mark.eq_ignore_ascii_case("jwt"))
            .map(is_access)
            .reduce(|a, b| a && b)
    }

    /// Checks that this is an access token that permits a chat session. An ID token has our
    /// audience too, but no scope.
    pub(super) fn check_access(
        &self,
        header: Option<&Header>,
        required: Option<&str>,
    ) -> Result<(), BearerError> {
        let scopes = [self.list("scope"), self.list("scp")].concat();
        let has = |name: &str| self.0.contains_key(name);
        let has_access_claims =
            !scopes.is_empty() && !has("nonce") || self.is_access_token_of_authentik();
        // An introspected refresh token has scopes too.
        let looks_right =
            header.is_some() && has_access_claims && !has("at_hash") && !has("events");
        if !self.is_marked_for_access(header).unwrap_or(looks_right) {
            return Err(invalid("the token is not an access token"));
        }
        if self.0.contains_key("cnf") {
            return Err(invalid(
                "the token is bound to a key of its client (cnf), which OAUTHBEARER cannot prove",
            ));
        }
        // Sessions with fewer rights are not supported, so such a token must not get a full one.
        let is_limited = scopes
            .iter()
            .any(|scope| scope.starts_with("xmpp:account:"));
        let mut required = required
            .into_iter()
            .chain(is_limited.then_some(CLIENT_SCOPE));
        required
            .find(|scope| !scopes.contains(scope))
            .map_or(Ok(()), |it| Err(BearerError::Scope(it.to_owned())))
    }

    /// The account that a claim names: a user name, or an address of this domain.
    pub(super) fn account(
        &self,
        claim: &str,
        domain: &str,
        capitals: Capitals,
    ) -> Result<BareJid, BearerError> {
        let name = self
            .text(claim)
            .ok_or_else(|| invalid(format!("the token lacks the claim {claim} (name_claim)")))?;
        let mark = self.0.get("email_verified");
        let is_verified = mark.map(|value| value == true || value == "true");
        // A provider can copy the address that a user has entered into the user's name.
        let is_mail = |mail: &str| mail.to_lowercase() == name.to_lowercase();
        let is_unverified_copy = is_verified == Some(false)
            && self.text("email").is_some_and(is_mail)
            && !self.is_of_authentik();
        if is_unverified_copy
            || claim == "email" && !(is_verified == Some(true) && name.contains('@'))
        {
            return Err(invalid(
                "the issuer has not verified the e-mail address (email_verified)",
            ));
        }

        let name = match capitals {
            Capitals::InAddresses if name.contains('@') => &lower_case(name),
            Capitals::Everywhere => &lower_case(name),
            _ => name,
        };
        let user = name
            .strip_suffix(domain)
            .and_then(|rest| rest.strip_suffix('@'))
            .unwrap_or(name);
        BareJid::of_exact(user, domain).ok_or_else(|| {
            invalid(format!(
                "the claim {claim} is not a user name or an address of {domain} in normal form"
            ))
        })
    }

    /// Removes the resource from a claim that is an address.
    pub(super) fn remove_resource(&mut self, claim: &str) {
        if let Some(Value::String(address)) = self.0.get_mut(claim)
            && let Some((bare, _)) = address.split_once('/')
            && bare.contains('@')
        {
            address.truncate(bare.len());
        }
    }

    /// The claim `iat`, if the token has one.
    pub(super) fn issued(&self) -> Option<Timestamp> {
        self.date("iat")
    }

    /// A claim that is a date (RFC 7519 §2).
    pub(super) fn date(&self, name: &str) -> Option<Timestamp> {
        let seconds = self.0.get(name)?.as_f64()?;
        Some(Timestamp((seconds * 1_000.0) as u64))
    }

    /// The claim `sub`. Some services write it as a number.
    pub(super) fn subject(&self) -> Result<String, BearerError> {
        match self.0.get("sub") {
            None => Err(invalid("the token lacks the claim sub")),
            Some(Value::String(text)) if (1..=SUBJECT_BYTES_MAX).contains(&text.len()) => {
                Ok(text.clone())
            }
            Some(Value::Number(number)) if !number.is_f64() => Ok(number.to_string()),
            Some(_) => Err(invalid(format!(
                "the claim sub is not a text of 1 to {SUBJECT_BYTES_MAX} bytes"
            ))),
        }
    }
}

/// Converts only true capitals. A character that looks like one, such as the Kelvin sign, stays.
fn lower_case(name: &str) -> String {
    let convert = |letter: char| {
        let lower = letter.to_lowercase();
        // Unicode has no mapping back to these two capitals.
        let is_capital =
            matches!(letter, 'İ' | 'ẞ') || lower.clone().flat_map(char::to_uppercase).eq([letter]);
        if is_capital {
            lower.to_string()
        } else {
            letter.to_string()
        }
    };
    name.chars().map(convert).collect()
}
