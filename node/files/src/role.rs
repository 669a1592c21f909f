//! The temporary access keys of an AWS role. reqsign speaks the protocols of the services that issue
//! them, and this file gives it the HTTP client and the environment.

use std::collections::HashMap;
use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use http1::{Request, Response};
use muster_actors::now;
use muster_base::http_client::{self, HttpClient, Limits};
use muster_config::{BucketRole, Config, Store};
use muster_proto::machine::Timestamp;
use muster_proto::upload::{AccessKey, Bucket};
use reqsign_aws_core::{
    AssumeRoleWithWebIdentityCredentialProvider, ECSCredentialProvider, IMDSv2CredentialProvider,
};
use reqsign_core::{Context, FileRead, HttpSend, ProvideCredential, StaticEnv};

use super::REQUEST_TIME_MAX;

const LIMITS: Limits = Limits {
    time_max: REQUEST_TIME_MAX,
    body_bytes_max: 64 * 1024,
    requests_max: 1,
};
/// The length of the reason in an error, which can quote an answer.
const REASON_BYTES_MAX: usize = 400;

/// The client of the service that issues the keys of `upload.role`. It never tries another service.
#[derive(Clone)]
pub(super) struct RoleClient {
    pub(super) role: BucketRole,
    /// The environment variables, which the platform sets for the SDKs of AWS.
    pub(super) variables: HashMap<String, String>,
}

impl RoleClient {
    /// `None`: the configuration names no role.
    pub(super) fn of(config: &Config) -> Option<Self> {
        let upload = &config.upload;
        let role = upload.role.filter(|_| upload.store == Store::S3)?;

        let variables = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
            .filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty())
            .collect();
        Some(Self { role, variables })
    }

    /// Gives the bucket and all its clones a new key, in one blocking attempt. After an error they
    /// keep the old key.
    pub(super) fn renew(&self, bucket: &Bucket) -> io::Result<()> {
        let key = self.fetch(&bucket.region).map_err(|error| {
            let reason = reason(&error);
            let text = format!("upload.role has got no key: {reason}");
            if error.is_retryable() {
                http_client::temporary(text, None)
            } else {
                io::Error::other(text)
            }
        })?;

        bucket.access_key.replace(vec![key]);
        Ok(())
    }

    fn fetch(&self, region: &str) -> reqsign_core::Result<AccessKey> {
        // All I/O of the context blocks, so the first poll has the result.
        let context = self.context(region);
        let (result, unavailable) = match self.role {
            BucketRole::Instance => (
                IMDSv2CredentialProvider::new()
                    .provide_credential(&context)
                    .now_or_never(),
                "AWS_EC2_METADATA_DISABLED is set",
            ),
            BucketRole::Container => (
                ECSCredentialProvider::new()
                    .provide_credential(&context)
                    .now_or_never(),
                "neither AWS_CONTAINER_CREDENTIALS_FULL_URI nor AWS_CONTAINER_CREDENTIALS_RELATIVE_URI is set",
            ),
            BucketRole::WebIdentity => (
                AssumeRoleWithWebIdentityCredentialProvider::new()
                    .with_regional_sts_endpoint()
                    .provide_credential(&context)
                    .now_or_never(),
                "AWS_ROLE_ARN or AWS_WEB_IDENTITY_TOKEN_FILE is not set",
            ),
        };
        let credential = result
            .ok_or_else(|| reqsign_core::Error::unexpected("the request has not ended"))??
            .ok_or_else(|| reqsign_core::Error::config_invalid(unavailable))?;

        let seconds = credential.expires_in.map_or(0, |it| it.as_second());
        let expires = Timestamp(0).after(Duration::from_secs(seconds.try_into().unwrap_or(0)));
        if expires <= now() {
            return Err(reqsign_core::Error::credential_invalid(
                "the new key has expired already, or the clock of this machine is wrong",
            ));
        }
        Ok(AccessKey {
            id: credential.access_key_id,
            secret: credential.secret_access_key,
            session_token: credential.session_token,
            expires: Some(expires),
        })
    }

    fn context(&self, region: &str) -> Context {
        let mut envs = self.variables.clone();
        for (name, default) in [("AWS_REGION", region), ("AWS_ROLE_SESSION_NAME", "muster")] {
            envs.entry(name.into()).or_insert_with(|| default.into());
        }
        // reqsign appends paths that begin with a slash.
        if let Some(url) = envs.get_mut("AWS_EC2_METADATA_SERVICE_ENDPOINT") {
            url.truncate(url.trim_end_matches('/').len());
        }

        // Without a home directory, a command uses the same role as the node, whoever runs it.
        let home_dir = None;
        Context::new()
            .with_env(StaticEnv { home_dir, envs })
            .with_file_read(BlockingIo(self.role))
            .with_http_send(BlockingIo(self.role))
    }
}

/// The message of an error with its causes. reqsign keeps paths and addresses beside the message.
fn reason(error: &reqsign_core::Error) -> String {
    let causes = std::iter::successors(Some(error as &dyn Error), |it| (*it).source());
    let mut reason = Vec::from_iter(causes.map(ToString::to_string)).join(": ");
    if !error.context().is_empty() {
        reason = format!("{reason} ({})", error.context().join("; "));
    }

    reason.truncate(reason.floor_char_boundary(REASON_BYTES_MAX));
    reason.replace(char::is_control, " ")
}

#[derive(Debug)]
struct BlockingIo(BucketRole);

impl FileRead for BlockingIo {
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        std::fs::read(path).map_err(|error| reqsign_core::Error::config_invalid(error.to_string()))
    }
}

impl HttpSend for BlockingIo {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        let (head, body) = request.into_parts();
        let url = head.uri.to_string();
        // A proxy would reach the metadata of its own machine, and could read the key.
        let client = match self.0 {
            BucketRole::Instance | BucketRole::Container => HttpClient::local(&url, None, LIMITS),
            BucketRole::WebIdentity => HttpClient::new(&url, None, LIMITS),
        };
        let mut request = Request::builder().method(head.method).uri(head.uri);
        for (name, value) in &head.headers {
            request = request.header(name, value);
        }

        let answer = client.fetch(request, &body);
        let answer = answer.map_err(|error| reqsign_core::Error::unexpected(error.to_string()))?;
        Ok(answer.map(|body| Bytes::copy_from_slice(body.trim_ascii())))
    }
}
