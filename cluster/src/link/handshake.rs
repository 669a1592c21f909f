//! The handshake of two nodes. It decides without I/O which nodes may link.
//!
//! The dialling node sends a *hello*, and the accepting node answers with a *welcome* or a refusal.
//! The hello names the [incarnation](crate::Incarnation) that it expects. `accept.rs` calls
//! `check_hello` after TLS has verified the peer's certificate.

use crate::wire::{Hello, Refusal, VERSION_MAX, VERSION_MIN, Welcome};
use crate::{Incarnation, NodeId, Peer};

/// The accepting node.
#[derive(Debug, Clone)]
pub(crate) struct LocalNode<'a> {
    /// Its name and incarnation.
    pub(crate) me: &'a Peer,
    /// The cluster's name.
    pub(crate) cluster: &'a str,
}

/// The node that dials is the one with the lower name, so each pair has one link.
pub(crate) fn dials(me: &NodeId, peer: &NodeId) -> bool {
    me < peer
}

/// The protocol version that both sides support, if there is one.
pub(crate) fn version(hello: &Hello) -> Option<u16> {
    let newest = hello.version_max.min(VERSION_MAX);
    (newest >= hello.version_min.max(VERSION_MIN)).then_some(newest)
}

/// Checks a hello. `named` says whether the certificate contains the claimed name, `member` whether
/// the view contains the incarnation.
///
/// # Errors
/// The refusal to send.
///
/// The order of the checks matters to the dialling node. It takes `Incarnation` as proof that the
/// expected incarnation has ended, and `WrongDirection` as a sign that it is alive.
pub(crate) fn check_hello(
    own: &LocalNode<'_>,
    hello: &Hello,
    named: bool,
    member: impl FnOnce(Incarnation) -> bool,
) -> Result<u16, Refusal> {
    let version = version(hello).ok_or(Refusal::Version)?;
    if hello.cluster != own.cluster {
        return Err(Refusal::Cluster);
    }
    if !named {
        return Err(Refusal::Name);
    }
    if hello.expects != own.me.incarnation {
        return Err(Refusal::Incarnation);
    }
    if !member(hello.incarnation) {
        return Err(Refusal::NotMember);
    }
    if !dials(&hello.node, &own.me.node) {
        return Err(Refusal::WrongDirection);
    }

    Ok(version)
}

/// Checks the answer on the dialling side.
///
/// # Errors
/// The version is none that this side offered.
pub(crate) fn check_welcome(answer: &Welcome) -> Result<(), Refusal> {
    if (VERSION_MIN..=VERSION_MAX).contains(&answer.version) {
        Ok(())
    } else {
        Err(Refusal::Version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Epoch;

    fn id(name: &str) -> NodeId {
        NodeId::new(name).unwrap()
    }

    fn hello() -> Hello {
        Hello {
            version_min: 1,
            version_max: 9,
            cluster: "c".into(),
            node: id("a"),
            incarnation: Incarnation(1),
            expects: Incarnation(2),
            received: 0,
            epoch: Epoch(1),
        }
    }

    fn judged(change: impl FnOnce(&mut Hello)) -> Result<u16, Refusal> {
        let mut hello = hello();
        change(&mut hello);
        let me = Peer {
            node: id("b"),
            incarnation: Incarnation(2),
        };
        check_hello(
            &LocalNode {
                me: &me,
                cluster: "c",
            },
            &hello,
            hello.node != id("false"),
            |i| i == Incarnation(1),
        )
    }

    #[test]
    fn the_newest_version_that_both_speak_is_taken() {
        assert_eq!(judged(|_| ()), Ok(VERSION_MAX));
        assert_eq!(
            judged(|h| h.version_min = VERSION_MAX + 1),
            Err(Refusal::Version)
        );
        assert_eq!(judged(|h| h.version_max = 0), Err(Refusal::Version));
    }

    #[test]
    fn only_the_right_peer_in_the_right_order_is_welcome() {
        assert_eq!(judged(|h| h.cluster = "d".into()), Err(Refusal::Cluster));
        assert_eq!(judged(|h| h.node = id("false")), Err(Refusal::Name));
        assert_eq!(
            judged(|h| h.expects = Incarnation(1)),
            Err(Refusal::Incarnation)
        );
        assert_eq!(
            judged(|h| h.incarnation = Incarnation(3)),
            Err(Refusal::NotMember)
        );
        assert_eq!(judged(|h| h.node = id("c")), Err(Refusal::WrongDirection));
    }
}
