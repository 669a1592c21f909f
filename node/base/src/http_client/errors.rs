//! Gives the errors of `reqwest` and `hyper` a kind and a short text.

use std::error::Error;
use std::io::{self, ErrorKind};

use openssl::error::ErrorStack;

/// The text names the first cause. It never has the URL, which can contain a secret.
pub(super) fn to_io(error: reqwest::Error) -> io::Error {
    let error = error.without_url();
    let cause = of_causes(&error);
    let kind = if error.is_timeout() {
        ErrorKind::TimedOut
    } else {
        cause.kind()
    };

    match error.proxy_url() {
        Some(proxy) => io::Error::new(kind, format!("the proxy {}: {cause}", proxy.authority())),
        None => io::Error::new(kind, cause.to_string()),
    }
}

/// The kind and the text of the first cause.
pub(super) fn of_causes(outermost: &(dyn Error + 'static)) -> io::Error {
    let causes = || std::iter::successors(Some(outermost), |&cause| cause.source());

    let of_http = causes().find_map(|it| it.downcast_ref::<hyper::Error>());
    let of_system = causes().find_map(|it| it.downcast_ref::<io::Error>());
    let kind = match (of_system, of_http) {
        (Some(cause), _) => cause.kind(),
        (_, Some(cause)) if cause.is_parse() => ErrorKind::InvalidData,
        (_, Some(_)) => ErrorKind::UnexpectedEof,
        _ => ErrorKind::Other,
    };

    // An error of TLS quotes its cause, and adds the fault of the certificate.
    let mut text = causes()
        .map(ToString::to_string)
        .reduce(|outer, inner| if outer.contains(&inner) { outer } else { inner })
        .unwrap_or_default();

    if let Some(stack) = causes().find_map(|it| it.downcast_ref::<ErrorStack>())
        && let Some(reason) = reason_of(stack)
    {
        text = text.replace(&stack.to_string(), &format!("TLS: {reason}"));
    }
    io::Error::new(kind, text)
}

/// Whether the service has closed the connection.
pub(super) fn is_closed(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
    )
}

/// The reason of an error of OpenSSL. Its own text adds codes, and the lines of its source files.
pub fn reason_of(stack: &ErrorStack) -> Option<&'static str> {
    stack.errors().last()?.reason()
}
