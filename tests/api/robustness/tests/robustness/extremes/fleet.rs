//! Settings of hubs, leaves and hidden nodes. The limits are set in files, which covers their keys.

use tempfile::NamedTempFile;
use tokio::time::sleep;

use super::{Case, Failure, WORKS, row};
use crate::world::{MINUTE, PingClient, SECOND, ShopClient, TillClient, until};

fn limit_file(key: &str, value: impl std::fmt::Display) -> Result<NamedTempFile, Failure> {
    let file = NamedTempFile::new()?;
    std::fs::write(&file, format!("limits.{key} = {value}"))?;
    Ok(file)
}

pub(super) fn rows() -> Vec<Case> {
    vec![
        row("Limits::max_leaves", ["the hub is full", WORKS], async |w, x| {
            let file = limit_file("max_leaves", x.pick(0, i64::MAX))?;
            let (_, leaf) = w.fleet(w.builder(1).config_file(file.path())).await?;
            PingClient::new(&leaf).ping().await?;
            Ok(TillClient::new(&w.web).print().await?)
        }),
        row("Limits::leaf_calls_per_second", ["overloaded", WORKS], async |w, x| {
            let file = limit_file("leaf_calls_per_second", x.u32())?;
            let (hub, leaf) = w.fleet(w.builder(1).config_file(file.path())).await?;
            hub.mesh().leaf(&leaf.id()).unwrap().charge(1);
            TillClient::new(&w.web).print().await.unwrap();
            Ok(PingClient::new(&leaf).ping().await?)
        }),
        row("Limits::idle_metrics_interval", [WORKS; 2], async |w, x| {
            let interval = format!("'{}s {}ms'", x.u64() / 1000, x.u64() % 1000);
            let file = limit_file("idle_metrics_interval", interval)?;
            let hidden = w.keep(w.builder(1).config_file(file.path()).hidden(true).start().await?);
            // Long enough to count as idle.
            sleep(MINUTE + 5 * SECOND).await;
            ShopClient::new(&hidden).work(1).await?;
            Ok(())
        }),
        row("Leaf::charge", [WORKS, "overloaded"], async |w, x| {
            let (hub, leaf) = w.fleet(w.builder(1)).await?;
            hub.mesh().leaf(&leaf.id()).unwrap().charge(x.size());
            Ok(PingClient::new(&leaf).ping().await?)
        }),
        row("Mesh::take_unpaced_calls", [WORKS; 2], async |w, x| {
            let (_, leaf) = w.fleet(w.builder(1)).await?;
            let quota = x.u32();
            leaf.mesh().take_unpaced_calls(Some(quota));
            PingClient::new(&leaf).ping().await?;
            assert_eq!(leaf.mesh().take_unpaced_calls(Some(quota)) > 0, quota > 0);
            Ok(())
        }),
        row("Mesh::redirect_leaves", [WORKS; 2], async |w, x| {
            let (hub, leaf) = w.fleet(w.builder(1)).await?;
            let next = w.keep(w.builder(3).tag("nebula.hub").start().await?);
            sleep(2 * SECOND).await;
            assert!(hub.mesh().redirect_leaves(x.time()));
            until("the leaf has moved", || leaf.mesh().hub() == Some(next.id())).await;
            Ok(TillClient::new(&w.web).print().await?)
        }),
    ]
}
