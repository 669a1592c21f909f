//! The parts of this server that `muster up` uses. The command itself is in [`muster_dev::up`].

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use jid::BareJid;
use muster_actors::AccountService;
use muster_base::http_client::{HttpClient, Limits};
use muster_cluster::admission;
use muster_config::Config;
use muster_dev::up::{self, DemoUser, Pem, Server};
use muster_fleet::cluster_setup;
use muster_fleet::credentials::{Authority, PemPair};
use muster_proto::accounts::{AccountEnvironment, Change};
use muster_proto::sasl::{Credentials, External, ITERATIONS, Source};
use serde_json::Value;

use super::remote::{JSON, Remote, Response};
use super::serve::is_store_missing;
use super::{Failure, to_failure};

/// The timeout for opening the store. After it the nodes are started anyway.
const STORE_TIME_MAX: Duration = Duration::from_secs(20);

/// Runs the command. An error in the configuration keeps its exit code.
pub(super) fn run(options: &up::Up) -> Result<(), Failure> {
    let with_causes = |error| to_failure(format!("{error:#}"));
    up::up(&ThisProgram, options)
        .map_err(|error| error.downcast().map_or_else(with_causes, Failure::Config))
}

struct ThisProgram;

#[async_trait::async_trait(?Send)]
impl Server for ThisProgram {
    fn api_prefix(&self) -> &'static str {
        muster_api::PATH
    }

    fn call(
        &self,
        http: SocketAddr,
        token_file: PathBuf,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<up::Response> {
        let node = Remote::over_tcp(http, token_file)?;
        let body = body.map(|json| json.to_string());
        Ok(
            match node.send(method, path, body.as_deref().map(|body| (JSON, body)))? {
                Response::Success(value) => Ok(value),
                Response::Error(status, why) => Err((status, why)),
            },
        )
    }

    fn check_ready(&self, http: SocketAddr) -> Result<()> {
        let url = format!("http://{http}/ready");
        let limits = Limits {
            time_max: Duration::from_secs(2),
            body_bytes_max: 64 * 1024,
            requests_max: 1,
        };
        let response =
            HttpClient::local(&url, None, limits).fetch(http1::Request::get(&url), &[])?;
        ensure!(
            response.status().is_success(),
            "{}",
            String::from_utf8_lossy(response.body()).trim()
        );
        Ok(())
    }

    fn parse_accounts(&self, text: &str) -> Result<Vec<(String, String)>> {
        Ok(muster_accounts::users::parse_accounts(text)?)
    }

    fn new_link_authority(&self) -> Result<Pem> {
        let PemPair { certificate, key } = Authority::generate()?.to_pem()?;
        Ok(Pem { certificate, key })
    }

    fn issue_link_certificate(&self, authority: &Pem, node: &str) -> Result<Pem> {
        let authority =
            Authority::parse(authority.certificate.as_bytes(), authority.key.as_bytes())?;
        let PemPair { certificate, key } = authority.issue(node)?;
        Ok(Pem { certificate, key })
    }

    async fn prepare_store(&self, config: &Path, nodes: &[&str], users: &[DemoUser]) -> Result<()> {
        let config = Config::load(config)?;
        if is_store_missing(&config) {
            return Ok(());
        }
        let cluster = cluster_setup::cluster(&config).map_err(|error| anyhow!("{error}"))?;
        let opening = muster_actors::storage::open_when_reachable(&config.storage);
        // The nodes report a store that cannot be opened.
        let Ok(Ok(store)) = tokio::time::timeout(STORE_TIME_MAX, opening).await else {
            return Ok(());
        };
        if admission::needs_recovery(&cluster, &*store.register(), nodes).await? {
            admission::recover(&cluster, &*store.register(), false).await?;
        }
        let accounts = AccountService::of_store(store.clone(), config.options.clone(), None);
        for user in users {
            move_user(user, &accounts).await?;
        }
        store.close().await;
        Ok(())
    }
}

/// Moves a user to the directory or back, if the cluster was last started the other way.
async fn move_user(user: &DemoUser, accounts: &AccountService) -> Result<()> {
    let address = BareJid::new(&user.address)?;
    let Some(old) = accounts.exists(&address).await? else {
        return Ok(());
    };
    let new = match (&old.external, user.is_in_directory) {
        (None, true) => Credentials::default().mirroring(&External::new(Source::Ldap, user.id)),
        (Some(external), false) if external.id == user.id => {
            Credentials::derive(&user.password, rand::random(), ITERATIONS)?
        }
        _ => return Ok(()),
    };
    let new = Credentials {
        generation: old.generation,
        ..new
    };
    accounts
        .change(&address, Change::Mirror(&new, Some(&old)), vec![])
        .await?;
    Ok(())
}
