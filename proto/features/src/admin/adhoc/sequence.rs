//! Runs one operation on several accounts in turn, and answers the command.

use jid::BareJid;
use muster_proto::accounts::{AccountError, Operation};
use muster_proto::machine::{Machine, Step, unknown_outcome};

use super::call::Call;

/// The remaining accounts, and the failures so far.
struct Sequence {
    operation: Operation,
    remaining: Vec<BareJid>,
    failures: Vec<String>,
    /// One of the failures does not exclude that its change is saved.
    is_unknown: bool,
    /// Unconfirmed changes, and the unknown accounts of a repeated removal. A former owner may
    /// have removed those.
    warnings: Vec<String>,
    success: &'static str,
    call: Call,
}

/// Starts the operation. The answer has the text `success` if the operation
/// succeeds for all accounts.
pub(super) fn run(
    operation: Operation,
    accounts: Vec<BareJid>,
    success: &'static str,
    call: Call,
    step: &mut Step<'_, impl Machine>,
) {
    Sequence {
        operation,
        remaining: accounts,
        failures: vec![],
        is_unknown: false,
        warnings: vec![],
        success,
        call,
    }
    .advance(step);
}

impl Sequence {
    fn advance(mut self, step: &mut Step<'_, impl Machine>) {
        let Some(account) = self.remaining.pop() else {
            let text = [&self.failures[..], &self.warnings].concat().join(" ");
            return match (self.failures.is_empty(), self.warnings.is_empty()) {
                (true, true) => self.call.complete(self.success, step),
                (true, false) => self.call.warn(&text, step),
                (false, _) if self.is_unknown => {
                    self.call.refuse(unknown_outcome().text(text), step)
                }
                (false, _) => self.call.fail(&text, step),
            };
        };
        step.operate(
            account.clone(),
            self.operation.clone(),
            move |_, outcome, step| {
                match outcome {
                    Ok(()) => {}
                    Err(error @ AccountError::Store(_)) => return self.call.refuse(error, step),
                    Err(error @ AccountError::Unconfirmed) => {
                        self.warnings.push(format!("{account}: {error}"))
                    }
                    Err(AccountError::Exists) => {
                        self.failures.push(format!("{account} exists already."))
                    }
                    Err(AccountError::Unknown)
                        if step.is_taken_over() && matches!(self.operation, Operation::Remove) =>
                    {
                        self.warnings.push(format!(
                            "{account} was deleted before a failover, or did not exist."
                        ));
                    }
                    Err(AccountError::Unknown) => {
                        self.failures.push(format!("{account} does not exist."))
                    }
                    Err(error) => {
                        self.is_unknown |=
                            matches!(error, AccountError::Busy | AccountError::Site(_));
                        self.failures.push(format!("{account}: {error}"));
                    }
                }
                self.advance(step);
            },
        );
    }
}
