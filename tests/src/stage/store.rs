//! The store of some nodes: direct access, moves to another site, and backups.

use std::process::ExitCode;
use std::sync::Arc;

use muster_actors::System;
use muster_actors::storage::{self, Storage};
use muster_cli as cli;
use muster_kit::poll_until;
use serde_json::{Value, json};

use super::Nodes;

/// Runs a future on this thread.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
        .block_on(future)
}

impl Nodes {
    /// The actors of a node. Panics if it does not run.
    pub fn system(&self, number: usize) -> System {
        self.with_node(number, muster_server::node::Running::system)
            .flatten()
            .expect("the node runs")
    }

    /// Opens the store for one function. No node needs to run.
    pub fn with_store<T>(&self, work: impl AsyncFnOnce(Arc<dyn Storage>) -> T) -> T {
        block_on(async {
            let store = storage::open(&self.config(0).storage)
                .await
                .expect("the store opens");
            let result = work(store.clone()).await;
            store.close().await;
            result
        })
    }

    /// Begins to move an account or a room to the site with this name. Panics if the API refuses.
    #[track_caller]
    pub fn begin_move(&self, address: &str, to: &str) {
        let (status, answer) = self.api(
            "POST",
            &format!("sites/moves/{address}"),
            &json!({ "site": to }),
        );
        assert_eq!(status, 200, "{answer}");
    }

    /// Waits until an address has this home, and no move is in progress.
    #[track_caller]
    pub fn wait_for_home(&self, address: &str, home: &str) {
        let status = || {
            self.api("GET", &format!("sites/moves/{address}"), &Value::Null)
                .1
        };
        poll_until("the move ends", status, |status| {
            status["home"] == home && status["to"].is_null()
        });
    }

    /// Runs `muster backup` here, and `muster restore` for a new node, which is not started.
    /// Panics if either fails.
    pub fn restored_copy(&self) -> Self {
        const CONFIG: &str = "[node]\ndata = \".\"\n[storage]\npath = \"muster.db\"\n[[domain]]\nname = \"capulet.lit\"\n\
                              [[listener]]\nkind = \"http\"\naddress = \"127.0.0.1:1\"\n";
        let path = |nodes: &Self, name: &str| nodes.folder().join(name).display().to_string();
        let copy = Self::prepare(1, "");
        for (command, nodes) in [("backup", self), ("restore", &copy)] {
            let file = path(&copy, "backup");
            let config = path(nodes, "backup.toml");
            std::fs::write(&config, CONFIG).expect("the folder is writable");
            let arguments =
                cli::parser().try_get_matches_from(["muster", command, &file, "--config", &config]);
            assert_eq!(
                cli::run(&arguments.expect("valid arguments")),
                ExitCode::SUCCESS,
                "{command}"
            );
        }
        copy
    }
}
