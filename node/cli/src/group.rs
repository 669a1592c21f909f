//! `muster group`: the commands for shared groups that need several calls.

use clap::{Args, Subcommand, ValueEnum};
use muster_accounts::routes::groups::{
    ChangedMembers, GroupDetails, GroupMember, MemberChange, MemberPage,
};
use muster_api::addresses::GivenAddress;
use muster_proto::uri;
use serde_json::json;

use super::remote::{Remote, parse};
use super::{ConfigFile, Failure, output, to_failure};

/// The number of members in one request. A request can have 64 KiB.
const MEMBERS_PER_REQUEST: usize = 200;

#[derive(Subcommand)]
pub(super) enum Command {
    /// Show the settings and the members of a group
    Show(Target),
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

/// One group.
#[derive(Args)]
pub(super) struct Target {
    /// The id of the group
    #[arg(value_name = "GROUP")]
    id: String,
    /// The domain, if there are several
    #[arg(long)]
    domain: Option<String>,
    #[command(flatten)]
    file: ConfigFile,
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
        Command::Show(group) => show(&group)?,
        Command::AddMember {
            members,
            name: Some(_),
        } if members.accounts.len() > 1 => {
            return Err(to_failure("--name applies to one account"));
        }
        Command::AddMember { members, name } => members.change("added", |accounts| {
            let add = accounts
                .into_iter()
                .map(|jid| GroupMember {
                    jid,
                    name: name.clone(),
                })
                .collect();
            MemberChange {
                add,
                remove: vec![],
            }
        })?,
        Command::RemoveMember(members) => {
            members.change("removed", |remove| MemberChange {
                add: vec![],
                remove,
            })?;
        }
    }
    Ok(())
}

fn show(target: &Target) -> Result<(), Failure> {
    let (node, domain) = target.open()?;
    let path = target.path(&domain);
    let mut answer = node.get(&path)?.into_result()?;
    let group = parse(&answer)?;
    let mut page = node.get_all(&format!("{path}/members"), "members", None)?;
    let MemberPage { members, .. } = parse(&page)?;

    answer["accounts"] = page["members"].take();
    output::print(&answer, || print(group, members));
    Ok(())
}

fn print(group: GroupDetails, members: Vec<GroupMember>) {
    let contacts = match (group.oversized, group.members_see_each_other) {
        (true, _) => "no: the group has more members than limits.roster_items_max",
        (false, true) => "yes",
        (false, false) => "no",
    };
    let role = group
        .role
        .to_possible_value()
        .map(|role| role.get_name().to_owned());
    let rooms = Vec::from_iter(group.rooms.iter().map(|room| room.as_str()));
    let lines = [
        ("name", group.name),
        ("description", group.description),
        (
            "source",
            if group.from_directory {
                "the directory"
            } else {
                "administrators"
            }
            .to_owned(),
        ),
        ("contacts", contacts.to_owned()),
        ("sees", group.sees.join(", ")),
        ("rooms", rooms.join(", ")),
        ("role", role.unwrap_or_default()),
        ("members", group.members.to_string()),
    ];
    for (name, value) in lines.iter().filter(|(_, value)| !value.is_empty()) {
        say!("{name:12} {value}");
    }
    for GroupMember { jid, name } in members {
        say!(
            "  {jid}{}",
            name.map(|name| format!(" ({name})")).unwrap_or_default()
        );
    }
}

impl Target {
    /// The local node, and the name of the domain.
    fn open(&self) -> Result<(Remote, String), Failure> {
        let node = Remote::must_find(&self.file)?;
        let domain = self.domain.clone().map_or_else(|| node.only_domain(), Ok)?;
        Ok((node, domain))
    }

    fn path(&self, domain: &str) -> String {
        format!("/groups/{}/{}", uri::encode(domain), uri::encode(&self.id))
    }
}

impl Members {
    /// Sends the change for all accounts. `counter` names the printed number of changes.
    fn change(
        &self,
        counter: &str,
        change: impl Fn(Vec<GivenAddress>) -> MemberChange,
    ) -> Result<(), Failure> {
        let (node, domain) = self.group.open()?;
        let mut all = Vec::new();
        for text in &self.accounts {
            let names = muster_config::addresses::split_short_names(text).map_err(to_failure)?;
            all.extend(names.into_iter().map(GivenAddress::from));
        }
        let path = format!("{}/members", self.group.path(&domain));
        let mut count = 0;
        for accounts in all.chunks(MEMBERS_PER_REQUEST) {
            let changed: ChangedMembers = node.post(&path, &change(accounts.to_vec()))?.read()?;
            // A request either adds or removes.
            count += changed.added + changed.removed;
        }
        output::print(&json!({ counter: count }), || {
            say!("{}: {count} {counter}", self.group.id)
        });
        Ok(())
    }
}
