//! The files that the binary embeds. They are in no library, so a changed page
//! recompiles only the program.

use muster_pages::assets::{Assets, Page, Part};

/// All embedded files. `build.rs` lists the files of the chat.
pub const ASSETS: Assets = Assets {
    manual: PAGES,
    pictures: PICTURES,
    dashboard: FILES,
    chat: include!(concat!(env!("OUT_DIR"), "/chat.rs")),
};

macro_rules! pages {
    ($($part:ident $name:literal $title:literal $file:literal,)*) => {
        &[$(Page {
            part: Part::$part,
            name: $name,
            title: $title,
            file: $file,
            text: include_str!(concat!("../../", $file)),
        }),*]
    };
}

/// The pages in the order of the sidebar: part, address, title and file.
const PAGES: &[Page] = pages![
    Start "readme" "About Muster" "README.md",
    Start "index" "Index" "docs/README.md",
    Start "try" "Try Muster" "docs/try.md",
    Start "concepts" "Concepts" "docs/concepts.md",
    Start "configuration" "Configuration" "docs/configuration.md",
    Start "web" "Web chat" "docs/web.md",

    Deploy "install" "One server" "docs/install.md",
    Deploy "import" "Import from another server" "docs/import.md",
    Deploy "from-ejabberd" "Move from ejabberd" "docs/from-ejabberd.md",
    Deploy "cluster" "Several machines" "docs/cluster.md",
    Deploy "sites" "Several offices" "docs/sites.md",
    Deploy "containers" "Containers" "docs/containers.md",
    Deploy "deployment" "Reference deployment" "docs/deployment.md",
    Deploy "availability" "Availability" "docs/availability.md",
    Deploy "kubernetes" "Kubernetes" "docs/kubernetes.md",
    Deploy "proxies" "Load balancers and proxies" "docs/proxies.md",
    Deploy "certificates" "Certificates" "docs/certificates.md",
    Deploy "storage" "Storage" "docs/storage.md",
    Deploy "files" "File uploads" "docs/files.md",
    Deploy "federation" "Federation" "docs/federation.md",
    Deploy "push" "Push notifications" "docs/push.md",
    Deploy "calls" "Audio and video calls" "docs/calls.md",
    Deploy "jitsi" "Jitsi Meet" "docs/jitsi.md",
    Deploy "performance" "Performance" "docs/performance.md",
    Deploy "not-tried" "What was not tried" "docs/not-tried.md",

    Operate "operations" "Operations" "docs/operations.md",
    Operate "monitoring" "Monitoring" "docs/monitoring.md",
    Operate "troubleshooting" "Troubleshooting" "docs/troubleshooting.md",
    Operate "overload" "Load and overload" "docs/overload.md",
    Operate "dashboard" "Dashboard" "docs/dashboard.md",
    Operate "accounts" "Accounts" "docs/accounts.md",
    Operate "directory" "LDAP and Active Directory" "docs/directory.md",
    Operate "single-sign-on" "Single sign-on and device passwords" "docs/single-sign-on.md",
    Operate "provider" "A provider's first month" "docs/provider.md",
    Operate "domains" "Hosted domains" "docs/domains.md",
    Operate "rooms" "Rooms" "docs/rooms.md",
    Operate "groups" "Shared groups" "docs/groups.md",
    Operate "archive" "Archives" "docs/archive.md",
    Operate "privacy" "Personal data" "docs/privacy.md",
    Operate "backup" "Backup, restore and export" "docs/backup.md",
    Operate "journal" "Journal and legal hold" "docs/journal.md",
    Operate "secrets" "Secrets" "docs/secrets.md",
    Operate "security" "Security" "docs/security.md",
    Operate "faults" "Fault tolerance" "docs/faults.md",

    Develop "tutorial" "Tutorial: a support chat" "docs/tutorial.md",
    Develop "api" "HTTP API" "docs/api.md",
    Develop "conversations" "Conversations" "docs/conversations.md",
    Develop "mucsub" "MucSub" "docs/mucsub.md",
    Develop "events" "Webhooks and events" "docs/events.md",
    Develop "rules" "Delivery rules" "docs/rules.md",
    Develop "account-services" "Your own login service" "docs/account-services.md",
    Develop "components" "Gateways and bots" "docs/components.md",
    Develop "clients" "Clients and libraries" "docs/clients.md",

    Reference "settings" "Settings" "muster.toml",
    Reference "commands" "Commands" "docs/commands.md",
    Reference "api-reference" "API reference" "docs/api-reference.md",
    Reference "metrics" "Metrics" "docs/metrics.md",
    Reference "alerts" "Alert rules" "node/monitoring/alerts.yml",
    Reference "messages" "Messages and blocking" "docs/messages.md",
    Reference "addresses" "Addresses" "docs/addresses.md",
    Reference "pubsub" "Publish-subscribe" "docs/pubsub.md",
    Reference "compliance" "Specifications" "docs/compliance.md",
    Reference "vulnerabilities" "Reporting vulnerabilities" "SECURITY.md",
    Reference "changelog" "Changes" "CHANGELOG.md",
];

macro_rules! files {
    ($directory:literal: $($name:literal)*) => {
        &[$(($name, include_bytes!(concat!($directory, $name)) as &[u8])),*]
    };
}

const PICTURES: &[(&str, &[u8])] = files!("../../docs/":
    "dashboard.png" "failover.png" "first-steps.png" "invitation.png" "settings.png" "sites.png" "users.png"
    "cluster.svg" "performance/capacity.svg" "performance/features.svg" "performance/real-use.svg"
    "performance/recovery.svg"
);

const FILES: &[(&str, &[u8])] = files!("../web/admin/":
    "index.html" "admin.css" "api.js" "cluster.js" "directory.js" "dom.js" "health.js" "invitations.js" "list.js"
    "domains.js" "room-settings.js" "servers.js" "setting-pages.js" "support-bundle.js"
    "main.js" "parts.js" "ring.js" "rooms.js" "settings.js" "traffic.js" "users.js" "words.js"
    "delivery-status.js" "imports.js" "limited-addresses.js" "logins.js" "trace.js" "top.js" "usage.js"
    "groups.js" "sites.js" "history.js" "integrations.js"
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_that_is_imported_is_there() {
        for (name, text) in FILES {
            let text = std::str::from_utf8(text).unwrap();
            let imported = text
                .lines()
                .filter_map(|line| line.split_once(" from \"./")?.1.strip_suffix("\";"));
            for file in imported {
                assert!(
                    FILES.iter().any(|(known, _)| *known == file),
                    "{name} imports {file}"
                );
            }
        }
    }
}
