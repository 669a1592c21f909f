//! Verifies the chains of this node's certificates. [`crate::health`] reports their names,
//! expiry and renewal.

use muster_certificates::{Certificate, Source};
use openssl::error::ErrorStack;
use openssl::stack::Stack;
use openssl::x509::X509StoreContext;

use super::{Check, Run, Severity};

pub(super) fn check(run: &Run<'_>) {
    let in_use = run.certificates.in_use();
    if in_use.is_empty() {
        let what = "This node has no certificate, because none of its listeners uses TLS.";
        run.add(Check::Certificates, Severity::Skipped, what, "");
    }
    for (domain, certificate) in in_use {
        let name = &domain.name;
        if certificate.source == Source::Temporary || certificate.seconds_left() < 0 {
            continue;
        }
        match chain_error(run, &certificate).unwrap_or(Some("OpenSSL cannot verify it")) {
            None => {
                let names = certificate.names.join(", ");
                let until = certificate.leaf.not_after();
                let what = format!(
                    "The certificate of {name} has a trusted chain, expires on {until}, and names {names}."
                );
                run.pass(Check::Certificates, what);
            }
            Some(why) => {
                let what = format!(
                    "This machine does not trust the certificate of {name} ({}): {why}.",
                    certificate.origin()
                );
                let fix = "Clients refuse it, too, unless they know its certificate authority. A file must contain the \
                           intermediate certificates (fullchain.pem). Name a private certificate authority in federation.ca.";
                run.add(Check::Certificates, Severity::Warning, what, fix);
            }
        }
    }
    // Another connection of this thread would take the errors of the verification for its own.
    drop(ErrorStack::get());
}

/// Why the chain does not lead to a trusted authority.
fn chain_error(
    run: &Run<'_>,
    certificate: &Certificate,
) -> Result<Option<&'static str>, ErrorStack> {
    let mut chain = Stack::new()?;
    certificate
        .intermediates
        .iter()
        .try_for_each(|issuer| chain.push(issuer.clone()))?;
    X509StoreContext::new()?.init(
        run.network.tls.context().cert_store(),
        &certificate.leaf,
        &chain,
        |context| Ok((!context.verify_cert()?).then(|| context.error().error_string())),
    )
}
