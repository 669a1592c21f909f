//! The certificates of the domains, and their renewal.

use actix_web::http::StatusCode;
use actix_web::web::{Data, Json};
use muster_api::error::ApiError;
use muster_api::state::Shared;
use muster_api::{ApiResult, WithStatus, system};
use muster_certificates::RenewalRequest;
use muster_certificates::description::DomainCertificate;
use muster_tenant_state::domains::DomainRecord;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct CertificateList {
    pub certificates: Vec<DomainCertificate>,
}

#[derive(Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct Renewal {
    /// Default: all domains of the configuration file that use ACME.
    pub domain: Option<String>,
    /// Whether a certificate that is complete and not due is replaced, too.
    pub force: bool,
}

#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs)] // comments would enter the OpenAPI document
pub struct AcceptedRenewal {
    /// It becomes the `handled_request` of each domain.
    pub request: u64,
    pub domains: Vec<String>,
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
        let name = muster_tenants::domains::normal_name(&stored.name)?;
        muster_tenants::routes::domains::admin(&shared)?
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
        crate::request_renewal(&*system(&shared)?.storage(), domain, request).await?;
    }
    Ok(WithStatus(AcceptedRenewal {
        request: request.id,
        domains,
    }))
}
