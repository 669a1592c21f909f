//! The certificates of the domains, and their renewal.

use std::collections::BTreeMap;

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::error::ApiError;
use super::{ApiResult, WithStatus, system};
use crate::state::Shared;
use muster_runtime::acme::{self, RenewalRequest};
use muster_runtime::certificates::{Certificates, Source};
use muster_runtime::domains::DomainRecord;

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct CertificateList {
    pub certificates: Vec<DomainCertificate>,
}

/// The certificate that this node presents for a domain.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct DomainCertificate {
    pub domain: String,
    /// The file, or the certificate authority.
    pub source: String,
    pub names: Vec<String>,
    /// The expiry, in seconds since 1970; null for a temporary certificate.
    pub expires: Option<u64>,
    /// Whether the last ACME attempt has failed for a required name.
    pub failing: bool,
    /// Why the last attempt has failed as a whole.
    pub error: Option<String>,
    /// The names that the certificate authority has refused, with its reasons.
    #[schema(value_type = Object)]
    pub refused: BTreeMap<String, String>,
    /// The next attempt after a failure, in seconds since 1970.
    pub next_attempt: Option<u64>,
    /// The last request to renew whose attempt has ended.
    pub handled_request: u64,
}

#[derive(Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Renewal {
    /// Default: all domains of the configuration file that use ACME.
    domain: Option<String>,
    /// Whether a certificate that is complete and not due is replaced, too.
    force: bool,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct AcceptedRenewal {
    /// It becomes the `handled_request` of each domain.
    pub request: u64,
    pub domains: Vec<String>,
}

impl DomainCertificate {
    /// The certificate of a domain. `None`: the domain does not exist, or the node
    /// has no certificate.
    pub(super) fn of_domain(all: &Certificates, name: &str) -> Option<Self> {
        let (name, stored) = (jid::dns_name(name), all.stored_at(&jid::dns_name(name)));
        let domain = stored
            .as_deref()
            .or_else(|| all.domains.iter().find(|domain| domain.name == name))?;
        let certificate = all.select(Some(&name))?;
        let status = domain.status.load();
        // The certificate of another domain is of no use, and its names are not for this
        // domain's administrators.
        let is_foreign = domain.is_stored() && !certificate.covers(&name);
        (!is_foreign).then(|| Self {
            domain: domain.name.clone(),
            source: certificate.origin(),
            names: certificate.names.clone(),
            expires: (certificate.source != Source::Temporary).then_some(certificate.not_after),
            failing: status.is_failing(),
            error: status.error.clone(),
            refused: status.refused.clone(),
            next_attempt: (status.failures > 0).then_some(status.next_attempt),
            handled_request: status.handled_request,
        })
    }
}

pub(super) async fn list(shared: Data<Shared>) -> ApiResult<CertificateList> {
    let domains = shared.options().domains.iter();
    let certificates =
        domains.filter_map(|it| DomainCertificate::of_domain(&shared.certificates, &it.name));
    Ok(Json(CertificateList {
        certificates: certificates.collect(),
    }))
}

pub(super) async fn renew(
    shared: Data<Shared>,
    renewal: Json<Renewal>,
) -> Result<WithStatus<AcceptedRenewal, 202>, ApiError> {
    let wanted = renewal.domain.as_deref().map(jid::dns_name);
    let request = RenewalRequest {
        id: u64::from(rand::random::<u32>()) + 1,
        force: renewal.force,
    };
    if let Some(stored) = wanted
        .as_ref()
        .and_then(|name| shared.certificates.stored_at(name))
        .filter(|it| it.is_acme)
    {
        let name = muster_admin::domains::normal_name(&stored.name)?;
        super::domains::admin(&shared)?
            .edit(&name, None, |record| Ok(DomainRecord { request, ..record }))
            .await?;
        return Ok(WithStatus(AcceptedRenewal {
            request: request.id,
            domains: vec![stored.name.clone()],
        }));
    }
    let domains = shared
        .certificates
        .domains
        .iter()
        .filter(|domain| domain.is_acme);
    let domains =
        domains.filter(|domain| wanted.as_ref().is_none_or(|wanted| *wanted == domain.name));
    let domains: Vec<_> = domains.map(|domain| domain.name.clone()).collect();
    if domains.is_empty() {
        let why = "no such domain gets its certificate by ACME; see [acme] in the configuration";
        return Err(ApiError::new(StatusCode::CONFLICT, why));
    }
    for domain in &domains {
        acme::request_renewal(&*system(&shared)?.storage(), domain, request).await?;
    }
    Ok(WithStatus(AcceptedRenewal {
        request: request.id,
        domains,
    }))
}
