//! The second factor of logins to the dashboard: time-based one-time passwords (TOTP, RFC 6238).
//!
//! An account has one sealed document, which changes by compare-and-set. So all nodes share the
//! used codes and the rate limit.
//!
//! An enrolment needs a one-time link, because a thief of the password could otherwise enrol first.

use std::time::Duration;

use data_encoding::BASE32_NOPAD;
use jid::BareJid;
use muster_actors::storage::{Batch, Storage};
use muster_api::sessions::{SessionToken, enrolment_expiry, enrolment_write};
use muster_base::sealing::SealingKey;
use muster_proto::accounts::AccountEnvironment;
use muster_proto::accounts::records::{DASHBOARD_SESSIONS, TOTP};
use muster_proto::datetime;
use muster_proto::machine::{Clocks, ClusterTime, Timestamp};
use muster_proto::options::Options;
use muster_proto::sasl::Hash;
use muster_proto::store::{Store, StoreError, Write};
use muster_proto::token_bucket::{Rate, TokenBucket};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::password_links::LIFETIME_MILLIS;
use super::users::{UserError, Users};

/// The lifetime of a code, in seconds. The codes before and after the current one are
/// accepted too (§5.2).
const STEP_SECONDS: u64 = 30;
/// The wrong codes for one account: five at once, and then one in five minutes.
const FAILURES: Rate = Rate {
    tokens: 5,
    period: Duration::from_secs(25 * 60),
};

/// The value of [`TOTP`] before it is sealed.
#[derive(Default, Serialize, Deserialize)]
struct Record {
    secret: [u8; 20],
    /// The time step of the last accepted code. `None`: the enrolment is not complete.
    used_step: Option<u64>,
    failures: TokenBucket,
    /// The time of the last attempt. It only limits how often a wrong clock resets `failures`.
    #[serde(default)]
    tried_at: ClusterTime,
    /// The enrolment began with a link. Version 0.1.0 gave a secret to each holder of the password.
    #[serde(default)]
    has_link: bool,
}

/// A link at which an administrator enrols an authenticator app.
#[derive(Debug, Serialize, ToSchema)]
pub struct EnrolmentLink {
    /// The part of the link that follows the origin of the dashboard.
    pub path: String,
    /// The expiry time of the link.
    pub expires: String,
}

/// The result of a login with the right password.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The login is complete.
    Accepted,
    /// The login is complete, and its code has completed an enrolment.
    Enrolled,
    /// The user must add this secret, in Base32, to an authenticator app.
    Enrol(String),
    /// The account has not enrolled, and the login has no valid link.
    LinkMissing,
    /// The account needs a code, and the login has none.
    CodeMissing,
    /// The code is wrong, or was used before.
    Wrong,
    /// The account has had too many attempts.
    RateLimited,
    /// Another login has changed the record meanwhile.
    Conflict,
}

/// The key that seals the records. The label of a record is the address of its account.
pub fn sealing_key(options: &Options) -> SealingKey {
    SealingKey::new(options, "totp")
}

/// Checks the code of a user who has given the right password. The token of an [`EnrolmentLink`]
/// in place of the code begins an enrolment.
///
/// # Errors
/// The store has failed, or the secret of the account cannot be decrypted or encrypted. A wrong
/// code is an [`Outcome`], not an error.
pub async fn check(
    storage: &dyn Storage,
    sealing: &SealingKey,
    account: &BareJid,
    code: Option<&str>,
    clocks: Clocks,
) -> Result<Outcome, StoreError> {
    let read = || TOTP.get(account).read(storage);
    let unseal = |sealed: &[u8]| {
        let record = sealing
            .decrypt(account.as_str(), sealed)
            .and_then(|json| serde_json::from_slice::<Record>(&json).ok());
        record.ok_or_else(|| {
            TOTP.report_damage(account.as_str(), "");
            StoreError::Failed("the TOTP secret is unreadable: run `muster user reset-totp`".into())
        })
    };
    let old = read().await?;
    let link = code.and_then(SessionToken::parse);
    let code = code.filter(|_| link.is_none());
    let (outcome, record) = match (old.as_deref().map(unseal).transpose()?, code) {
        (Some(record), None) if record.used_step.is_some() => return Ok(Outcome::CodeMissing),
        (Some(mut record), Some(code)) if record.used_step.is_some() || record.has_link => {
            if !record.admit(clocks) {
                return Ok(Outcome::RateLimited);
            }
            (
                record.redeem(code, Duration::from_millis(clocks.date.0)),
                record,
            )
        }
        _ => {
            let expiry = match link.filter(|link| link.account == *account) {
                Some(link) => enrolment_expiry(storage, &link).await?,
                None => None,
            };
            if expiry.is_none_or(|expiry| expiry <= clocks.date) {
                return Ok(Outcome::LinkMissing);
            }

            let record = Record {
                secret: rand::random(),
                has_link: true,
                ..Record::default()
            };
            (Outcome::Enrol(BASE32_NOPAD.encode(&record.secret)), record)
        }
    };
    let new = sealing.encrypt(
        account.as_str(),
        &serde_json::to_vec(&record).expect("a record is plain data"),
    )?;
    storage
        .write(Batch::unfenced(vec![Write::swap(
            TOTP.key(account),
            old,
            new.clone(),
        )]))
        .await?;
    // The nonce makes each sealed record unique. An attempt that was not counted does not
    // reveal its result.
    Ok(if read().await? == Some(new) {
        outcome
    } else {
        Outcome::Conflict
    })
}

/// The path of the link with this token.
pub fn enrolment_path(token: &SessionToken) -> String {
    format!("/admin#enrol={token}")
}

/// Stores a new link. It has no effect for an account that has enrolled.
///
/// # Errors
/// The store has failed.
pub async fn invite(
    users: &Users,
    account: BareJid,
) -> Result<(SessionToken, Timestamp), StoreError> {
    let token = SessionToken::new(account);
    let expires = Timestamp(users.host.now().0 + LIFETIME_MILLIS);

    Store::write(&users.host, vec![enrolment_write(&token, expires)]).await?;
    Ok((token, expires))
}

/// Removes the secret of an account, and ends its sessions of the dashboard and its earlier links.
/// Returns the link for the next enrolment.
///
/// # Errors
/// The address is not that of an existing account, or the store has failed.
pub async fn reset(users: &Users, jid: &BareJid) -> Result<EnrolmentLink, UserError> {
    let account = users.existing(jid).await?;
    let removals = vec![TOTP.clear(&account), DASHBOARD_SESSIONS.clear(&account)];
    Store::write(&users.host, removals).await?;

    let (token, expires) = invite(users, account).await?;
    Ok(EnrolmentLink {
        path: enrolment_path(&token),
        expires: datetime::stamp(expires),
    })
}

impl Record {
    /// Counts an attempt, unless the rate limit refuses it. Attempts with dates in the future count
    /// for one time step.
    fn admit(&mut self, Clocks { now, date }: Clocks) -> bool {
        let date = Duration::from_millis(date.0);
        let step = Duration::from_secs(STEP_SECONDS);
        let is_ahead = self.failures.full_at() > date + FAILURES.period + step;
        if is_ahead && now.since(self.tried_at).max(self.tried_at.since(now)) >= step {
            self.failures = TokenBucket::default();
        }
        self.tried_at = now;
        self.failures.take(1, &FAILURES, date)
    }

    fn redeem(&mut self, code: &str, now: Duration) -> Outcome {
        let current = now.as_secs() / STEP_SECONDS;
        let code = code.replace(' ', "").parse().ok();
        let fits =
            |step: &u64| Some(*step) > self.used_step && Some(code_at(&self.secret, *step)) == code;
        let Some(step) = (current.saturating_sub(1)..=current + 1).rfind(fits) else {
            return Outcome::Wrong;
        };
        self.failures.refund(1, &FAILURES);
        match self.used_step.replace(step) {
            Some(_) => Outcome::Accepted,
            None => Outcome::Enrolled,
        }
    }
}

/// The code of six digits for a time step (RFC 4226 §5.3).
fn code_at(secret: &[u8], step: u64) -> u32 {
    let hash = Hash::Sha1.hmac(secret, &step.to_be_bytes());
    let part = &hash[usize::from(hash[19] & 0xf)..];
    u32::from_be_bytes([part[0] & 0x7f, part[1], part[2], part[3]]) % 1_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_under_a_wrong_clock_does_not_lock_the_account() {
        let mut record = Record::default();
        let attempts = [(0, 86_400_000), (1_000, 1_000), (31_000, 31_000)];
        let admitted = attempts.map(|(now, date)| {
            record.admit(Clocks {
                now: ClusterTime::from_millis(now),
                date: Timestamp(date),
            })
        });
        assert_eq!(admitted, [true, false, true]);
    }

    #[test]
    fn a_code_of_the_rfc_works_once_and_only_near_its_time() {
        for (seconds, is_accepted) in [
            (49, false),
            (79, true),
            (109, true),
            (139, true),
            (169, false),
        ] {
            let mut record = Record {
                secret: *b"12345678901234567890",
                ..Record::default()
            };
            let now = Duration::from_secs(1_111_111_000 + seconds);
            assert_eq!(
                record.redeem("081 804", now) == Outcome::Enrolled,
                is_accepted,
                "{seconds}"
            );
            assert_eq!(record.redeem("081804", now), Outcome::Wrong);
        }
    }
}
