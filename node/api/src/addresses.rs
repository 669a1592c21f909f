//! The addresses of a request, each parsed once.
//!
//! A request never has a field of the type [`Jid`] or [`BareJid`]. These types deserialise a stored
//! address without normalising it, so another spelling could evade the check of rights.

use std::fmt;
use std::future::{Ready, ready};

use actix_web::dev::Payload;
use actix_web::http::StatusCode;
use actix_web::{FromRequest, HttpMessage, HttpRequest};
use jid::{BareJid, Jid};
use serde::{Deserialize, Serialize};

use crate::ApiError;
use crate::openapi::Argument;

/// The address `{jid}` in the path, for which the caller's rights are checked. Only a route with
/// the permission [`by_path`](crate::permission::by_path) has it.
#[derive(Clone)]
pub struct PathAddress(pub BareJid);

impl FromRequest for PathAddress {
    type Error = ApiError;
    type Future = Ready<Result<Self, ApiError>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let why = "the route does not check the rights for its address";
        let address = request.extensions().get::<Self>().cloned();
        ready(address.ok_or_else(|| ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, why)))
    }
}

impl Argument for PathAddress {}

/// The parameter `{contact}` of a path that also has a [`PathAddress`].
#[derive(Deserialize)]
pub struct ContactPath {
    /// The other party.
    pub contact: GivenAddress,
}

/// The parameter `{id}` of a path that also has a [`PathAddress`].
#[derive(Deserialize)]
pub struct IdPath {
    /// The id of an object of the account or the room.
    pub id: String,
}

/// Any other address of a request. It is a string in JSON, and a field declares that to OpenAPI
/// with `value_type`.
///
/// A malformed address is refused when the handler uses it, so the handler decides the order of
/// its checks. The text is sent unchanged, so the command line can send a short name.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct GivenAddress {
    text: String,
    parsed: Result<Jid, jid::Error>,
}

impl GivenAddress {
    /// The text of the request.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The address, for a handler that writes its own refusal.
    pub fn parsed(&self) -> Result<Jid, jid::Error> {
        self.parsed.clone()
    }

    /// As [`Self::parsed`], but a resource is an error.
    pub fn parsed_bare(&self) -> Result<BareJid, jid::Error> {
        self.parsed()?.try_into()
    }

    /// An address of any kind, or status 400.
    pub fn any(&self) -> Result<Jid, ApiError> {
        self.parsed().map_err(|error| self.refusal(error))
    }

    /// An address without a resource, or status 400.
    pub fn bare(&self) -> Result<BareJid, ApiError> {
        self.parsed_bare().map_err(|error| {
            ApiError::bad_request(format!(
                "{self:?} is not the address of an account or a room ({error})"
            ))
        })
    }

    /// An address that passes [`BareJid::strict`], or status 400.
    pub fn strict(&self) -> Result<BareJid, ApiError> {
        self.parsed_bare()
            .and_then(|address| address.check_strict().map(|()| address))
            .map_err(|error| self.refusal(error))
    }

    fn refusal(&self, error: jid::Error) -> ApiError {
        ApiError::bad_request(format!("{self:?} is not an address: {error}"))
    }
}

impl From<String> for GivenAddress {
    fn from(text: String) -> Self {
        let parsed = Jid::new(&text);
        Self { text, parsed }
    }
}

impl From<&str> for GivenAddress {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<BareJid> for GivenAddress {
    fn from(address: BareJid) -> Self {
        Self {
            text: address.to_string(),
            parsed: Ok(address.into()),
        }
    }
}

impl From<GivenAddress> for String {
    fn from(address: GivenAddress) -> Self {
        address.text
    }
}

impl fmt::Display for GivenAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.text, out)
    }
}

/// The text in quotes, as refusals show it.
impl fmt::Debug for GivenAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, out)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn given(text: &str) -> GivenAddress {
        serde_json::from_value(json!(text)).unwrap()
    }

    #[test]
    fn a_handler_gets_the_normal_form_and_the_text_is_sent_unchanged() {
        let address = given("Juliet@Capulet.LIT");
        assert_eq!(address.bare().unwrap().as_str(), "juliet@capulet.lit");
        assert_eq!(json!(address), "Juliet@Capulet.LIT");
    }

    #[test]
    fn a_malformed_address_is_refused_when_it_is_used() {
        assert_eq!(
            given("").any().unwrap_err().to_string(),
            "\"\" is not an address: the domain is empty"
        );

        let client = given("juliet@capulet.lit/phone");
        assert!(client.any().is_ok());
        assert!(client.bare().is_err() && client.strict().is_err());
    }
}
