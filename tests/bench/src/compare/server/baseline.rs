//! Starts the baseline relay in a separate process.

use std::path::Path;
use std::process::Command;

use muster_testbed::measure::Processes;

use super::{Kind, Server, ServerHandle, free_ports, spawn};

pub(super) fn start(directory: &Path) -> anyhow::Result<Server> {
    let [plain] = free_ports()?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["floor", &plain.to_string()]);
    let child = spawn(command, directory)?;
    Ok(Server {
        kind: Kind::Floor,
        version: format!("floor {}", env!("CARGO_PKG_VERSION")),
        component: None,
        plain: vec![plain],
        starttls: vec![],
        direct: vec![],
        websockets: vec![],
        processes: Processes::new(vec![child.0.id()]),
        stop: ServerHandle::Children(vec![child]),
        database: None,
    })
}
