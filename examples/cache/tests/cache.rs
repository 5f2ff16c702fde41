//! `tests/e2e/tests/processes/caches` also scales, freezes, partitions and kills these servers.

use std::convert::Infallible;

use cache::entries::{Entries, Value};

async fn loaded(value: &str) -> Result<Value, Infallible> {
    Ok(Some(value.to_owned()))
}

#[tokio::test]
async fn value_that_was_loading_during_its_invalidation_is_not_cached() {
    let invalidations: [fn(&Entries); 2] = [|entries| entries.remove("beta"), Entries::clear];
    for invalidate in invalidations {
        let entries = Entries::default();
        let slow_load = async {
            let value = loaded("old").await;
            invalidate(&entries);
            value
        };
        assert_eq!(entries.get_or_load("beta", slow_load).await, loaded("old").await);
        assert_eq!(entries.get_or_load("beta", loaded("new")).await, loaded("new").await);
        assert_eq!(entries.get_or_load("beta", loaded("unused")).await, loaded("new").await);
    }
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs Postgres"]
fn write_reaches_all_caches_even_if_its_writer_crashes() {
    use test_support::postgres::Postgres;
    use test_support::process::{Process, eventually, program};

    let (home, postgres) = (tempfile::tempdir().unwrap(), Postgres::for_test());
    let url = postgres.database("shop");
    let start = || {
        let mut command = program(env!("CARGO_BIN_EXE_cache"), home.path());
        let server = Process::start(command.env("DATABASE_URL", &url).env("HTTP", "127.0.0.1:0"));
        let flag = format!("{}/flags/beta", server.wait_for("listening at "));
        (server, flag)
    };
    let [(mut first, at_first), (mut second, at_second)] = [start(), start()];
    let http = ureq::Agent::new_with_config(ureq::Agent::config_builder().proxy(None).build());
    let read = |at: &String| http.get(at).call().ok()?.body_mut().read_to_string().ok();

    for (value, at) in [("on", &at_first), ("off", &at_second), ("on", &at_first)] {
        let is_complete = || http.put(at).send(value).unwrap().status() == 204;
        eventually("a complete write", || is_complete().then_some(()));
        assert_eq!([&at_first, &at_second].map(|at| read(at).unwrap()), [value; 2]);
    }

    // What a writer leaves behind if it crashes after its commit.
    let crashed_write =
        "UPDATE flags SET value = 'half', version = version + 1, pending_since = now()";
    postgres.sql("shop", crashed_write);
    let pending = || postgres.sql("shop", "SELECT name FROM flags WHERE pending_since IS NOT NULL");
    eventually("the retry", || pending().trim().is_empty().then_some(()));
    assert_eq!([&at_first, &at_second].map(|at| read(at).unwrap()), ["half"; 2]);

    first.stop();
    second.stop();
}
