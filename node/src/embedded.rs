//! The files that the binary embeds. This module is not part of the library.

use muster::assets::{Assets, Page};

/// All embedded files. `build.rs` lists the files of the chat.
pub const ASSETS: Assets =
    Assets { manual: PAGES, dashboard: FILES, chat: include!(concat!(env!("OUT_DIR"), "/chat.rs")) };

macro_rules! pages {
    ($($name:literal $title:literal $file:literal),* $(,)?) => {
        &[$(Page { name: $name, title: $title, text: include_str!(concat!("../../", $file)) }),*]
    };
}

const PAGES: &[Page] = pages![
    "readme" "First steps" "README.md",
    "settings" "Settings" "muster.toml",
    "operations" "Operations" "docs/operations.md",
    "kubernetes" "Kubernetes" "docs/kubernetes.md",
    "proxies" "Load balancers and proxies" "docs/proxies.md",
    "web" "Web" "docs/web.md",
    "accounts" "Accounts" "docs/accounts.md",
    "invitations" "Invitations" "docs/invitations.md",
    "dashboard" "Dashboard" "docs/dashboard.md",
    "api" "HTTP API" "docs/api.md",
    "events" "Webhooks and events" "docs/events.md",
    "push" "Push notifications" "docs/push.md",
    "messages" "Messages and blocking" "docs/messages.md",
    "security" "Security" "docs/security.md",
    "metrics" "Metrics" "docs/metrics.md",
    "addresses" "Addresses" "docs/addresses.md",
    "federation" "Federation" "docs/federation.md",
    "components" "Gateways and bots" "docs/components.md",
    "pubsub" "Publish-subscribe" "docs/pubsub.md",
    "archive" "Archives" "docs/archive.md",
    "storage" "Storage" "docs/storage.md",
    "files" "File uploads" "docs/files.md",
    "faults" "Fault tolerance" "docs/faults.md",
    "performance" "Performance" "docs/performance.md",
    "compliance" "Specifications" "docs/compliance.md",
    "architecture" "Architecture" "ARCHITECTURE.md",
    "changelog" "Changes" "CHANGELOG.md",
];

macro_rules! files {
    ($($name:literal)*) => {
        &[$(($name, include_bytes!(concat!("../web/admin/", $name)) as &[u8])),*]
    };
}

const FILES: &[(&str, &[u8])] = files!(
    "index.html" "admin.css" "api.js" "cluster.js" "dom.js" "health.js" "invitations.js" "list.js"
    "main.js" "parts.js" "ring.js" "rooms.js" "settings.js" "traffic.js" "users.js" "words.js"
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_that_is_imported_is_there() {
        for (name, text) in FILES {
            let text = std::str::from_utf8(text).unwrap();
            let imported =
                text.lines().filter_map(|line| line.split_once(" from \"./")?.1.strip_suffix("\";"));
            for file in imported {
                assert!(FILES.iter().any(|(known, _)| *known == file), "{name} imports {file}");
            }
        }
    }
}
