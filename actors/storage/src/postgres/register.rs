//! The view register: two rows of the table `register`.

use std::time::Duration;

use muster_cluster::{Epoch, Incarnation};
use tokio_postgres::{Client, Error};

use super::super::remote::LEASE_KEY_TIME_MAX;
use super::session::PostgresSession;
use super::sql::{DURABLE_COMMIT, Value, run, signed};

const FIRST_VIEW: &str = "INSERT INTO register (key, epoch, value) VALUES ('view', $2, $3)
    ON CONFLICT (key) DO NOTHING RETURNING epoch";
const NEXT_VIEW: &str =
    "UPDATE register SET epoch = $2, value = $3 WHERE key = 'view' AND epoch = $1 RETURNING epoch";
/// The lock prevents a change of the view while the lease key is granted.
const CLAIM: &str = "WITH view AS (SELECT epoch FROM register WHERE key = 'view' AND epoch = $1 FOR SHARE)
    INSERT INTO register (key, epoch, value, until)
    SELECT 'lease', epoch, $2, now() + $3 * interval '1 millisecond' FROM view
    ON CONFLICT (key) DO UPDATE SET epoch = excluded.epoch, value = excluded.value, until = excluded.until
    WHERE register.value = excluded.value OR register.until <= now() RETURNING epoch";

fn number(number: impl TryInto<i64>) -> Value<'static> {
    Value::Number(Some(signed(number)))
}

/// Reads the view. The server sends it only if it has changed, which can happen within an epoch.
pub(super) async fn load(session: &PostgresSession) -> Result<Option<Vec<u8>>, Error> {
    let digest = openssl::sha::sha256(&session.view.lock());
    let text =
        "SELECT CASE WHEN sha256(value) <> $1 THEN value END FROM register WHERE key = 'view'";
    let rows = run(&session.client, text, &[Value::Bytes(&digest)]).await?;
    let Some(row) = rows.first() else {
        return Ok(None);
    };

    let mut view = session.view.lock();
    if let Some(changed) = row.get::<_, Option<Vec<u8>>>(0) {
        *view = changed;
    }
    Ok(Some(view.clone()))
}

/// Replaces the view if it has the expected epoch. 0 expects no view. Returns
/// whether it was replaced.
pub(super) async fn swap(
    client: &Client,
    expected: Epoch,
    epoch: Epoch,
    view: &[u8],
) -> Result<bool, Error> {
    let text = if expected == Epoch::ZERO {
        FIRST_VIEW
    } else {
        NEXT_VIEW
    };
    let values = [number(expected.0), number(epoch.0), Value::Bytes(view)];

    change(client, text, &values).await
}

/// Takes the lease key if the view has this epoch. Returns whether the holder has the key.
pub(super) async fn claim(
    client: &Client,
    holder: Incarnation,
    epoch: Epoch,
    time: Duration,
) -> Result<bool, Error> {
    let holder = holder.0.to_be_bytes();
    let time = time.min(LEASE_KEY_TIME_MAX).as_millis();
    let values = [number(epoch.0), Value::Bytes(&holder), number(time)];

    change(client, CLAIM, &values).await
}

/// Runs a statement that ends with `RETURNING`. Returns whether it has changed a row.
async fn change(client: &Client, text: &str, values: &[Value<'_>]) -> Result<bool, Error> {
    let changed = run(client, &format!("{text}, {DURABLE_COMMIT}"), values).await?;
    Ok(!changed.is_empty())
}
