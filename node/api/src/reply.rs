//! The HTTP answers of other sites. They are only data: this site writes every header and all HTML.

use actix_web::http::StatusCode;
use actix_web::{HttpResponse, ResponseError, body};
use jid::BareJid;
use muster_actors::json;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use crate::sessions::SessionToken;
use crate::{ApiError, Refusal};

/// The memory for the parsed body of a reply, in bytes.
const TREE_BYTES_MAX: usize = 64 << 20;
/// The size of the data of a page, in bytes.
const PAGE_BYTES_MAX: usize = 256 * 1024;
/// The length at which the text of an error is cut, in characters.
const ERROR_CHARS_MAX: usize = 4_096;
/// The statuses that another site can choose. A browser does not act on any of them.
const STATUSES: [u16; 15] = [
    200, 201, 202, 400, 401, 403, 404, 405, 409, 413, 415, 429, 500, 503, 504,
];

/// The status and the body of a response.
#[derive(Serialize, Deserialize)]
pub struct HttpReply {
    pub(super) status: u16,
    body: String,
}

/// The status with this number, or 502 if another site must not choose it.
pub fn allowed_status(number: u16) -> StatusCode {
    StatusCode::from_u16(number)
        .ok()
        .filter(|_| STATUSES.contains(&number))
        .unwrap_or(StatusCode::BAD_GATEWAY)
}

/// The error for an answer that fails a check.
pub fn invalid_answer() -> ApiError {
    ApiError::new(
        StatusCode::BAD_GATEWAY,
        "the answer of the other site is invalid or too large",
    )
}

/// The session that the home of this account has begun. Fails for a token of another account.
pub fn session_of(account: &BareJid, token: &str) -> Result<SessionToken, ApiError> {
    SessionToken::parse(token)
        .filter(|token| token.account == *account)
        .ok_or_else(invalid_answer)
}

fn parse<T: DeserializeOwned>(text: &str) -> Result<T, ApiError> {
    json::check(text.as_bytes(), TREE_BYTES_MAX).map_err(|_| invalid_answer())?;
    serde_json::from_str(text).map_err(|_| invalid_answer())
}

impl HttpReply {
    /// The status and the whole body of a response.
    pub async fn of(response: HttpResponse) -> Self {
        let status = response.status().as_u16();
        let body = body::to_bytes(response.into_body())
            .await
            .unwrap_or_default();
        Self {
            status,
            body: String::from_utf8_lossy(&body).into_owned(),
        }
    }

    /// The reply to a login: the secret of the session, or the refusal.
    pub async fn of_login(secret: Result<String, ApiError>) -> Self {
        Self::of(secret.map_or_else(HttpResponse::from_error, |secret| {
            HttpResponse::Ok().body(secret)
        }))
        .await
    }

    /// The body of a successful reply, or else its error.
    pub fn text(self) -> Result<String, ApiError> {
        let status = allowed_status(self.status);
        if status.is_success() {
            return Ok(self.body);
        }
        let Refusal {
            error,
            condition,
            totp,
            ..
        } = parse(&self.body).unwrap_or(Refusal {
            error: self.body,
            ..Refusal::default()
        });
        let error = ApiError::new(
            status,
            String::from_iter(error.chars().take(ERROR_CHARS_MAX)),
        )
        .with_condition(&condition.unwrap_or_default());
        Err(match totp {
            Some(challenge) => error.with_totp(challenge),
            None => error,
        })
    }

    /// As [`Self::text`], parsed within the limits for JSON.
    pub fn json<T: DeserializeOwned>(self) -> Result<T, ApiError> {
        parse(&self.text()?)
    }

    /// As [`Self::json`], with the lower limit for pages, which strangers can request.
    pub fn page<T: DeserializeOwned>(self) -> Result<T, ApiError> {
        if self.body.len() > PAGE_BYTES_MAX {
            Err(invalid_answer())
        } else {
            self.json()
        }
    }

    /// The response of the API, which is always JSON.
    pub fn into_response(self) -> HttpResponse {
        let status = allowed_status(self.status);
        match self
            .text()
            .and_then(|text| parse::<IgnoredAny>(&text).map(|_| text))
        {
            Ok(text) => HttpResponse::build(status)
                .content_type("application/json")
                .body(text),
            Err(error) => error.error_response(),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn another_site_chooses_no_header_no_redirect_and_no_html() {
        let cases = [
            (201, "{}", 201),
            (200, "<p>", 502),
            (404, "<p>", 404),
            (307, "{}", 502),
            (101, "{}", 502),
        ];
        for (status, body, expected) in cases {
            let headers = [
                ["content-type", "text/html"],
                ["set-cookie", "a=b"],
                ["location", "/"],
            ];
            let reply = json!({ "status": status, "body": body, "headers": headers });
            let response = serde_json::from_value::<HttpReply>(reply)
                .unwrap()
                .into_response();
            let headers = Vec::from_iter(
                response
                    .headers()
                    .iter()
                    .map(|(_, value)| value.to_str().unwrap()),
            );
            assert_eq!(
                (response.status().as_u16(), headers),
                (expected, vec!["application/json"])
            );
        }
    }

    #[test]
    fn the_json_in_a_body_has_a_limit() {
        let reply = |rows| HttpReply {
            status: 200,
            body: format!("[{}0]", r#"{"":0},"#.repeat(rows)),
        };
        assert_eq!(
            [1_000, 100_000].map(|rows| reply(rows).json::<Value>().is_ok()),
            [true, false]
        );
    }

    #[test]
    fn a_home_begins_only_the_session_that_was_requested() {
        let accounts =
            ["romeo@montague.lit", "prince@montague.lit"].map(|it| BareJid::new(it).unwrap());
        let token = SessionToken::new(accounts[0].clone()).to_string();
        assert_eq!(
            accounts.map(|account| session_of(&account, &token).is_ok()),
            [true, false]
        );
    }
}
