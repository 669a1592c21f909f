//! The default of `node.id`.

use muster_cluster::NodeId;

/// The id on a machine without a host name.
const FALLBACK: &str = "muster-0";

/// The host name, as a valid id.
pub fn host_name() -> String {
    let host =
        std::fs::read_to_string("/proc/sys/kernel/hostname").or_else(|_| std::env::var("HOSTNAME"));
    id_of(&host.unwrap_or_default())
}

fn id_of(host: &str) -> String {
    let valid = |c: char| {
        if c.is_ascii_alphanumeric() || c == '.' {
            c.to_ascii_lowercase()
        } else {
            '-'
        }
    };
    let host: String = host
        .trim()
        .chars()
        .map(valid)
        .take(NodeId::BYTES_MAX)
        .collect();
    if host.is_empty() {
        FALLBACK.to_owned()
    } else {
        host
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_host_name_gives_a_valid_id() {
        assert_eq!(id_of("Chat_1.example.org\n"), "chat-1.example.org");
        for host in ["", "(none)", "bücher", &"a".repeat(64)] {
            assert!(NodeId::new(&id_of(host)).is_ok(), "{host}");
        }
    }
}
