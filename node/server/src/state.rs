//! The state of all subjects on one node.

use std::any::Any;
use std::sync::Arc;

use actix_web::web::{Data, ServiceConfig};
use muster_actors::System;
use muster_api::rpc::AnsweringNode;
use muster_api::state::Shared;
use muster_certificates::Certificates;
use muster_config::Config;
use muster_diagnosis::doctor::Doctor;
use muster_diagnosis::state::Diagnosis;
use muster_directory::runner::Directories;
use muster_fleet::state::Fleet;
use muster_outbound::routes::password_links::LinkRequests;
use muster_pages::Pages;
use muster_tenants::requests::Counters;
use muster_tenants::usage::Ledger;

/// The state that the node's main thread and its HTTP threads share.
pub struct NodeState {
    /// The state that all subjects use.
    pub shared: Arc<Shared>,
    /// The usage of domains on its way to the store.
    pub usage: Arc<Ledger>,
    /// The domains that this node synchronises with their directories.
    pub directories: Arc<Directories>,
    /// The credentials of links, and the listener for sites.
    pub fleet: Arc<Fleet>,
    /// The recent history of the cluster.
    pub diagnosis: Arc<Diagnosis>,
    doctor: Arc<Doctor>,
    link_requests: Arc<LinkRequests>,
    pub(crate) pages: Arc<Pages>,
}

impl NodeState {
    /// The state of a node whose actors have not started.
    pub fn new(config: &Config, certificates: Arc<Certificates>) -> Self {
        let shared = Arc::new(Shared::new(config, certificates.clone()));
        Self {
            usage: Arc::default(),
            directories: Arc::default(),
            fleet: Arc::default(),
            diagnosis: Arc::default(),
            doctor: Arc::new(Doctor::new(certificates, shared.stored_domains.clone())),
            link_requests: Arc::default(),
            pages: Arc::default(),
            shared,
        }
    }

    /// Lets each handler extract the state of its subject.
    pub(crate) fn provide(&self, app: &mut ServiceConfig) {
        app.app_data(Data::from(self.shared.clone()))
            .app_data(Data::from(self.fleet.clone()))
            .app_data(Data::from(self.diagnosis.clone()))
            .app_data(Data::from(self.doctor.clone()))
            .app_data(Data::from(self.link_requests.clone()))
            .app_data(Data::from(self.pages.clone()));
    }

    /// Answers the requests of other nodes on this thread, until the result is dropped.
    pub fn answer_requests(&self, system: &System) -> Vec<Arc<dyn Any>> {
        let node = AnsweringNode {
            system: system.clone(),
            certificates: self.shared.certificates.clone(),
            domains: self.shared.stored_domains.clone(),
            state: Arc::new(()),
        };
        let diagnosis = self.diagnosis.clone();
        let counters = Counters {
            usage: self.usage.clone(),
            collect_others: Box::new(move |system, domains| diagnosis.top.collect(system, domains)),
        };

        vec![
            muster_accounts::requests::register(node.with(Arc::new(()))),
            muster_api::requests::register(node.with(self.shared.sessions.clone())),
            muster_diagnosis::requests::register(node.with(self.diagnosis.clone())),
            muster_directory::requests::register(node.with(self.directories.clone())),
            muster_fleet::requests::register(node.with(self.fleet.clone())),
            muster_tenants::requests::register(node.with(Arc::new(counters))),
            muster_messages::requests::register(node),
        ]
    }
}
