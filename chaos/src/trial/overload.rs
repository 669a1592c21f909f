//! The settings of a run with overload, and the preparation of its nodes.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use muster_testbed::{DOMAIN, Quota};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

/// The size of a cluster for the faults whose names begin with `overload-`.
#[derive(Clone, Copy, Debug, clap::Args, Serialize, Deserialize)]
pub struct Overload {
    /// For the faults `overload-…`: the CPU quota of each node, as a share of one core
    #[arg(long, default_value_t = 0.12)]
    pub share: f64,
    /// For the faults `overload-…`: the TLS connections for each core of these quotas
    #[arg(long, default_value_t = 21_000)]
    pub connections_per_core: u32,
    /// For the faults `overload-…`: use a certificate with RSA-3072 instead of P-256
    #[arg(long)]
    pub rsa: bool,
}

impl Overload {
    /// The connections of a cluster with this number of nodes.
    pub(super) fn connections(self, nodes: usize) -> usize {
        (self.share * nodes as f64 * f64::from(self.connections_per_core)).round() as usize
    }

    /// Checks that quotas work, and lets this process open all connections. Returns the
    /// environment of the nodes.
    pub(super) fn prepare(self, out: &Path) -> anyhow::Result<Vec<(String, String)>> {
        Quota::new()?.set(Some(self.share))?;
        let maximum = getrlimit(Resource::Nofile).maximum;
        setrlimit(
            Resource::Nofile,
            Rlimit {
                current: maximum,
                maximum,
            },
        )?;
        let mut environment = vec![(
            "MUSTER_NODE__THREADS".to_owned(),
            self.share.ceil().to_string(),
        )];
        if self.rsa {
            let file =
                |name| anyhow::Ok(std::path::absolute(out.join(name))?.display().to_string());
            let certificate = file("rsa.pem")?;
            let key = file("rsa.key")?;
            let mut openssl = Command::new("openssl");
            openssl.args([
                "req",
                "-x509",
                "-newkey",
                "rsa:3072",
                "-nodes",
                "-out",
                &certificate,
                "-keyout",
                &key,
            ]);
            openssl.args([
                "-subj",
                &format!("/CN={DOMAIN}"),
                "-addext",
                &format!("subjectAltName=DNS:{DOMAIN}"),
            ]);
            let done = openssl
                .output()
                .context("--rsa needs the program openssl")?;
            ensure!(
                done.status.success(),
                "openssl failed: {}",
                String::from_utf8_lossy(&done.stderr)
            );
            environment.push(("MUSTER_TLS__CERTIFICATE".to_owned(), certificate));
            environment.push(("MUSTER_TLS__KEY".to_owned(), key));
        }
        Ok(environment)
    }
}
