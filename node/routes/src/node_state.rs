//! The state of all subjects on one node.

use std::any::Any;
use std::sync::Arc;

use actix_web::web::{Data, ServiceConfig};
use muster_actors::System;
use muster_admin::diagnosis_state::Diagnosis;
use muster_admin::doctor::Doctor;
use muster_admin::fleet_state::Fleet;
use muster_admin::rpc::AnsweringNode;
use muster_admin::tenant_requests::Counters;
use muster_admin::usage::Ledger;
use muster_config::Config;
use muster_runtime::certificates::Certificates;
use muster_runtime::directories::Directories;

use crate::api::password_links::LinkRequests;
use crate::pages::Pages;
use crate::state::Shared;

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
    pub fn answer_requests(&self, system: &System, config: &Config) -> Vec<Arc<dyn Any>> {
        let node = AnsweringNode {
            system: system.clone(),
            config: Arc::new(config.clone()),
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
            muster_admin::account_requests::register(node.with(Arc::new(()))),
            muster_admin::api_requests::register(node.with(self.shared.sessions.clone())),
            muster_admin::diagnosis_requests::register(node.with(self.diagnosis.clone())),
            muster_admin::directory_requests::register(node.with(self.directories.clone())),
            muster_admin::fleet_requests::register(node.with(self.fleet.clone())),
            muster_admin::tenant_requests::register(node.with(Arc::new(counters))),
            muster_admin::message_requests::register(node),
        ]
    }
}
