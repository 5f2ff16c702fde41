//! Batched lease renewal for long-running calls.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio_postgres::types::{ToSql, Type};

use super::logic::LEASE_MARGIN;
use crate::JobId;
use crate::add::millis;
use crate::connection::Connection;

const RENEW: &str = "
    update nebula_jobs j
    set due = now() + lease_ms * interval '1 ms', lease = now() + lease_ms * interval '1 ms'
    from unnest($1, $2, $3) as renewal (id, token, lease_ms)
    where j.id = renewal.id and j.token = renewal.token
    returning j.token";

pub(super) struct Renewal {
    pub(super) id: JobId,
    pub(super) token: i64,
    pub(super) timeout: Duration,
    /// Reports whether the runner still holds the lease. Dropped on a database error.
    pub(super) reply: oneshot::Sender<bool>,
}

/// Returns when all senders are dropped. Each attempt waits for at most one renewal at a time.
pub(super) async fn renew(connection: Connection, mut renewals: mpsc::UnboundedReceiver<Renewal>) {
    let mut batch = Vec::new();
    while renewals.recv_many(&mut batch, usize::MAX).await > 0 {
        batch.retain(|renewal| !renewal.reply.is_closed());
        if batch.is_empty() {
            continue;
        }
        let column = |of: fn(&Renewal) -> i64| Vec::from_iter(batch.iter().map(of));
        let (ids, tokens) = (column(|it| it.id), column(|it| it.token));
        let leases = column(|it| millis(it.timeout + LEASE_MARGIN));
        let params =
            [&ids, &tokens, &leases].map(|it| (it as &(dyn ToSql + Sync), Type::INT8_ARRAY));
        if let Ok(rows) = connection.query(RENEW, &params).await {
            let valid = BTreeSet::from_iter(rows.iter().map(|row| row.get::<_, i64>(0)));
            for Renewal { token, reply, .. } in batch.drain(..) {
                let _ = reply.send(valid.contains(&token));
            }
        }
        batch.clear();
    }
}
