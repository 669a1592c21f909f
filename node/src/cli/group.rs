//! `muster group`: shared groups, through the local node.

use clap::{Args, Subcommand, ValueEnum};
use muster_proto::uri;

use super::remote::Remote;
use super::{ConfigFile, Failure, to_failure};
use crate::http::api::groups::{GroupDetails, GroupMember, GroupRole, GroupSettings, MemberChange};

/// The number of members in one request. A request can have 64 KiB.
const MEMBERS_PER_REQUEST: usize = 200;

#[derive(Subcommand)]
pub(super) enum Command {
    /// List the groups of a domain: id, number of members, name
    List(DomainChoice),
    /// Show the settings and the members of a group
    Show(Target),
    /// Add a group; its members become each other's contacts
    Add(Change),
    /// Change the settings of a group
    Set(Change),
    /// Remove a group; its members lose its contacts, rooms and role
    Remove(Target),
    /// Add accounts to a group
    AddMember {
        #[command(flatten)]
        members: Members,
        /// The name of the account in the contact lists of the other members
        #[arg(long)]
        name: Option<String>,
    },
    /// Remove accounts from a group
    RemoveMember(Members),
}

/// The server and the domain.
#[derive(Args)]
pub(super) struct DomainChoice {
    /// The domain, if there are several
    #[arg(long)]
    domain: Option<String>,
    #[command(flatten)]
    file: ConfigFile,
}

/// One group.
#[derive(Args)]
pub(super) struct Target {
    /// The id of the group, such as sales
    id: String,
    #[command(flatten)]
    choice: DomainChoice,
}

/// A group with new settings.
#[derive(Args)]
pub(super) struct Change {
    #[command(flatten)]
    group: Target,
    /// The name in contact lists; by default the id
    #[arg(long)]
    name: Option<String>,
    /// A text for administrators
    #[arg(long)]
    description: Option<String>,
    /// Whether the members are each other's contacts; by default they are
    #[arg(long, value_name = "true|false")]
    contacts: Option<bool>,
    /// Further groups whose members are contacts, separated by commas; "" removes all
    #[arg(long, value_name = "IDS", value_delimiter = ',')]
    sees: Option<Vec<String>>,
    /// The rooms of the members, separated by commas; "" removes all
    #[arg(long, value_name = "JIDS", value_delimiter = ',')]
    rooms: Option<Vec<String>>,
    /// The administrative role of the members
    #[arg(long)]
    role: Option<GroupRole>,
}

/// A group and some accounts.
#[derive(Args)]
pub(super) struct Members {
    #[command(flatten)]
    group: Target,
    /// Addresses, or user names in the domain of the group
    #[arg(required = true)]
    accounts: Vec<String>,
}

pub(super) fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::List(choice) => {
            let (node, domain) = choice.open()?;
            for group in node.get_all::<GroupDetails>(&groups_path(&domain), "groups")? {
                say!("{}\t{}\t{}", group.id, group.members, group.name);
            }
        }
        Command::Show(group) => show(&group)?,
        Command::Add(change) => {
            let (node, domain) = change.group.choice.open()?;
            node.post(&groups_path(&domain), &change.settings())?.into_result()?;
            say!("{}: added", change.group.id);
        }
        Command::Set(change) => {
            let (node, domain) = change.group.choice.open()?;
            node.patch(&change.group.path(&domain), &change.settings())?.into_result()?;
            say!("{}: changed", change.group.id);
        }
        Command::Remove(group) => {
            let (node, domain) = group.choice.open()?;
            node.delete(&group.path(&domain))?.into_result()?;
            say!("{}: removed", group.id);
        }
        Command::AddMember { members, name: Some(_) } if members.accounts.len() > 1 => {
            return Err(to_failure("--name applies to one account"));
        }
        Command::AddMember { members, name } => members.change("added", |accounts| {
            let add = accounts.into_iter().map(|jid| GroupMember { jid, name: name.clone() }).collect();
            MemberChange { add, remove: vec![] }
        })?,
        Command::RemoveMember(members) => {
            members.change("removed", |remove| MemberChange { add: vec![], remove })?;
        }
    }
    Ok(())
}

fn groups_path(domain: &str) -> String {
    format!("/groups/{}", uri::encode(domain))
}

fn show(target: &Target) -> Result<(), Failure> {
    let (node, domain) = target.choice.open()?;
    let path = target.path(&domain);
    let group: GroupDetails = serde_json::from_value(node.get(&path)?.into_result()?).map_err(to_failure)?;
    let contacts = match (group.oversized, group.members_see_each_other) {
        (true, _) => "no: the group has more members than limits.roster_items_max",
        (false, true) => "yes",
        (false, false) => "no",
    };
    let role = group.role.to_possible_value().map(|role| role.get_name().to_owned());
    let lines = [
        ("name", group.name),
        ("description", group.description),
        ("source", if group.from_directory { "the directory" } else { "administrators" }.to_owned()),
        ("contacts", contacts.to_owned()),
        ("sees", group.sees.join(", ")),
        ("rooms", group.rooms.join(", ")),
        ("role", role.unwrap_or_default()),
        ("members", group.members.to_string()),
    ];
    lines.iter().filter(|(_, value)| !value.is_empty()).for_each(|(name, value)| say!("{name:12} {value}"));
    for GroupMember { jid, name } in node.get_all(&format!("{path}/members"), "members")? {
        say!("  {jid}{}", name.map(|name| format!(" ({name})")).unwrap_or_default());
    }
    Ok(())
}

impl DomainChoice {
    /// The local node, and the name of the domain.
    fn open(&self) -> Result<(Remote, String), Failure> {
        let node = Remote::must_find(&self.file)?;
        if let Some(domain) = &self.domain {
            return Ok((node, domain.clone()));
        }
        match node.get("/session")?.into_result()?["domains"].as_array().map(Vec::as_slice) {
            Some([serde_json::Value::String(only)]) => Ok((node, only.clone())),
            _ => Err(to_failure(crate::admin::users::UserError::AmbiguousDomain)),
        }
    }
}

impl Target {
    fn path(&self, domain: &str) -> String {
        format!("{}/{}", groups_path(domain), uri::encode(&self.id))
    }
}

impl Change {
    fn settings(&self) -> GroupSettings {
        let list = |given: &Option<Vec<String>>| {
            let items = given.as_ref()?.iter().map(|item| item.trim().to_owned());
            Some(items.filter(|item| !item.is_empty()).collect())
        };
        GroupSettings {
            id: Some(self.group.id.clone()),
            name: self.name.clone(),
            description: self.description.clone(),
            members_see_each_other: self.contacts,
            sees: list(&self.sees),
            rooms: list(&self.rooms),
            role: self.role,
        }
    }
}

impl Members {
    /// Sends the change for all accounts. `counter` names the number in the answer that is printed.
    fn change(&self, counter: &str, change: impl Fn(Vec<String>) -> MemberChange) -> Result<(), Failure> {
        let (node, domain) = self.group.choice.open()?;
        let address =
            |name: &String| if name.contains('@') { name.clone() } else { format!("{name}@{domain}") };
        let (path, mut count) = (format!("{}/members", self.group.path(&domain)), 0);
        for accounts in self.accounts.chunks(MEMBERS_PER_REQUEST) {
            let answer = node.post(&path, &change(accounts.iter().map(address).collect()))?.into_result()?;
            count += answer[counter].as_u64().unwrap_or_default();
        }
        say!("{}: {count} {counter}", self.group.id);
        Ok(())
    }
}
