//! Private OpenLDAP servers on loopback, for `muster up`, tests and fault injection.
//!
//! The servers replicate each other, and share one directory of files. It has `ca.pem`,
//! `admin.password` and `muster.password`.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

use crate::child::Process;
use crate::free_address;

/// The root of the tree. Users are below `ou=users`, and groups below `ou=groups`.
pub const BASE: &str = "dc=example,dc=org";
/// The account that may change everything.
pub const ADMIN: &str = "cn=admin,dc=example,dc=org";
/// The service account. Searches of other accounts end after 500 entries.
pub const SERVICE_ACCOUNT: &str = "cn=muster,dc=example,dc=org";

/// The entries that every directory begins with. The password policy lets
/// `pwdAccountLockedTime` disable a user.
const SKELETON: &str = "\
dn: dc=example,dc=org\nobjectClass: domain\ndc: example\n
dn: ou=users,dc=example,dc=org\nobjectClass: organizationalUnit\nou: users\n
dn: ou=groups,dc=example,dc=org\nobjectClass: organizationalUnit\nou: groups\n
dn: cn=policy,dc=example,dc=org\nobjectClass: device\nobjectClass: pwdPolicy\ncn: policy\npwdAttribute: userPassword\npwdLockout: TRUE\n
dn: cn=muster,dc=example,dc=org\nobjectClass: device\nobjectClass: simpleSecurityObject\ncn: muster\nuserPassword: ";

/// The distinguished name of a user.
pub fn user_dn(name: &str) -> String {
    format!("uid={},ou=users,{BASE}", ldap3::dn_escape(name))
}

/// The LDIF of a user (RFC 2849). It ends with one line feed, so more attributes can follow, such
/// as `shadowExpire` or `authPassword`.
pub fn user(name: &str, full_name: &str, password: &str) -> String {
    let (given_name, family_name) = full_name.split_once(' ').unwrap_or((full_name, full_name));
    format!(
        "\ndn: {}\nobjectClass: inetOrgPerson\nobjectClass: shadowAccount\nobjectClass: authPasswordObject\n\
         uid: {name}\ncn: {full_name}\ngivenName: {given_name}\nsn: {family_name}\n\
         mail: {name}@example.org\nuserPassword: {password}\n",
        user_dn(name)
    )
}

/// The LDIF of a group of these users. It needs at least one.
pub fn group(name: &str, users: &[&str]) -> String {
    let members: String = users
        .iter()
        .map(|user| format!("member: {}\n", user_dn(user)))
        .collect();
    format!("\ndn: cn={name},ou=groups,{BASE}\nobjectClass: groupOfNames\ncn: {name}\n{members}")
}

/// The ports of one server.
#[derive(Clone, Copy, Debug)]
pub struct Ports {
    /// For StartTLS and plaintext.
    pub ldap: u16,
    /// For TLS.
    pub ldaps: u16,
}

impl Ports {
    /// Free ports for this number of servers. Another program can take them before they are used.
    ///
    /// # Errors
    /// No port is free.
    pub fn free(servers: usize) -> io::Result<Vec<Self>> {
        (0..servers)
            .map(|_| {
                Ok(Self {
                    ldap: free_address()?.port(),
                    ldaps: free_address()?.port(),
                })
            })
            .collect()
    }
}

/// The files of the servers. Each server has an index, from 0 on.
#[derive(Clone, Debug)]
pub struct Slapd {
    directory: PathBuf,
    ports: Vec<Ports>,
}

impl Slapd {
    /// Writes the files of one server for each of `ports`. A new database gets the entries of
    /// `ldif`; an existing one is kept.
    ///
    /// # Errors
    /// OpenLDAP is not installed, `ldif` is invalid, or a file cannot be written.
    pub fn create(directory: &Path, ports: Vec<Ports>, ldif: &str) -> io::Result<Self> {
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
        let slapd = Self {
            directory: directory.canonicalize()?,
            ports,
        };
        let is_new = !slapd.file("loaded").exists();
        if is_new {
            slapd.write_certificates().map_err(io::Error::other)?;
            for name in ["admin.password", "muster.password"] {
                slapd.write(name, &format!("{:032x}", rand::random::<u128>()))?;
            }
        }
        for index in 0..slapd.ports.len() {
            slapd.write(&format!("slapd-{index}.conf"), &slapd.configuration(index)?)?;
        }
        if is_new {
            slapd.load(ldif)?;
        }
        Ok(slapd)
    }

    /// The path of a file in the directory of the servers.
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// The `ldaps` URL of a server.
    pub fn url(&self, index: usize) -> String {
        format!("ldaps://127.0.0.1:{}", self.ports[index].ldaps)
    }

    /// The `ldap` URL of a server.
    pub fn starttls_url(&self, index: usize) -> String {
        format!("ldap://127.0.0.1:{}", self.ports[index].ldap)
    }

    /// The `ldaps` URLs of all servers.
    pub fn urls(&self) -> Vec<String> {
        (0..self.ports.len()).map(|index| self.url(index)).collect()
    }

    /// The table `[domain.accounts.ldap]` for a client of all servers. More keys can follow.
    pub fn table(&self) -> String {
        let urls = self.urls();
        let password = self.file("muster.password");
        let ca = self.file("ca.pem");
        format!(
            "\n[domain.accounts.ldap]\nurls = {urls:?}\nbase = {BASE:?}\nbind_dn = {SERVICE_ACCOUNT:?}\n\
             password_file = {password:?}\nca_file = {ca:?}\n"
        )
    }

    /// The command that runs a server in the foreground.
    ///
    /// # Errors
    /// OpenLDAP is not installed.
    pub fn command(&self, index: usize) -> io::Result<Command> {
        let file = format!("slapd-{index}.conf");
        let urls = [self.starttls_url(index), self.url(index)].join(" ");
        let mut command = self.program()?;
        command.args(["-d", "none", "-f", &file, "-h", &urls]);
        Ok(command)
    }

    /// The address of a server for TLS.
    pub fn address(&self, index: usize) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.ports[index].ldaps).into()
    }

    /// Starts a server, and blocks until it accepts connections.
    ///
    /// # Errors
    /// The server did not start. The error has its log.
    pub fn start(&self, index: usize) -> anyhow::Result<Process> {
        let log = self.file(&format!("slapd-{index}.log"));
        let mut process = Process::start(self.command(index)?, &log)?;
        process.wait_until_listening(self.address(index), &log)?;
        Ok(process)
    }

    /// Runs `ldapmodify` as the administrator. Records without `changetype` are added.
    ///
    /// # Errors
    /// The program is not installed, or the server refused a change.
    pub fn modify(&self, index: usize, ldif: &str) -> io::Result<()> {
        let mut command = Command::new("ldapmodify");
        command.args([
            "-a",
            "-x",
            "-H",
            &self.starttls_url(index),
            "-D",
            ADMIN,
            "-y",
        ]);
        run(command.arg(self.file("admin.password")), ldif)
    }

    /// The program, with the directory of the servers as its working directory.
    fn program(&self) -> io::Result<Command> {
        let mut program = existing(&[
            "/usr/sbin/slapd",
            "/usr/bin/slapd",
            "/usr/local/libexec/slapd",
        ])?;
        // The AppArmor profile confines this path to the files of the system's server. It does
        // not apply to a copy.
        if Path::new("/etc/apparmor.d/usr.sbin.slapd").exists() {
            let copy = self.file("slapd");
            if fs::metadata(&copy).and_then(|copy| copy.modified()).ok()
                < Some(fs::metadata(&program)?.modified()?)
            {
                fs::copy(&program, &copy)?;
            }
            program = copy;
        }
        let mut command = Command::new(program);
        command.current_dir(&self.directory);
        Ok(command)
    }

    fn configuration(&self, index: usize) -> io::Result<String> {
        let schemas = existing(&[
            "/etc/ldap/schema",
            "/etc/openldap/schema",
            "/usr/local/etc/openldap/schema",
        ])?;
        // Some builds have these modules built in.
        let module = |name| {
            let directories = ["/usr/lib/ldap", "/usr/lib64/openldap", "/usr/lib/openldap"];
            let mut files = directories
                .iter()
                .map(|directory| format!("{directory}/{name}.so"));
            files
                .find(|file| Path::new(file).exists())
                .map(|file| format!("moduleload {file}\n"))
        };
        let password = fs::read_to_string(self.file("admin.password"))?;
        let others = (0..self.ports.len()).filter(|other| *other != index).map(|other| {
            format!(
                "syncrepl rid={other} provider={} type=refreshAndPersist retry=\"1 +\" searchbase={BASE} \
                 bindmethod=simple binddn={ADMIN} credentials={password}\n",
                self.starttls_url(other)
            )
        });
        let mut replication: String = others.collect();
        if !replication.is_empty() {
            replication.push_str("multiprovider on\noverlay syncprov");
        }
        Ok(include_str!("slapd.conf")
            .replace("{schemas}", &schemas.to_string_lossy())
            .replace(
                "{modules}",
                &["back_mdb", "ppolicy", "syncprov"]
                    .into_iter()
                    .filter_map(module)
                    .collect::<String>(),
            )
            .replace("{id}", &(index + 1).to_string())
            .replace("{data}", &format!("data-{index}"))
            .replace("{password}", &password)
            .replace("{replication}", &replication))
    }

    /// Fills the database of the first server, and copies it for the others.
    fn load(&self, ldif: &str) -> io::Result<()> {
        let data = |index: usize| self.file(&format!("data-{index}"));
        for index in 0..self.ports.len() {
            // An earlier attempt can have left a part of the entries.
            let _ = fs::remove_dir_all(data(index));
            fs::create_dir(data(index))?;
        }
        let all = format!(
            "{SKELETON}{}\n\n{ldif}",
            fs::read_to_string(self.file("muster.password"))?
        );
        let add = |index: usize, ldif: &str| {
            // The quick mode leaves a sparse file of the maximum size, so only large inputs use it.
            let quick = (ldif.len() > 100_000).then_some("-q");
            let file = format!("slapd-{index}.conf");
            run(
                self.program()?
                    .args(["-T", "add", "-w", "-S", "1", "-f", &file])
                    .args(quick),
                ldif,
            )
        };
        add(0, &all)?;
        for index in 1..self.ports.len() {
            // The dump has the ids and the change numbers, so the servers start in agreement.
            let dump = self
                .program()?
                .args(["-T", "cat", "-f", "slapd-0.conf"])
                .output()?;
            add(index, &String::from_utf8_lossy(&dump.stdout))?;
        }
        self.write("loaded", "")
    }

    /// Writes a certificate for 127.0.0.1. The key of its certificate authority is not kept.
    fn write_certificates(&self) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let authority_key = KeyPair::generate()?;
        let key = KeyPair::generate()?;
        let mut authority = CertificateParams::new(Vec::new())?;
        authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        authority
            .distinguished_name
            .push(DnType::CommonName, "Private directory CA");
        self.write("ca.pem", &authority.self_signed(&authority_key)?.pem())?;
        let server = CertificateParams::new(vec!["127.0.0.1".to_owned()])?;
        self.write(
            "server.pem",
            &server
                .signed_by(&key, &Issuer::new(authority, authority_key))?
                .pem(),
        )?;
        Ok(self.write("server.key", &key.serialize_pem())?)
    }

    fn write(&self, name: &str, text: &str) -> io::Result<()> {
        let mut options = OpenOptions::new();
        options
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(self.file(name))?
            .write_all(text.as_bytes())
    }
}

/// The first of the paths that exists.
fn existing(paths: &[&str]) -> io::Result<PathBuf> {
    let found = paths.iter().map(PathBuf::from).find(|path| path.exists());
    found.ok_or_else(|| {
        io::Error::other(
            "OpenLDAP is not installed; on Debian, install the packages slapd and ldap-utils",
        )
    })
}

/// Runs a program to its end with this input.
fn run(command: &mut Command, input: &str) -> io::Result<()> {
    let name = command.get_program().to_string_lossy().into_owned();
    let child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn();
    let mut child =
        child.map_err(|error| io::Error::other(format!("{name} cannot be started: {error}")))?;
    // A program that fails early stops reading. Its own message says why.
    let _ = child
        .stdin
        .take()
        .map(|mut stdin| stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output()?;
    if output.status.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!(
            "{name} failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )))
    }
}
