//! Requests between nodes, so that each node can show and change the whole cluster. No other
//! site may send them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use muster_actors::System;
use muster_actors::requests::Request;
use muster_certificates::Certificates;
use muster_cluster::State;
use muster_config::Config;
use muster_tenant_state::domains::StoredDomains;

/// The parts of a node that the answers of one subject need.
pub struct AnsweringNode<S> {
    /// The actors.
    pub system: System,
    /// The certificates of the domains.
    pub certificates: Arc<Certificates>,
    /// The domains that were added at run time.
    pub domains: Arc<StoredDomains>,
    /// The subject's own state.
    pub state: Arc<S>,
}

impl<S> AnsweringNode<S> {
    /// The configuration at the start.
    pub fn config(&self) -> &Config {
        &self.domains.config
    }

    /// The same node with the state of another subject.
    pub fn with<T>(&self, state: Arc<T>) -> AnsweringNode<T> {
        AnsweringNode {
            system: self.system.clone(),
            certificates: self.certificates.clone(),
            domains: self.domains.clone(),
            state,
        }
    }
}

/// Marks a costly request as a read: see [`Request::IS_READ`].
pub const READ: bool = true;

/// Declares the [`Request`]s of a subject, and the function `register`. A row has the name, the type
/// with its fields, the type of the response, and the answer.
#[doc(hidden)]
#[macro_export]
macro_rules! requests {
    (state: $state:ty; $($(#[$doc:meta])* $name:literal $($is_read:ident)?: $request:ident $(($($field:ident: $type:ty),+))? -> $response:ty
        = |$node:pat_param| $answer:expr;)*) => {
        type Node = $crate::rpc::AnsweringNode<$state>;

        $(
            $(#[$doc])*
            #[doc = concat!("The request `", $name, "`.")]
            #[derive(serde::Serialize, serde::Deserialize)]
            pub struct $request $(($(pub $type),+))?;

            impl muster_actors::requests::Request for $request {
                const NAME: &'static str = $name;
                $(const IS_READ: bool = $crate::rpc::$is_read;)?
                type State = Node;
                type Response = $response;

                async fn answer(self, $node: std::sync::Arc<Node>, _: muster_proto::site::SiteId) -> Result<$response, String> {
                    $(let Self($($field),+) = self;)?
                    $answer
                }
            }
        )*

        /// Answers these requests on this thread, until the result is dropped.
        pub fn register(node: Node) -> std::sync::Arc<dyn std::any::Any> {
            let node = std::sync::Arc::new(node);
            $(node.system.requests().register_on_this_thread::<$request>(&node);)*
            node
        }
    };
}
#[doc(inline)]
pub use requests;

/// The responses of all running nodes, by name. `None`: the node has failed, or has
/// not answered in time.
pub async fn query_all<R: Request>(
    system: &System,
    request: &R,
) -> BTreeMap<String, Option<R::Response>> {
    /// The timeout of a request. A node that has just died causes this delay.
    const TIME_MAX: Duration = Duration::from_secs(2);
    query_all_within(system, request, TIME_MAX).await
}

/// As [`query_all`], with another timeout.
pub async fn query_all_within<R: Request>(
    system: &System,
    request: &R,
    time_max: Duration,
) -> BTreeMap<String, Option<R::Response>> {
    let members = system.members().into_iter().map(|seen| seen.member);
    let queries = members
        .filter(|member| member.state != State::Down)
        .map(|member| async move {
            let answer =
                tokio::time::timeout(time_max, system.requests().ask(member.incarnation, request))
                    .await;
            (member.node.to_string(), answer.ok().and_then(Result::ok))
        });
    join_all(queries).await.into_iter().collect()
}
