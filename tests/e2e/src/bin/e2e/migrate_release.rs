//! Migrates five servers of an earlier release to certificates under load: `migrate_release NODE`.
//!
//! Pass that release's `node` binary. The servers restart as `e2e node`.

use std::error::Error;
use std::{env, fs};

use e2e::{Rollout, Site};
use test_support::TestCa;

const COOKIE: &str = "the secret of the earlier release";

pub fn start(args: &[String]) -> Result<(), Box<dyn Error>> {
    let old = args.first().ok_or("missing argument: the earlier release's `node` binary")?;
    let dir = env::temp_dir().join(format!("migrate-{}", std::process::id()));
    fs::create_dir_all(&dir)?;
    let new = Site::new(&dir, env::current_exe()?).subcommand("node");
    migrate(&Site::new(&dir, old), new);
    // The client writes to the directory until its runtime is dropped. The logs are kept on failure.
    Ok(fs::remove_dir_all(dir)?)
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn migrate(old: &Site, new: Site) {
    let mut cluster = Rollout::start(old, new, COOKIE).await;
    cluster.migrate(COOKIE, &TestCa::new()).await;
    println!("migrated to certificates: {} calls, none failed", cluster.finish().await);
}
