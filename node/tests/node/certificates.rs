//! Tests of certificates: reloading without a restart, keeping the old ones if the new ones are
//! invalid, and client login.

use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Command as Program, Stdio};
use std::time::Duration;

use muster_config::{Config, Kind};
use muster_kit::client::Client;
use muster_kit::client::pipe::Tls;
use muster_kit::{free_address, wait_until};
use muster_server::node::Command;
use openssl::pkey::PKey;
use openssl::ssl::{SslConnector, SslMethod, SslStream, SslVerifyMode};
use openssl::x509::X509;
use rcgen::string::Ia5String;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    OtherNameValue, SanType,
};

use crate::{make_private, start_node};

/// `id-on-xmppAddr` (RFC 6120 §13.7.1.4).
const XMPP_ADDR: [u64; 9] = [1, 3, 6, 1, 5, 5, 7, 8, 5];

pub(crate) struct Authority {
    pub(crate) pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    pub(crate) fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        Self {
            pem,
            issuer: Issuer::new(params, key),
        }
    }

    /// A certificate and its key.
    fn sign(&self, name: SanType, usage: ExtendedKeyUsagePurpose) -> (String, String) {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        // A name like its authority's would make it look self-signed.
        params.distinguished_name.push(DnType::CommonName, "signed");
        params.subject_alt_names.push(name);
        params.extended_key_usages.push(usage);
        let key = KeyPair::generate().unwrap();
        (
            params.signed_by(&key, &self.issuer).unwrap().pem(),
            key.serialize_pem(),
        )
    }

    pub(crate) fn server(&self, folder: &Path) -> String {
        let name = SanType::DnsName(Ia5String::try_from("capulet.lit").unwrap());
        let (certificate, key) = self.sign(name, ExtendedKeyUsagePurpose::ServerAuth);
        write(folder, "tls.crt", &certificate);
        write(folder, "tls.key", &key);
        certificate
    }

    pub(crate) fn client(&self, account: &str) -> (String, String) {
        let name = OtherNameValue::Utf8String(account.to_owned());
        self.sign(
            SanType::OtherName((XMPP_ADDR.to_vec(), name)),
            ExtendedKeyUsagePurpose::ClientAuth,
        )
    }
}

pub(crate) fn write(folder: &Path, name: &str, text: &str) {
    std::fs::write(folder.join(name), text).unwrap();
    make_private(folder.join(name));
}

fn config(folder: &Path) -> Config {
    let text = format!(
        "[node]\ndata = \"data\"\n[storage]\npath = \"db\"\n[[domain]]\nname = \"capulet.lit\"\n\
         [[listener]]\nkind = \"client\"\naddress = \"{}\"\ntls = \"direct\"\n\
         [[listener]]\nkind = \"http\"\naddress = \"{}\"\n\
         [tls]\ncertificate = \"tls.crt\"\nkey = \"tls.key\"\nclient_ca = \"ca.pem\"\nreload_seconds = 1\n",
        free_address(),
        free_address()
    );
    std::fs::write(folder.join("muster.toml"), text).unwrap();
    Config::load(&folder.join("muster.toml")).unwrap()
}

fn connect(address: SocketAddr, certificate: Option<&(String, String)>) -> SslStream<TcpStream> {
    let mut connector = SslConnector::builder(SslMethod::tls_client()).unwrap();
    // The test checks which certificate arrives, not whether it is trusted.
    connector.set_verify(SslVerifyMode::NONE);
    if let Some((certificate, key)) = certificate {
        connector
            .set_certificate(&X509::from_pem(certificate.as_bytes()).unwrap())
            .unwrap();
        connector
            .set_private_key(&PKey::private_key_from_pem(key.as_bytes()).unwrap())
            .unwrap();
    }
    let tcp = TcpStream::connect(address).unwrap();
    tcp.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    connector.build().connect("capulet.lit", tcp).unwrap()
}

fn served(address: SocketAddr) -> X509 {
    connect(address, None).ssl().peer_certificate().unwrap()
}

/// Logs in with EXTERNAL. Returns the offered mechanisms and the result.
fn external(address: SocketAddr, certificate: Option<&(String, String)>) -> (bool, bool) {
    let mut client = Client::new(
        Box::new(Tls(connect(address, certificate))),
        Default::default(),
    );
    let features = client.features("to='capulet.lit'");
    let answer = client.sasl("EXTERNAL", "");
    (features.contains("EXTERNAL"), answer.contains("<success"))
}

#[test]
#[ignore = "slow: make test-all"]
fn a_certificate_is_taken_up_on_sighup_and_on_change_and_a_wrong_one_is_not() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    write(folder.path(), "ca.pem", &authority.pem);
    let x509 = |pem: String| X509::from_pem(pem.as_bytes()).unwrap();
    let first = x509(authority.server(folder.path()));
    let config = config(folder.path());
    let running = start_node(config);
    let address = running.addresses(Kind::Client)[0];
    assert_eq!(served(address), first);
    let comes = |certificate: &X509| wait_until(|| served(address) == *certificate);

    let second = x509(authority.server(folder.path()));
    running.send(Command::Reload);
    comes(&second);

    // A key that was made for another certificate.
    let (_, key) = authority.client("juliet@capulet.lit");
    write(folder.path(), "tls.key", &key);
    running.send(Command::Reload);
    assert_eq!(served(address), second);

    let third = x509(authority.server(folder.path()));
    comes(&third);
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn a_new_certificate_with_the_old_modification_time_is_loaded() {
    let folder = tempfile::tempdir().unwrap();
    let staging = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    let install = || {
        let pem = authority.server(staging.path());
        for name in ["tls.crt", "tls.key"] {
            let staged = staging.path().join(name);
            std::fs::File::open(&staged)
                .unwrap()
                .set_modified(std::time::UNIX_EPOCH)
                .unwrap();
            std::fs::rename(staged, folder.path().join(name)).unwrap();
        }
        X509::from_pem(pem.as_bytes()).unwrap()
    };
    write(folder.path(), "ca.pem", &authority.pem);
    install();
    let running = start_node(config(folder.path()));
    let address = running.addresses(Kind::Client)[0];

    // The node watches its files by the time that it handles a command.
    let second = install();
    running.send(Command::Reload);
    wait_until(|| served(address) == second);

    let third = install();
    wait_until(|| served(address) == third);
    running.stop().unwrap();
}

#[test]
#[ignore = "slow: make test-all"]
fn a_client_logs_in_with_a_certificate_that_names_its_account() {
    let folder = tempfile::tempdir().unwrap();
    let authority = Authority::new();
    write(folder.path(), "ca.pem", &authority.pem);
    authority.server(folder.path());
    let config = config(folder.path());
    let file = folder.path().join("muster.toml");
    let mut add = Program::new(env!("CARGO_BIN_EXE_muster"));
    add.args(["user", "add", "juliet@capulet.lit", "--config"])
        .arg(&file)
        .stdin(Stdio::piped());
    let mut add = add.spawn().unwrap();
    add.stdin.take().unwrap().write_all(b"r0m30\n").unwrap();
    assert!(add.wait().unwrap().success());

    let running = start_node(config);
    let address = running.addresses(Kind::Client)[0];
    assert_eq!(
        external(address, Some(&authority.client("juliet@capulet.lit"))),
        (true, true)
    );
    assert_eq!(
        external(address, Some(&authority.client("nobody@capulet.lit"))),
        (true, false)
    );
    assert_eq!(
        external(address, Some(&authority.client("juliet@montague.lit"))),
        (false, false)
    );
    // The certificate comes from an unknown authority: TLS succeeds, but EXTERNAL is not offered.
    assert_eq!(
        external(
            address,
            Some(&Authority::new().client("juliet@capulet.lit"))
        ),
        (false, false)
    );
    assert_eq!(external(address, None), (false, false));
    running.stop().unwrap();
}
