//! A private OpenLDAP server, with its data in the cluster's directory. It has romeo and
//! juliet in one group.

use anyhow::Result;
use muster_demo::network::SITE_PREFIX;
use muster_demo::processes::DEMO_USERS;
use muster_demo::shell;

use super::accounts::Passwords;
use super::files::write_public;
use super::nodes::Nodes;
use super::plan::Plan;
use super::server::DemoUser;
use crate::slapd::{self, Slapd};

/// The full name and the `entryUUID` of each of [`DEMO_USERS`].
const ENTRIES: [(&str, &str); 2] = [
    ("Romeo Montague", "00000000-0000-4000-8000-000000000001"),
    ("Juliet Capulet", "00000000-0000-4000-8000-000000000002"),
];
/// The group of these users.
const GROUP: &str = "Verona";
/// The file with an example of a change.
const EXAMPLE: &str = "mercutio.ldif";

/// Writes the files of the server, if the cluster has one.
pub(super) fn create(plan: &Plan, passwords: &Passwords) -> Result<Option<Slapd>> {
    let Some(ports) = plan.ldap else {
        return Ok(None);
    };
    let user = |(site, (name, (full_name, id)))| {
        format!(
            "{}entryUUID: {id}\nl: {SITE_PREFIX}{site}\n",
            slapd::user(name, full_name, passwords.of(plan, name))
        )
    };
    let ldif = DEMO_USERS
        .into_iter()
        .zip(ENTRIES)
        .enumerate()
        .map(user)
        .collect::<String>()
        + &slapd::group(GROUP, &DEMO_USERS);
    let slapd = Slapd::create(&plan.root.join("ldap"), vec![ports], &ldif)?;
    if !slapd.file(EXAMPLE).exists() {
        let mercutio = slapd::user("mercutio", "Mercutio Escalus", &super::accounts::password());
        let base = slapd::BASE;
        let dn = slapd::user_dn("mercutio");
        let change = format!(
            "\ndn: cn={GROUP},ou=groups,{base}\nchangetype: modify\nadd: member\nmember: {dn}\n"
        );
        write_public(
            &slapd.file(EXAMPLE),
            (mercutio + &change).trim_start().as_bytes(),
        )?;
    }
    Ok(Some(slapd))
}

/// The table that connects the domain to the server.
pub(super) fn table(slapd: &Slapd, plan: &Plan) -> String {
    slapd.table()
        + if plan.has_sites() {
            "site_attribute = \"l\"\n"
        } else {
            ""
        }
}

/// Starts the server, and gives it the passwords that were generated just now.
pub(super) async fn start(
    slapd: &Slapd,
    plan: &Plan,
    passwords: &Passwords,
    nodes: &mut Nodes,
) -> Result<()> {
    let directory = plan.root.join("ldap");
    nodes.spawn("slapd", &directory, slapd.command(0)?)?;
    nodes
        .wait_until_listening(slapd.address(0), &directory)
        .await?;
    for name in DEMO_USERS
        .into_iter()
        .filter(|name| passwords.is_new(&format!("{name}@{}", plan.domain)))
    {
        let dn = slapd::user_dn(name);
        let password = passwords.of(plan, name);
        let change = format!(
            "dn: {dn}\nchangetype: modify\nreplace: userPassword\nuserPassword: {password}\n"
        );
        slapd.modify(0, &change)?;
    }
    Ok(())
}

/// The demo users, as the store must have them.
pub(super) fn demo_users(plan: &Plan, passwords: &Passwords) -> Vec<DemoUser> {
    let user = |(name, (_, id))| DemoUser {
        address: format!("{name}@{}", plan.domain),
        password: passwords.of(plan, name).to_owned(),
        id,
        is_in_directory: plan.ldap.is_some(),
    };
    DEMO_USERS.into_iter().zip(ENTRIES).map(user).collect()
}

/// Prints the address of the server, and a command that changes the directory.
pub(super) fn print(slapd: &Slapd) {
    let [ca, password, example] =
        ["ca.pem", "admin.password", EXAMPLE].map(|name| shell::quote(&slapd.file(name)));
    let url = slapd.url(0);
    say!(
        "romeo and juliet are in the group {GROUP} of the LDAP directory at {url}. To add a colleague:"
    );
    say!(
        "  LDAPTLS_CACERT={ca} ldapmodify -a -x -H {url} -D {} -y {password} -f {example}",
        slapd::ADMIN
    );
}
