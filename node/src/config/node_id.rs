//! The default of `node.id`.

use muster_cluster::NodeId;
use openssl::x509::X509;

use super::sections::Cluster;

/// The default of earlier versions.
const FORMER: &str = "muster-0";

/// The host name. A node whose link certificate was issued for the former default keeps that id.
pub(super) fn default(cluster: &Cluster) -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").or_else(|_| std::env::var("HOSTNAME"));
    choose(&host.unwrap_or_default(), &certificate_names(cluster).unwrap_or_default(), &cluster.name)
}

/// The name of a new node.
pub(crate) fn host_name() -> String {
    default(&Cluster::default())
}

fn choose(host: &str, certified: &[String], cluster: &str) -> String {
    let valid = |c: char| if c.is_ascii_alphanumeric() || c == '.' { c.to_ascii_lowercase() } else { '-' };
    let host: String = host.trim().chars().map(valid).take(NodeId::BYTES_MAX).collect();
    let is_certified = |name: &str| certified.iter().any(|other| other.eq_ignore_ascii_case(name));
    let needs_former = is_certified(FORMER) && !is_certified(&host) && !is_certified(cluster);
    if host.is_empty() || needs_former { FORMER.to_owned() } else { host }
}

fn certificate_names(cluster: &Cluster) -> Option<Vec<String>> {
    let certificate = X509::from_pem(&std::fs::read(cluster.certificate.as_ref()?).ok()?).ok()?;
    Some(
        certificate.subject_alt_names()?.iter().filter_map(|name| Some(name.dnsname()?.to_owned())).collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_host_name_gives_a_valid_id() {
        assert_eq!(choose("Chat_1.example.org\n", &[], "muster"), "chat-1.example.org");
        for host in ["", "(none)", "bücher", &"a".repeat(64)] {
            assert!(NodeId::new(&choose(host, &[], "muster")).is_ok(), "{host}");
        }
    }

    #[test]
    fn a_certificate_for_the_former_default_stays_usable() {
        assert_eq!(choose("chat", &[FORMER.into()], "muster"), FORMER);
        assert_eq!(choose("chat", &[FORMER.into(), "muster".into()], "muster"), "chat");
    }
}
