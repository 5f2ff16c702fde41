//! A keyed service: one actor per auction lot, with a countdown, events and state in SQLite.
//!
//! Run `cargo run -p examples --bin auction -- web-1` in three terminals on one machine, each with
//! a different name, and `cargo run -p examples --bin auction -- watch vase` in a fourth. Bid with
//! `nebula call --key vase Auction.bid ada 20`. A lot opens with its first call, and closes after
//! 60 s, or after `AUCTION__SECONDS`.
//!
//! `nebula keys Auction` shows the lot's node. Stop that node with Ctrl-C, and the countdown
//! continues on another node. Kill it, and the next call reactivates the lot with its highest bid.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use nebula::keyed::{Key, Timer};
use nebula::prelude::*;
use nebula::{Service, event};
use rusqlite::Connection;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

#[service(global, keyed)]
trait Auction {
    /// Accepts a bid that is higher than all earlier bids.
    #[api]
    async fn bid(&mut self, bidder: String, amount: u32) -> Result<Standing, Status>;
    #[api(idempotent)]
    async fn standing(&self) -> Standing;
}

/// Published after each change, and every second while the lot is open.
#[event(key = lot, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
struct Standing {
    lot: String,
    version: u32,
    price: u32,
    leader: Option<String>,
    seconds_left: u64,
    is_closed: bool,
}

#[derive(Deserialize, PartialEq, Serialize)]
struct Settings {
    /// How long a lot is open. Keep it below the idle timeout of 10 minutes, which stops timers.
    seconds: u32,
}

struct Lot {
    key: Key,
    db: Database,
    row: Row,
    countdown: Option<Timer>,
}

impl Lot {
    async fn load(key: Key, db: Database) -> anyhow::Result<Self> {
        let settings = key.config::<Settings>().context("the service has no settings")?;
        let closes_at = unix_millis() + i64::from(settings.seconds) * 1000;
        let row = db.load_or_insert(key.to_string(), closes_at).await?;
        // Timers stop with their actor, so each activation derives them from the saved state.
        let mut countdown = None;
        if !row.is_closed {
            key.after(row.time_left(), Self::close);
            countdown = Some(key.every(Duration::from_secs(1), Self::announce));
        }
        Ok(Self { key, db, row, countdown })
    }

    async fn close(&mut self) {
        if let Some(countdown) = self.countdown.take() {
            countdown.cancel();
        }
        let closed = Row { is_closed: true, ..self.row.clone() };
        if let Err(error) = self.save(closed).await {
            eprintln!("cannot close a lot; its next activation will retry: {error}");
        }
    }

    /// Saves a change and then publishes it. Both happen even if the caller leaves in between.
    async fn save(&mut self, changed: Row) -> Result<(), Status> {
        let saved = self.db.update(self.key.to_string(), changed).await;
        self.row = saved.map_err(|error| {
            // The database may be ahead of this actor, so the next call reloads the lot.
            self.key.discard();
            Status::service_not_available(error.to_string())
        })?;
        self.announce().await;
        Ok(())
    }

    async fn announce(&mut self) {
        let Ok(node) = self.key.node() else { return };
        let published = node.publish(self.to_standing()).await;
        if let Err(error) = published {
            eprintln!("cannot publish a lot's standing: {error}");
        }
    }

    fn to_standing(&self) -> Standing {
        Standing {
            lot: self.key.to_string(),
            version: self.row.version,
            price: self.row.price,
            leader: self.row.leader.clone(),
            seconds_left: self.row.time_left().as_secs(),
            is_closed: self.row.is_closed,
        }
    }
}

impl Auction for Lot {
    async fn bid(&mut self, bidder: String, amount: u32) -> Result<Standing, Status> {
        // The timer that closes the lot may be behind this call in the mailbox.
        if self.row.is_closed || self.row.time_left().is_zero() {
            return Err(Status::conflict("the lot is closed"));
        }
        if amount <= self.row.price {
            return Err(Status::conflict(format!("a bid must exceed {}", self.row.price)));
        }
        let changed = Row { price: amount, leader: Some(bidder), ..self.row };
        self.save(changed).await?;
        Ok(self.to_standing())
    }

    async fn standing(&self) -> Standing {
        self.to_standing()
    }
}

/// The saved state of a lot.
#[derive(Clone)]
struct Row {
    version: u32,
    price: u32,
    leader: Option<String>,
    /// Unix time in milliseconds.
    closes_at: i64,
    is_closed: bool,
}

impl Row {
    fn time_left(&self) -> Duration {
        Duration::from_millis(u64::try_from(self.closes_at - unix_millis()).unwrap_or(0))
    }
}

fn unix_millis() -> i64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as i64
}

/// The nodes share one SQLite file. On several machines they would share a database server.
#[derive(Clone)]
struct Database(Arc<Mutex<Connection>>);

impl Database {
    fn open(path: &Path) -> rusqlite::Result<Self> {
        let db = Connection::open(path)?;
        db.execute_batch(
            "PRAGMA journal_mode = WAL;
             CREATE TABLE IF NOT EXISTS lots (
                 lot TEXT PRIMARY KEY,
                 version INTEGER NOT NULL DEFAULT 0,
                 price INTEGER NOT NULL DEFAULT 0,
                 leader TEXT,
                 closes_at INTEGER NOT NULL,
                 is_closed INTEGER NOT NULL DEFAULT 0
             );",
        )?;
        Ok(Self(Arc::new(Mutex::new(db))))
    }

    async fn load_or_insert(&self, lot: String, closes_at: i64) -> anyhow::Result<Row> {
        const INSERT: &str = "INSERT OR IGNORE INTO lots (lot, closes_at) VALUES (?1, ?2)";
        const SELECT: &str =
            "SELECT version, price, leader, closes_at, is_closed FROM lots WHERE lot = ?1";
        self.query(move |db| {
            db.execute(INSERT, (&lot, closes_at))?;
            let (version, price, leader, closes_at, is_closed) =
                db.query_row(SELECT, [&lot], |row| {
                    Ok((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?, row.get(4)?))
                })?;
            Ok(Row { version, price, leader, closes_at, is_closed })
        })
        .await
    }

    /// Optimistic concurrency control: fails if another actor has saved since `row.version`, which
    /// can happen if this process has stalled. Returns the row with its new version.
    async fn update(&self, lot: String, row: Row) -> anyhow::Result<Row> {
        const UPDATE: &str = "UPDATE lots SET price = ?1, leader = ?2, is_closed = ?3,
                              version = version + 1 WHERE lot = ?4 AND version = ?5";
        self.query(move |db| {
            let updated =
                db.execute(UPDATE, (row.price, &row.leader, row.is_closed, &lot, row.version))?;
            ensure!(updated == 1, "the lot was modified on another node; try again");
            Ok(Row { version: row.version + 1, ..row })
        })
        .await
    }

    /// SQLite calls block, so they must not run on the node's async worker threads.
    async fn query(
        &self,
        query: impl FnOnce(&Connection) -> anyhow::Result<Row> + Send + 'static,
    ) -> anyhow::Result<Row> {
        let db = Arc::clone(&self.0).lock_owned().await;
        spawn_blocking(move || query(&db)).await?
    }
}

async fn serve(name: &str) -> anyhow::Result<()> {
    let folder = std::env::temp_dir().join("nebula-example");
    std::fs::create_dir_all(&folder)?;
    let db = Database::open(&folder.join("auction.db"))?;
    let lots = Service::keyed(move |key: Key| Lot::load(key, db.clone()))
        .reactivate_after_move()
        .config(Settings { seconds: 60 })
        .config_env("AUCTION");
    let node = Node::builder(name).realm("auction").serve(lots).start().await?;
    println!("{name} is running; stop it with Ctrl-C or `kill -9 {}`", std::process::id());
    Ok(node.run_until_signal().await?)
}

/// Prints the standings of a lot until it closes.
async fn watch(lot: &str) -> anyhow::Result<()> {
    let name = format!("watcher-{}", std::process::id());
    let node = Node::builder(&name).realm("auction").start().await?;
    let mut standings = node.subscribe::<Standing>().key(lot).await?;
    while let Some(standing) = standings.next().await {
        // A missed event does not matter, because each one has the whole standing.
        let Ok(standing) = standing else { continue };
        println!("{:?}", *standing);
        if standing.is_closed {
            break;
        }
    }
    Ok(node.shutdown().await?)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_env_filter("warn").init();
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.as_slice() {
        [command, lot] if command == "watch" => watch(lot).await,
        [name] if name != "watch" => serve(name).await,
        _ => anyhow::bail!("usage: `auction NODE_NAME` or `auction watch LOT`"),
    }
}
