//! Safe wrappers for the session tickets of OpenSSL 3, which the crate `openssl` lacks, and
//! for fatal signals.
//!
//! This is the only unsafe code of the project. It decides nothing, and parses no input in an
//! unsafe block. Its callers in `muster_actors` and `muster_runtime` make the decisions.
//!
//! Begin with the trait `Tickets` and with `set_tickets`, which installs it. `record_fatal_signals`
//! is independent of them.

mod signals;

use std::ffi::{c_char, c_int, c_long, c_uint, c_void};
use std::ptr::{null, null_mut};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use foreign_types::ForeignTypeRef;
use openssl::error::ErrorStack;
use openssl::ex_data::Index;
use openssl::ssl::{SslContext, SslContextBuilder, SslRef, SslSession};
use openssl_sys::{EVP_CIPHER_CTX, EVP_MAC_CTX, OSSL_PARAM, SSL, SSL_CTX, SSL_SESSION};

pub use signals::{CrashRecord, record_fatal_signals};

/// The number of the extension `server_name` (RFC 6066 §3).
const SERVER_NAME: c_uint = 0;
/// The bytes of that extension before the name: the length of the list, the type, and the
/// length of the name.
const SERVER_NAME_HEAD_BYTES: usize = 5;

/// Identifies the key of a ticket. It is not secret.
pub type KeyName = [u8; 16];

/// The keys of AES-256-CBC and of HMAC-SHA-256 (RFC 5077 §4).
pub type KeySecret = [[u8; 32]; 2];

/// Supplies the keys and the application data of session tickets. A panic in a
/// method ends the process.
pub trait Tickets: Send + Sync {
    /// The key for a new ticket of this connection.
    fn issuing_key(&self, ssl: &SslRef) -> (KeyName, KeySecret);

    /// The key of a ticket that a client offers. `None` causes a full handshake.
    fn accepted_key(&self, name: &KeyName) -> Option<KeySecret>;

    /// The data for a new ticket of this connection. [`ticket_data`] returns it after a resumption.
    fn data(&self, ssl: &SslRef) -> Vec<u8>;
}

type KeyCallback = unsafe extern "C" fn(
    *mut SSL,
    *mut KeyName,
    *mut [u8; 16],
    *mut EVP_CIPHER_CTX,
    *mut EVP_MAC_CTX,
    c_int,
) -> c_int;
type DataCallback = unsafe extern "C" fn(*mut SSL, *mut c_void) -> c_int;

unsafe extern "C" {
    fn OSSL_PARAM_construct_utf8_string(
        key: *const c_char,
        text: *const c_char,
        length: usize,
    ) -> OSSL_PARAM;
    fn SSL_CTX_set_session_ticket_cb(
        context: *mut SSL_CTX,
        generate: DataCallback,
        decrypt: Option<unsafe extern "C" fn()>,
        argument: *mut c_void,
    ) -> c_int;
    fn SSL_CTX_set_timeout(context: *mut SSL_CTX, seconds: c_long) -> c_long;
    fn SSL_CTX_set_tlsext_ticket_key_evp_cb(context: *mut SSL_CTX, callback: KeyCallback) -> c_int;
    fn SSL_SESSION_get0_ticket_appdata(
        session: *mut SSL_SESSION,
        data: *mut *const u8,
        length: *mut usize,
    ) -> c_int;
    fn SSL_SESSION_set1_ticket_appdata(
        session: *mut SSL_SESSION,
        data: *const u8,
        length: usize,
    ) -> c_int;
    fn SSL_set_session_id_context(ssl: *mut SSL, id: *const u8, length: c_uint) -> c_int;
}

/// The position of the [`Tickets`] in the data of a context.
type TicketsIndex = Index<SslContext, Arc<dyn Tickets>>;

static INDEX: LazyLock<Result<TicketsIndex, ErrorStack>> = LazyLock::new(SslContext::new_ex_index);

/// Lets `tickets` supply the keys of a server's tickets, each of which is valid for `lifetime`.
///
/// # Errors
/// OpenSSL is out of memory.
pub fn set_tickets(
    builder: &mut SslContextBuilder,
    lifetime: Duration,
    tickets: Arc<dyn Tickets>,
) -> Result<(), ErrorStack> {
    builder.set_ex_data(INDEX.clone()?, tickets);
    // SAFETY: The builder owns the context, and the callbacks have the types that OpenSSL declares.
    unsafe {
        SSL_CTX_set_timeout(
            builder.as_ptr(),
            lifetime.as_secs().try_into().unwrap_or(c_long::MAX),
        );
        check(SSL_CTX_set_session_ticket_cb(
            builder.as_ptr(),
            on_new_ticket,
            None,
            null_mut(),
        ))?;
        check(SSL_CTX_set_tlsext_ticket_key_evp_cb(
            builder.as_ptr(),
            on_key_needed,
        ))
    }
}

/// Lets a connection resume only sessions with the same id. Call it before OpenSSL handles the
/// ClientHello, or in its callback.
///
/// # Errors
/// OpenSSL refuses the id.
pub fn set_session_id_context(ssl: &mut SslRef, id: &[u8; 32]) -> Result<(), ErrorStack> {
    // SAFETY: OpenSSL copies the 32 bytes.
    check(unsafe { SSL_set_session_id_context(ssl.as_ptr(), id.as_ptr(), 32) })
}

/// The name in the ClientHello (SNI), before OpenSSL has checked it. It is available only in the
/// callback for the ClientHello.
pub fn client_hello_name(ssl: &SslRef) -> Option<&str> {
    let mut bytes = null();
    let mut length = 0;
    // SAFETY: The connection owns the bytes until its handshake continues, which needs a
    // mutable reference.
    let extension = unsafe {
        openssl_sys::SSL_client_hello_get0_ext(ssl.as_ptr(), SERVER_NAME, &mut bytes, &mut length);
        (!bytes.is_null()).then(|| std::slice::from_raw_parts(bytes, length))
    };
    std::str::from_utf8(extension?.get(SERVER_NAME_HEAD_BYTES..)?).ok()
}

/// The [`Tickets::data`] of the connection's session, unless it is empty.
pub fn ticket_data(ssl: &SslRef) -> Option<Vec<u8>> {
    let session = ssl.session()?;
    let mut bytes = null();
    let mut length = 0;
    // SAFETY: The session owns the bytes, and they are copied at once.
    unsafe {
        SSL_SESSION_get0_ticket_appdata(session.as_ptr(), &mut bytes, &mut length);
        (!bytes.is_null()).then(|| std::slice::from_raw_parts(bytes, length).to_vec())
    }
}

/// For tests: lets a client offer a session, which is encoded in DER.
///
/// # Errors
/// The encoding is invalid.
pub fn offer_session(ssl: &mut SslRef, der: &[u8]) -> Result<(), ErrorStack> {
    let session = SslSession::from_der(der)?;
    // SAFETY: A newly decoded session belongs to no other context.
    unsafe { ssl.set_session(&session) }
}

fn check(result: c_int) -> Result<(), ErrorStack> {
    if result == 1 {
        Ok(())
    } else {
        Err(ErrorStack::get())
    }
}

fn tickets_of(ssl: &SslRef) -> Option<&Arc<dyn Tickets>> {
    ssl.ssl_context().ex_data(*INDEX.as_ref().ok()?)
}

/// See SSL_CTX_set_session_ticket_cb(3). Returns 1 for success.
unsafe extern "C" fn on_new_ticket(ssl: *mut SSL, _: *mut c_void) -> c_int {
    // SAFETY: OpenSSL passes a valid connection.
    let ssl = unsafe { SslRef::from_ptr(ssl) };
    let Some((tickets, session)) = tickets_of(ssl).zip(ssl.session()) else {
        return 0;
    };
    let data = tickets.data(ssl);
    // SAFETY: OpenSSL copies the data. It permits this change of the session in this callback.
    unsafe { SSL_SESSION_set1_ticket_appdata(session.as_ptr(), data.as_ptr(), data.len()) }
}

/// See SSL_CTX_set_tlsext_ticket_key_evp_cb(3). Returns 0 for an unknown key, and -1 for an error.
unsafe extern "C" fn on_key_needed(
    ssl: *mut SSL,
    name: *mut KeyName,
    iv: *mut [u8; 16],
    cipher: *mut EVP_CIPHER_CTX,
    mac: *mut EVP_MAC_CTX,
    encrypts: c_int,
) -> c_int {
    // SAFETY: OpenSSL passes a valid connection.
    let ssl = unsafe { SslRef::from_ptr(ssl) };
    let Some(tickets) = tickets_of(ssl) else {
        return -1;
    };
    let [cipher_key, mac_key] = if encrypts == 1 {
        let (key_name, secret) = tickets.issuing_key(ssl);
        let mut random = [0; 16];
        if openssl::rand::rand_bytes(&mut random).is_err() {
            return -1;
        }
        // SAFETY: For a new ticket, OpenSSL passes two writable buffers of 16 bytes.
        unsafe {
            name.write(key_name);
            iv.write(random);
        }
        secret
    } else {
        // SAFETY: OpenSSL refuses a ticket that is shorter than a name and an
        // initialisation vector.
        let Some(secret) = tickets.accepted_key(&unsafe { name.read() }) else {
            return 0;
        };
        secret
    };
    // SAFETY: OpenSSL passes valid contexts. The keys and the vector have the lengths of the
    // cipher, and OpenSSL copies them.
    let is_ready = unsafe {
        let digest = OSSL_PARAM_construct_utf8_string(c"digest".as_ptr(), c"SHA256".as_ptr(), 0);
        let parameters = [digest, openssl_sys::OSSL_PARAM_construct_end()];
        let aes = openssl_sys::EVP_aes_256_cbc();
        openssl_sys::EVP_CipherInit_ex(
            cipher,
            aes,
            null_mut(),
            cipher_key.as_ptr(),
            iv.cast(),
            encrypts,
        ) == 1
            && openssl_sys::EVP_MAC_init(mac, mac_key.as_ptr(), mac_key.len(), parameters.as_ptr())
                == 1
    };
    match (is_ready, encrypts) {
        (false, _) => -1,
        (true, 1) => 1,
        // This accepts the ticket and requests a new one, because many clients use
        // a ticket only once.
        (true, _) => 2,
    }
}
