//! Rolling upgrade of three Raft voters from an earlier release, in each of the six orders:
//! `upgrade_voters LOCKS [--beta]`.
//!
//! Pass that release's `locks` binary, and `--beta` if the release is 0.1.0-beta. The new voters
//! run `e2e rolling`.
//!
//! During the upgrade a node holds a lock, and a client of each release repeatedly acquires other
//! locks.

use std::env;
use std::error::Error;
use std::fs;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use e2e::lock_log::{LOCKS, LockHistory, VOTERS};
use e2e::lock_rules::check_grants;
use e2e::{PATIENCE, Process, Registers, Site};
use tokio::time::{sleep, timeout};

const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
pub async fn start(args: &[String]) -> Result<(), Box<dyn Error>> {
    let old = args.first().ok_or("missing argument: the earlier release's `locks` binary")?;
    let is_beta = args.iter().any(|arg| arg == "--beta");
    let mut held = 0;
    for (number, order) in ORDERS.into_iter().enumerate() {
        let dir = env::temp_dir().join(format!("upgrade-{}-{number}", std::process::id()));
        fs::create_dir_all(&dir)?;
        // Keep the logs on failure.
        held += usize::from(upgrade(&dir, Path::new(old), is_beta, order).await?);
        fs::remove_dir_all(dir)?;
    }
    // Voters of 0.1.0-beta take two or three seconds to elect a new leader, and a lock is lost
    // after 4.5 s, so a slow machine may occasionally lose the lock.
    println!("a lock was held during {held} of {} upgrades", ORDERS.len());
    if held == 0 { Err("the lock was lost in every upgrade".into()) } else { Ok(()) }
}

async fn restart(site: &Site, voter: Process) -> Process {
    let (name, addr) = (voter.name().to_owned(), voter.addr());
    assert!(voter.leave().await.success(), "{name}");
    site.serve_at(&name, addr).await
}

/// Voters of 0.1.0-beta cannot report which locks are free, so a node must queue for more jobs than
/// with new voters.
async fn queue_for_all_jobs(site: &Site) -> Result<(), Box<dyn Error>> {
    const JOBS: usize = 12;
    let nodes = [site.node("jobs-1").start().await?, site.node("jobs-2").start().await?];
    // The first node acquires every job's lock, and the second node queues for each of them.
    for (waiting, node) in (0..).zip(&nodes) {
        for job in 0..JOBS {
            node.every(format!("job-{job}"), Duration::from_secs(3600), |_| async {});
        }
        let count = async || {
            let locks = node.cluster().held_locks().await.unwrap_or_default();
            locks.iter().filter(|lock| lock.waiting == waiting).count()
        };
        let settled = async {
            while count().await < JOBS {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(PATIENCE, settled)
            .await
            .map_err(|_| "timed out registering all jobs with the old voters")?;
    }
    for node in nodes {
        node.shutdown().await?;
    }
    Ok(())
}

/// Returns whether the lock was held throughout.
async fn upgrade(
    dir: &Path,
    old: &Path,
    is_beta: bool,
    order: [usize; 3],
) -> Result<bool, Box<dyn Error>> {
    let new = env::current_exe()?;
    let old = Site::new(dir, old);
    let new_client = Site::new(dir, &new).subcommand("locks");
    let new_voter = Site::new(dir, &new).subcommand("rolling");
    let registers = Registers::serve(dir)?;
    let granted = async || {
        for name in LOCKS {
            let next = timeout(PATIENCE, registers.next_token(name)).await;
            next.unwrap_or_else(|_| panic!("timed out waiting for a grant of {name}"));
        }
    };
    let mut voters: Vec<_> = old.serve_all(VOTERS).await.map(Some).into();
    if is_beta && order == ORDERS[0] {
        queue_for_all_jobs(&old).await?;
    }
    let clients = [old.serve("client-1").await, new_client.serve("client-2").await];
    let node = old.node("web").start().await?;
    let held = node.lock("held").timeout(PATIENCE).await?;
    granted().await;
    let began = Instant::now();
    for number in order {
        let voter = voters[number].take().expect("each voter is restarted only once");
        voters[number] = Some(restart(&new_voter, voter).await);
        granted().await;
        println!(
            "{order:?}: {} upgraded after {:?}, lock held: {}",
            VOTERS[number],
            began.elapsed(),
            held.is_held()
        );
    }
    let upgraded = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_micros();
    let is_held = held.is_held();

    // The voters now record job runs, using a Raft command that the old voters do not support.
    // Seeing that command tells the next leader that it may also use the new command that raises
    // fencing tokens above the current time.
    let mut restarts = 0;
    let last = loop {
        let voter = &mut voters[restarts % 3];
        *voter = Some(restart(&new_voter, voter.take().expect("a voter")).await);
        granted().await;
        let last = node.lock("last").timeout(PATIENCE).await?;
        if u128::from(last.token().get()) > upgraded {
            break last;
        }
        restarts += 1;
        assert!(restarts < 60, "{order:?}: the voters never used a new command");
    };
    assert!(last.token() > held.token());
    for process in voters.into_iter().flatten().chain(clients) {
        assert!(process.leave().await.success());
    }
    node.shutdown().await?;
    let history = LockHistory::read(dir);
    if let Err(fault) = check_grants(&history.grants) {
        panic!("{order:?}: {fault}");
    }
    println!(
        "{order:?}: {} grants with mutual exclusion and increasing tokens; {} locks were lost",
        history.grants.len(),
        history.lost
    );
    Ok(is_held)
}
