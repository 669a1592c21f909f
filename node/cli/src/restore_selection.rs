//! `muster restore --only`: what it tells the operator.

use muster_config::Config;
use muster_proto::accounts::ORDERS;
use muster_proto::archive::{ARCHIVE, HISTORY};
use muster_proto::groups::GROUPS;
use muster_proto::room::AFFILIATIONS;
use muster_proto::session::offline::OFFLINE;
use muster_proto::session::roster::ROSTER;
use muster_transfer::backup::selective::{
    self, AddressCounts, Note, Plan, Right, Selection, VerifiedBackup,
};

use super::import::ConfiguredServer;
use super::user::with_store;
use super::{Failure, output, to_failure};

/// Restores some names of a backup beside the nodes, and prints the result.
pub(super) fn run(
    config: &Config,
    backup: VerifiedBackup,
    selection: &Selection,
) -> Result<(), Failure> {
    super::backup::require_store(config)?;
    let config = super::settings::with_stored(config);
    let server = ConfiguredServer::new(&config);
    let created = backup.summary.header.created.clone();

    let plan = with_store(&config, async |storage| {
        selective::restore(&config, &server, storage, backup, selection)
            .await
            .map_err(to_failure)
    })?;

    output::json(&plan);
    say!("{:<14}{created}", "backup");
    describe(&plan);
    match selection.is_dry_run {
        true => say!("This was a dry run. Nothing was written."),
        false if plan.records.contains_key(ORDERS.name) => {
            say!(
                "The restore is complete. The nodes now add the accounts to the lists of their contacts."
            );
        }
        false => say!("The restore is complete."),
    }
    Ok(())
}

fn describe(plan: &Plan) {
    for domain in &plan.domains {
        say!("{:<14}{domain}", "domain");
    }
    for (label, counts) in [
        ("accounts", plan.accounts),
        ("rooms", plan.rooms),
        ("nodes", plan.nodes),
    ] {
        let AddressCounts {
            restored,
            completed,
            unchanged,
            refused,
        } = counts;
        if counts != AddressCounts::default() {
            say!(
                "{label:<14}{restored} restored, {completed} completed, {unchanged} unchanged, {refused} refused"
            );
        }
    }

    let count = |table: &str| plan.records.get(table).copied().unwrap_or(0);
    let totals = [
        (
            "messages",
            count(ARCHIVE.name) + count(HISTORY.name) + count(OFFLINE.name),
        ),
        ("contacts", count(ROSTER.name)),
        ("affiliations", count(AFFILIATIONS.name)),
        ("groups", count(GROUPS.name)),
        ("files", plan.files),
    ];
    for (label, total) in totals.into_iter().filter(|(_, total)| *total > 0) {
        say!("{label:<14}{total}");
    }
    say!("{:<14}{}", "records", plan.records.values().sum::<u64>());

    for (label, rights) in [
        ("adds", &plan.rights_added),
        ("leaves out", &plan.rights_left_out),
    ] {
        for Right {
            subject,
            text,
            command,
        } in rights
        {
            say!("{label:<14}{subject}: {text}");
            if let Some(command) = command {
                say!("{:<16}to grant it: {command}", "");
            }
        }
    }
    for Note { subject, text } in &plan.notes {
        say!("{subject}: {text}");
    }
}
