//! The requests with which one node collects the state of all nodes.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use muster_actors::diagnostics::TracePage;
use muster_actors::{LimitedAddress, OnlineAccount, PageRange, PeerStatus};
use muster_api::rpc::requests;
use muster_proto::session::QueuedMessages;

use crate::histories::Histories;
use crate::state::Diagnosis;
use crate::support_bundle::{NodePart, NodeSources};
use crate::{doctor, health, member_events, traffic};

requests! {
    state: Diagnosis;

    "events": Events -> Vec<member_events::Event> = |node| Ok(node.state.events.all());
    "traffic": Traffic -> traffic::NodeTraffic = |node| Ok(node.state.traffic.last_hour());
    /// The node keeps the newest samples of a node.
    "copy-traffic": CopyTraffic(copy: traffic::TrafficCopy) -> () = |node| {
        node.state.traffic.add_copy(copy);
        Ok(())
    };
    "histories" READ: ReadHistories -> Histories = |node| Ok(Histories::of_node(&node.state));
    "top" READ: Top(minutes: usize, tenants: Option<Vec<muster_tenants::usage::Tenant>>) -> crate::top::NodeTop =
        |node| Ok(node.state.top.read(&node.system, &node.domains, minutes, tenants.as_deref()));
    "health" READ: Health -> health::NodeHealth =
        |node| Ok(health::of_node(&node.system, node.config(), &node.certificates, &node.domains));
    "settings": Settings -> crate::node_settings::NodeSettings = |node| Ok(crate::node_settings::of_node(node.config()));
    /// The files of the node for a support bundle.
    "support-bundle" READ: SupportBundlePart -> NodePart = |node| {
        Ok(NodePart::of_node(&NodeSources {
            system: Some(&node.system),
            tasks: node.system.tasks(),
            diagnosis: &node.state,
            certificates: &node.certificates,
            domains: &node.domains,
        }))
    };
    /// The time of the node, in seconds since 1970.
    "clock": Clock -> f64 = |_| Ok(doctor::reading());
    /// The node downloads a file through its own listener.
    "download": Download(file: doctor::TestFile) -> doctor::Download =
        |node| Ok(doctor::answer_download(&node.system, node.config(), &file).await);
    "longest-queues": LongestQueues -> Vec<QueuedMessages> =
        |node| Ok(node.state.queued_messages.read(&node.system).await);
    /// The number of online accounts, and a page of them.
    "online" READ: Online(range: PageRange) -> (usize, BTreeMap<String, OnlineAccount>) =
        |node| Ok(node.system.online_accounts(&range).await);
    "components" READ: Components(range: PageRange) -> BTreeMap<String, PeerStatus> =
        |node| Ok(node.system.components(&range).await);
    /// The limits that have delayed or refused an IP address at the node in the last minute.
    "limited-addresses": LimitedAddresses -> Vec<LimitedAddress> = |node| Ok(node.system.limited_addresses());
    /// The node resets the counters of an IP address.
    "release-address": ReleaseAddress(address: IpAddr) -> () = |node| {
        node.system.release_address(address);
        Ok(())
    };
    /// The events of a trace after the reader's position in each buffer.
    "trace": ReadTrace(id: String, positions: HashMap<u32, u64>) -> Option<TracePage> =
        |node| Ok(node.system.trace_page(&id, &positions));
}
