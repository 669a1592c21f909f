//! The configuration of coturn that matches `[calls]`.

use super::plan::Plan;

/// The name of the file.
pub(super) const FILE: &str = "turnserver.conf";
/// The port of STUN and TURN, for UDP and TCP.
pub(super) const PORT: u16 = 3478;
/// The first and the last UDP port of relayed calls.
pub(super) const RELAY_PORTS: (u16, u16) = (49152, 65535);

/// The networks that a call must not reach. Otherwise each user could send packets into the network
/// of the server. The last IPv6 ranges contain IPv4 addresses: mapped, NAT64, Teredo and 6to4.
const DENIED_PEERS: [&str; 17] = [
    "0.0.0.0-0.255.255.255",
    "10.0.0.0-10.255.255.255",
    "100.64.0.0-100.127.255.255",
    "127.0.0.0-127.255.255.255",
    "169.254.0.0-169.254.255.255",
    "172.16.0.0-172.31.255.255",
    "192.0.0.0-192.0.0.255",
    "192.168.0.0-192.168.255.255",
    "198.18.0.0-198.19.255.255",
    "240.0.0.0-255.255.255.255",
    "::1",
    "fc00::-fdff:ffff:ffff:ffff:ffff:ffff:ffff:ffff",
    "fe80::-feff:ffff:ffff:ffff:ffff:ffff:ffff:ffff",
    "::ffff:0.0.0.0-::ffff:255.255.255.255",
    "64:ff9b::-64:ff9b:1:ffff:ffff:ffff:ffff:ffff",
    "2001::-2001:0:ffff:ffff:ffff:ffff:ffff:ffff",
    "2002::-2002:ffff:ffff:ffff:ffff:ffff:ffff:ffff",
];

/// The whole file.
pub(super) fn text(plan: &Plan<'_>, secret: &str) -> String {
    let realm = &plan.host;
    let (first, last) = RELAY_PORTS;
    let given = plan
        .options
        .network
        .public_address
        .iter()
        .find(|address| address.is_ipv4());
    let external = match given.filter(|_| plan.turn_host.as_ref() == Some(realm)) {
        Some(address) => format!("external-ip={address}"),
        None => "# Behind NAT, name the public address:\n# external-ip=192.0.2.1".to_owned(),
    };
    let denied = DENIED_PEERS
        .map(|range| format!("denied-peer-ip={range}\n"))
        .concat();
    format!(
        "# Written by `muster init`, for coturn. The secret must equal that of calls.secret_file in muster.toml.\n\
         realm={realm}\nuse-auth-secret\nstatic-auth-secret={secret}\nfingerprint\n\
         listening-port={PORT}\nmin-port={first}\nmax-port={last}\n{external}\n\
         # Clients encrypt their calls end to end.\nno-tls\nno-dtls\n\
         no-cli\nno-tcp-relay\nno-rfc5780\nno-software-attribute\nsyslog\n\
         # Concurrent relays of one user and of all users.\nuser-quota=32\ntotal-quota=4096\n\
         # Calls must not reach private networks.\nno-multicast-peers\n{denied}"
    )
}
