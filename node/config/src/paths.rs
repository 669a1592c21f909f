//! The paths at which an HTTP listener serves WebSocket and BOSH.
//!
//! Each transport has a standard path. The operator can list further paths, for apps that were
//! built for another server.

use super::error::ConfigErrors;
use super::sections::Listener;
use super::service::Service;

/// The standard path of XMPP over WebSocket.
pub const WEBSOCKET: &str = "/xmpp-websocket";
/// The standard path of BOSH.
pub const BOSH: &str = "/http-bind";

/// The paths that are taken on every listener, and their purposes. Most are exempt from some checks
/// of requests, even where their service is off. For example, `/live` needs no TLS at a proxy.
const RESERVED: [(&str, &str); 8] = [
    ("/live", "health checks"),
    ("/ready", "health checks"),
    ("/metrics", "metrics"),
    ("/.well-known", "discovery and ACME"),
    ("/api/v1", "the API"),
    ("/theme.css", "the start page"),
    ("/clicks.js", "the start page"),
    ("/logo.svg", "the start page"),
];

/// The paths that a service takes beside the reserved ones, with all paths below them.
fn routes(service: Service) -> &'static [&'static str] {
    match service {
        Service::Chat => &["/chat", "/invite", "/password", "/account", "/sso"],
        Service::Dashboard => &["/admin", "/manual", "/sso"],
        Service::Manual => &["/manual"],
        Service::Upload => &["/upload", "/file_share"],
        Service::Websocket => &[WEBSOCKET],
        Service::Bosh => &[BOSH],
        Service::Admin | Service::Metrics | Service::Health | Service::Acme => &[],
    }
}

/// Whether one of the `listed` paths covers the path of a request.
///
/// As in ejabberd, a path covers all paths below it, and empty segments do not count. So `/ws`
/// covers `/ws/`, `//ws` and `/ws/v2`, but not `/wss`. The path `/` covers only itself.
pub fn covers(listed: &[String], requested: &str) -> bool {
    listed.iter().any(|path| is_within(requested, path))
}

fn is_within(path: &str, parent: &str) -> bool {
    let mut rest = segments(path);
    if segments(parent).next().is_none() {
        return path.starts_with('/') && rest.next().is_none();
    }
    segments(parent).all(|segment| rest.next() == Some(segment))
}

fn segments(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|segment| !segment.is_empty())
}

/// Whether clients send this path as it is written. They would encode other characters, and resolve
/// the segments `.` and `..`.
fn is_plain(path: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "/-._~".contains(c);
    path.starts_with('/')
        && path.chars().all(is_allowed)
        && segments(path).all(|segment| segment != "." && segment != "..")
}

/// The name of a service in `serves`.
fn name(service: Service) -> String {
    format!("{service:?}").to_lowercase()
}

/// Checks the further paths of an HTTP listener. `table` is its key, such as `listener.0`.
///
/// The two lists may overlap, because only a request for a WebSocket has the header `Upgrade`.
pub(super) fn check(listener: &Listener, table: &str, errors: &mut ConfigErrors) {
    let services = listener.services();
    for (transport, paths) in [
        (Service::Websocket, &listener.websocket_paths),
        (Service::Bosh, &listener.bosh_paths),
    ] {
        if paths.is_empty() {
            continue;
        }

        let key = format!("{table}.{}_paths", name(transport));
        if !services.contains(&transport) {
            errors.at(
                &key,
                format!("the listener does not serve \"{}\"", name(transport)),
                "add that service to serves, or remove this key",
            );
        }

        let others = Vec::from_iter(services.iter().copied().filter(|it| *it != transport));
        for path in paths {
            check_path(path, &others, &key, errors);
        }
    }
}

/// Checks the form of a path, and that neither the listener nor one of `services` needs it.
fn check_path(path: &str, services: &[Service], key: &str, errors: &mut ConfigErrors) {
    let overlaps = |route: &str| is_within(path, route) || is_within(route, path);
    let taken = services.iter().find_map(|service| {
        let route = routes(*service).iter().find(|route| overlaps(route))?;
        Some((route, name(*service)))
    });

    if !is_plain(path) {
        errors.at(
            key,
            format!("{path:?} is not a plain path"),
            "write a path such as \"/ws\", with letters, digits and -._~ between its slashes, and without a host or a query",
        );
    } else if let Some((route, purpose)) = RESERVED.iter().find(|(route, _)| overlaps(route)) {
        errors.at(
            key,
            format!("{path:?} overlaps {route}, which each listener reserves for {purpose}"),
            "use another path, or let a reverse proxy rewrite this one",
        );
    } else if let Some((route, service)) = taken {
        errors.at(
            key,
            format!("{path:?} overlaps {route}, which belongs to the service \"{service}\""),
            format!("use another path, or set serves without \"{service}\" on this listener"),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_covers_whole_segments_and_the_root_covers_only_itself() {
        for (listed, requested, is_covered) in [
            ("/ws", "/ws", true),
            ("/ws", "/ws/", true),
            ("/ws", "//ws", true),
            ("/ws", "/ws/v2", true),
            ("/ws/", "/ws", true),
            ("/xmpp/ws", "/xmpp//ws/", true),
            ("/", "/", true),
            ("/ws", "/wss", false),
            ("/ws", "/WS", false),
            ("/ws", "/", false),
            ("/ws", "/app/ws", false),
            ("/xmpp/ws", "/xmpp", false),
            ("/", "/live", false),
            ("/", "", false),
        ] {
            assert_eq!(
                covers(&[listed.to_owned()], requested),
                is_covered,
                "{listed} {requested}"
            );
        }
        assert!(!covers(&[], "/"));
    }
}
