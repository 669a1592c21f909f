//! Errors of the API: an HTTP status, a code for programs, and a text for people.

use actix_web::http::StatusCode;
use actix_web::{HttpResponse, ResponseError};
use muster_actors::requests::RequestError;
use muster_proto::groups::GroupError;
use muster_proto::ns;
use muster_proto::stanza::{Condition, Stanza};
use muster_proto::store::StoreError;
use muster_proto::versions::NotUpgraded;
use muster_tenant_state::settings::SettingsError;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::site_calls::Moving;
use crate::token_owners::OwnerError;

/// The statuses that any operation can have, each with its code and its meaning.
pub const ERRORS: [(u16, &str, &str); 8] = [
    (
        400,
        "bad_request",
        "The request is invalid, or its receiver has refused it.",
    ),
    (401, "unauthorized", "The credential is missing or wrong."),
    (
        403,
        "forbidden",
        "The caller lacks the scope or the domain.",
    ),
    (404, "not_found", "The object does not exist."),
    (
        409,
        "conflict",
        "The state of the object does not permit this.",
    ),
    (429, "rate_limited", "Repeat the request later."),
    (
        503,
        "unavailable",
        "A change may still be saved. Repeat the request at any node.",
    ),
    (
        504,
        "timeout",
        "The outcome is unknown. Repeat the request.",
    ),
];

/// The body of an error.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Refusal {
    /// The problem and its solution.
    pub error: String,
    /// `bad_request`, `unauthorized`, `forbidden`, `not_found`, `conflict`, `rate_limited`,
    /// `unavailable`, `timeout` or `internal`.
    #[serde(default)]
    #[schema(required = true)]
    pub code: String,
    /// The reason of an account or a room that has refused, such as `policy-violation`
    /// (RFC 6120 §8.3.3).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub condition: Option<String>,
    /// Only for a login that needs a one-time code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub totp: Option<TotpChallenge>,
}

/// The client must repeat the login with `code`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct TotpChallenge {
    /// For an enrolment: the new secret, in Base32.
    pub secret: Option<String>,
    /// For an enrolment: the QR code for an authenticator app, as an SVG image.
    pub qr: Option<String>,
}

/// A refused request.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct ApiError {
    status: StatusCode,
    error: String,
    condition: Option<Condition>,
    totp: Option<TotpChallenge>,
}

impl ApiError {
    /// A refusal with this status and this text.
    pub fn new(status: StatusCode, error: impl Into<String>) -> Self {
        Self {
            status,
            error: error.into(),
            condition: None,
            totp: None,
        }
    }

    /// Adds the name of a condition of RFC 6120 §8.3.3. Other names are ignored.
    pub(crate) fn with_condition(self, name: &str) -> Self {
        Self {
            condition: Condition::parse(name),
            ..self
        }
    }

    /// The code for programs: see [`Refusal::code`].
    pub fn code(&self) -> &'static str {
        let other = if self.status.is_client_error() {
            "bad_request"
        } else {
            "internal"
        };
        ERRORS
            .iter()
            .find(|(status, ..)| *status == self.status.as_u16())
            .map_or(other, |it| it.1)
    }

    /// Asks for a one-time code.
    pub fn with_totp(self, challenge: TotpChallenge) -> Self {
        Self {
            totp: Some(challenge),
            ..self
        }
    }

    /// Status 400.
    pub fn bad_request(error: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error)
    }

    /// Status 404.
    pub fn not_found(error: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, error)
    }

    /// Status 503.
    pub fn unavailable(error: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, error)
    }

    /// Status 503, for a node whose actors do not run yet.
    pub fn starting() -> Self {
        Self::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "the node is still starting",
        )
    }
}

/// The error for a malformed body, path or query.
pub fn malformed(error: &impl std::fmt::Display) -> ApiError {
    let text = error.to_string();
    let text = text.trim_start_matches("Json deserialize error: ");
    ApiError::bad_request(muster_config::mistakes::plain(text))
}

impl ResponseError for ApiError {
    fn status_code(&self) -> StatusCode {
        self.status
    }

    fn error_response(&self) -> HttpResponse {
        HttpResponse::build(self.status).json(Refusal {
            error: self.error.clone(),
            code: self.code().to_owned(),
            condition: self.condition.map(|it| it.name().to_owned()),
            totp: self.totp.clone(),
        })
    }
}

impl From<SettingsError> for ApiError {
    fn from(error: SettingsError) -> Self {
        let status = match error {
            SettingsError::Invalid(_) => StatusCode::BAD_REQUEST,
            SettingsError::Conflict(_) => StatusCode::CONFLICT,
            SettingsError::Unknown(_) => StatusCode::NOT_FOUND,
            SettingsError::Store(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error.to_string())
    }
}

impl From<NotUpgraded> for ApiError {
    fn from(error: NotUpgraded) -> Self {
        Self::unavailable(format!("this needs the new version on all nodes: {error}"))
    }
}

impl From<GroupError> for ApiError {
    fn from(error: GroupError) -> Self {
        let status = match error {
            GroupError::Unknown => StatusCode::NOT_FOUND,
            GroupError::Invalid(_) => StatusCode::BAD_REQUEST,
            GroupError::Busy | GroupError::Store(_) => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error.to_string())
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
    }
}

impl From<Moving> for ApiError {
    fn from(error: Moving) -> Self {
        Self::unavailable(error.to_string())
    }
}

impl From<OwnerError> for ApiError {
    fn from(error: OwnerError) -> Self {
        Self::unavailable(error.to_string())
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        Self::new(StatusCode::GATEWAY_TIMEOUT, error.to_string())
    }
}

/// Passes a result stanza through, and converts an error stanza into an HTTP error.
///
/// # Errors
/// The answer is an error (RFC 6120 §8.3).
pub fn check_stanza(answer: Stanza) -> Result<Stanza, ApiError> {
    let Some(error) = answer.child("error", ns::CLIENT) else {
        return Ok(answer);
    };
    let condition = error
        .children()
        .find(|child| child.name() != "text")
        .map_or("", |child| child.name());
    let status = match condition {
        "item-not-found" => StatusCode::NOT_FOUND,
        "conflict" => StatusCode::CONFLICT,
        // A list is full, so a repetition does not help.
        "resource-constraint" if error.attr("type") == Some("cancel") => StatusCode::CONFLICT,
        "resource-constraint" | "internal-server-error" | "remote-server-timeout" => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        _ => StatusCode::BAD_REQUEST,
    };
    let text = error
        .children()
        .find(|child| child.name() == "text")
        .map(|text| text.text());
    Err(
        ApiError::new(status, text.unwrap_or_else(|| condition.to_owned()))
            .with_condition(condition),
    )
}
