//! `tests/e2e/tests/processes/caches` also scales, freezes, partitions and kills these servers.

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs Postgres"]
fn write_reaches_all_caches() {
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
        assert_eq!(http.put(at).send(value).unwrap().status(), 204);
        assert_eq!([&at_first, &at_second].map(|at| read(at).unwrap()), [value; 2]);
    }

    // A write that bypasses the cache shows that reads do not reach the database.
    eventually("a hit", || {
        let before = read(&at_first)?;
        postgres.sql("shop", "UPDATE flags SET value = value || '!'");
        (read(&at_first)? == before).then_some(())
    });

    first.stop();
    second.stop();
}
