//! The baseline: a plain table and 16 connections, with one transaction per job.

use std::time::Instant;

use futures_util::future::try_join_all;
use harness::Failure;

use crate::probe::{CALLERS, connect, text};

const TABLE: &str = "
    create table jobs (
        id bigint generated always as identity primary key, args text, due timestamptz default now()
    );
    create index on jobs (due)";

/// Rows inserted per second, and rows claimed and deleted per second.
pub async fn rates(url: &str, jobs: u64) -> Result<[f64; 2], Failure> {
    let mut clients = try_join_all((0..CALLERS).map(|_| connect(url))).await?;
    clients[0].batch_execute(TABLE).await?;
    let each = jobs / CALLERS;
    let rate = |began: Instant| (each * CALLERS) as f64 / began.elapsed().as_secs_f64();

    let began = Instant::now();
    try_join_all(clients.iter().map(async |db| {
        let insert = db.prepare("insert into jobs (args) values ($1) returning id").await?;
        for number in 0..each {
            db.query_one(&insert, &[&text(number)]).await?;
        }
        Ok::<_, Failure>(())
    }))
    .await?;
    let inserted = rate(began);

    clients[0].batch_execute("vacuum analyze").await?;
    let began = Instant::now();
    try_join_all(clients.iter_mut().map(async |db| {
        let take = "select id, args from jobs where due <= now() order by due limit 1 for update skip locked";
        let (take, end) = (db.prepare(take).await?, db.prepare("delete from jobs where id = $1").await?);
        for _ in 0..each {
            let transaction = db.transaction().await?;
            let id: i64 = transaction.query_one(&take, &[]).await?.get(0);
            transaction.execute(&end, &[&id]).await?;
            transaction.commit().await?;
        }
        Ok::<_, Failure>(())
    }))
    .await?;
    Ok([inserted, rate(began)])
}
