//! Selects the certificate of each TLS connection by the local name that the connection is for.

use std::sync::{Arc, LazyLock};

use openssl::error::ErrorStack;
use openssl::ex_data::Index;
use openssl::ssl::{ClientHelloResponse, SslContext, SslContextBuilder, SslRef};

/// Gives a connection the certificate for a name in ASCII. `None`: the peer has named no host.
type Selector = Arc<dyn Fn(&mut SslRef, Option<&str>) -> Result<(), ErrorStack> + Send + Sync>;

/// The position of the selector in the data of a context.
static INDEX: LazyLock<Result<Index<SslContext, Selector>, ErrorStack>> =
    LazyLock::new(SslContext::new_ex_index);

/// Lets `selector` give each connection its certificate. The context itself must have none.
///
/// The name is the local domain of the stream if that is known before the handshake. Otherwise it
/// is the name that the client sends (SNI, RFC 6066 §3).
///
/// # Errors
/// OpenSSL is out of memory.
pub fn select_certificates(
    builder: &mut SslContextBuilder,
    selector: impl Fn(&mut SslRef, Option<&str>) -> Result<(), ErrorStack> + Send + Sync + 'static,
) -> Result<(), ErrorStack> {
    let selector: Selector = Arc::new(selector);
    builder.set_ex_data(INDEX.clone()?, selector.clone());

    // OpenSSL calls this before it reads a session ticket, and a second time after a
    // HelloRetryRequest.
    builder.set_client_hello_callback(move |ssl, _| {
        if ssl.certificate().is_none() {
            let name = muster_openssl::client_hello_name(ssl).map(str::to_ascii_lowercase);
            selector(ssl, name.as_deref())?;
        }
        Ok(ClientHelloResponse::SUCCESS)
    });

    // Without this callback, OpenSSL would not acknowledge the name.
    builder.set_servername_callback(|_, _| Ok(()));
    Ok(())
}

/// Gives a connection the certificate of a local domain, if its context has a selector.
pub(super) fn select(ssl: &mut SslRef, domain: &str) -> Result<(), ErrorStack> {
    let selector = ssl.ssl_context().ex_data(INDEX.clone()?).cloned();
    selector.map_or(Ok(()), |selector| {
        selector(ssl, Some(&jid::dns_name(domain)))
    })
}
