//! A bucket of an S3-compatible store. Clients upload and download there by signed URLs, so no
//! file passes a node.
//!
//! The signature is version 4 of AWS in the query. It is written here because the libraries for S3
//! either sign neither length nor type, or bring an HTTP client along.

use std::fmt::Write as _;
use std::time::Duration;

use data_encoding::HEXLOWER;
use url::{Position, Url};

use super::{FileLocation, UploadRequest};
use crate::base::datetime;
use crate::base::secret::LiveSecret;
use crate::base::time::Timestamp;
use crate::base::uri::encode;
use crate::model::sasl::Hash;

/// Seconds that a signed URL for a download is valid.
const DOWNLOAD_SECONDS: u64 = 3_600;

/// The address of the bucket, and its access key.
#[derive(Clone, PartialEq, Eq)]
pub struct Bucket {
    /// Its address, such as `https://files.s3.eu-central-1.amazonaws.com`.
    pub url: Url,
    /// Its region.
    pub region: String,
    /// The key that signs URLs.
    pub access_key: LiveSecret<AccessKey>,
}

/// A permanent access key, or the temporary key of a role.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct AccessKey {
    /// Its id.
    pub id: String,
    /// Its secret.
    pub secret: String,
    /// Each URL of a temporary key has this token.
    pub session_token: Option<String>,
    /// The end of a temporary key, and of each URL that it has signed.
    pub expires: Option<Timestamp>,
}

impl AccessKey {
    /// A key that does not expire.
    pub fn permanent(id: &str, secret: &str) -> Self {
        Self {
            id: id.to_owned(),
            secret: secret.to_owned(),
            ..Self::default()
        }
    }
}

impl std::fmt::Debug for Bucket {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Bucket")
            .field("url", &self.url.as_str())
            .finish_non_exhaustive()
    }
}

/// The parameters of a signed URL.
struct SignedRequest<'a> {
    method: &'a str,
    /// The end of the URL's path.
    path: &'a str,
    seconds: u64,
    /// Headers that the request must have beside `host`: names in lower case and in order.
    headers: &'a [(&'a str, String)],
    /// More fields of the query.
    query: &'a [(&'a str, &'a str)],
}

impl Bucket {
    /// How long the key can still sign. It is zero without a key.
    pub fn key_time_left(&self, now: Timestamp) -> Duration {
        let keys = self.access_key.accepted();
        keys.first().map_or(Duration::ZERO, |key| {
            key.expires.map_or(Duration::MAX, |end| end.since(now))
        })
    }

    /// The URL for the upload of a file of this length and type.
    pub fn upload_url(
        &self,
        location: &FileLocation,
        request: &UploadRequest,
        seconds: u64,
        now: Timestamp,
    ) -> String {
        let mut headers = vec![("content-length", request.bytes.to_string())];
        headers.extend(
            request
                .media_type
                .clone()
                .map(|media_type| ("content-type", media_type)),
        );
        let path = location.path();
        self.sign(
            &SignedRequest {
                method: "PUT",
                path: &path,
                seconds,
                headers: &headers,
                query: &[],
            },
            now,
        )
    }

    /// The URL for a download by this method, GET or HEAD.
    pub fn download_url(&self, method: &str, location: &FileLocation, now: Timestamp) -> String {
        let (how, media_type) = match location.media_type() {
            Some(media_type) => ("inline", media_type),
            None => ("attachment", "application/octet-stream"),
        };
        let query = [
            ("response-content-disposition", how),
            ("response-content-type", media_type),
        ];
        let path = location.path();
        self.sign(
            &SignedRequest {
                method,
                path: &path,
                seconds: DOWNLOAD_SECONDS,
                headers: &[],
                query: &query,
            },
            now,
        )
    }

    /// The URL for a request of the server itself. The names in `headers` are in lower case and in
    /// order, and precede `host`.
    pub fn signed_url(
        &self,
        method: &str,
        path: &str,
        query: &[(&str, &str)],
        headers: &[(&str, String)],
        now: Timestamp,
    ) -> String {
        self.sign(
            &SignedRequest {
                method,
                path,
                seconds: DOWNLOAD_SECONDS,
                headers,
                query,
            },
            now,
        )
    }

    /// Signs a URL ("Authenticating Requests: Using Query Parameters" in the API
    /// reference of Amazon S3).
    fn sign(&self, permit: &SignedRequest<'_>, now: Timestamp) -> String {
        // 2013-05-24T00:00:00.000Z becomes 20130524T000000Z.
        let stamp = datetime::stamp(now).replace(['-', ':'], "");
        let date = &stamp[..8];
        let time = format!("{}Z", &stamp[..15]);
        let scope = format!("{date}/{}/s3/aws4_request", self.region);
        let host = &self.url[Position::BeforeHost..Position::AfterPort];
        let folder = self.url.path().trim_end_matches('/');
        let mut names: Vec<_> = permit.headers.iter().map(|(name, _)| *name).collect();
        names.push("host");
        let names = names.join(";");
        let access_key = self.access_key.current();
        let credential = format!("{}/{scope}", access_key.id);
        let seconds = permit.seconds.to_string();
        let mut query = vec![
            ("X-Amz-Algorithm", "AWS4-HMAC-SHA256"),
            ("X-Amz-Credential", &credential),
            ("X-Amz-Date", &time),
            ("X-Amz-Expires", &seconds),
            ("X-Amz-SignedHeaders", &names),
        ];
        let token = access_key.session_token.as_deref();
        query.extend(token.map(|it| ("X-Amz-Security-Token", it)));
        query.extend(permit.query);
        query.sort_unstable();
        let query: Vec<_> = query
            .iter()
            .map(|(name, value)| format!("{name}={}", encode(value)))
            .collect();
        let query = query.join("&");
        let mut request = format!("{}\n{folder}/{}\n{query}\n", permit.method, permit.path);
        for (name, value) in permit.headers {
            let _ = writeln!(request, "{name}:{}", value.trim());
        }
        let _ = write!(request, "host:{host}\n\n{names}\nUNSIGNED-PAYLOAD");
        let text = format!(
            "AWS4-HMAC-SHA256\n{time}\n{scope}\n{}",
            HEXLOWER.encode(&Hash::Sha256.digest(request.as_bytes()))
        );
        let mut key = format!("AWS4{}", access_key.secret).into_bytes();
        for part in [date, &self.region, "s3", "aws4_request"] {
            key = Hash::Sha256.hmac(&key, part.as_bytes());
        }
        let signature = HEXLOWER.encode(&Hash::Sha256.hmac(&key, text.as_bytes()));
        format!(
            "{}/{}?{query}&X-Amz-Signature={signature}",
            self.url.as_str().trim_end_matches('/'),
            permit.path
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_of_a_bucket_is_signed_as_the_reference_of_amazon_shows() {
        let bucket = Bucket {
            url: "https://examplebucket.s3.amazonaws.com".parse().unwrap(),
            region: "us-east-1".into(),
            access_key: AccessKey::permanent(
                "AKIAIOSFODNN7EXAMPLE",
                "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY",
            )
            .into(),
        };
        let permit = SignedRequest {
            method: "GET",
            path: "test.txt",
            seconds: 86_400,
            headers: &[],
            query: &[],
        };
        let url = bucket.sign(&permit, Timestamp(1_369_353_600_000));
        assert_eq!(
            url,
            "https://examplebucket.s3.amazonaws.com/test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256\
             &X-Amz-Credential=AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2Faws4_request\
             &X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=host\
             &X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404"
        );
    }
}
