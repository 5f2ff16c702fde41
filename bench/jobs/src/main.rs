//! Background job benchmark: throughput and start latency, with apalis and River in the same run.
//!
//! The benchmark starts Postgres with default settings in a temporary directory, on the loopback
//! interface. Each system under test gets its own database. `--jobs N` and `--turns N` shorten the
//! run.

mod of_apalis;
mod of_nebula;
mod of_river;
mod plain;
mod probe;

use harness::Failure;
use harness::args::Args;
use test_support::postgres::Postgres;

use self::of_apalis::Setting;
use self::of_nebula::EnqueueMode;

/// Caps the batches per apalis run, because with small batches it would take minutes to process all
/// jobs.
const MAX_BATCHES: u64 = 200;

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn ratio_row(what: &str, own: f64, (name, other): (&str, f64)) -> String {
    format!("| {what} | {:.1} ×: {own:.0} /s; {name}: {other:.0} /s |\n", own / other)
}

fn delay_row(what: &str, [p50, p99]: [f64; 2]) -> String {
    format!("| {what}: p50, p99 | {p50:.2} ms, {p99:.2} ms |\n")
}

#[tokio::main]
async fn main() -> Result<(), Failure> {
    let mut args = Args::new(std::env::args().skip(1));
    let jobs: u64 = args.number_option("--jobs", 20_000)?.max(100);
    let turns: usize = args.number_option("--turns", 3)?.max(1);
    args.end()?;
    println!("# Background jobs\n\n{}", harness::machine::provenance()?);
    let mut server = Postgres::create(&[]);
    let port = server.start_on_loopback();
    let mut databases = 0;
    let mut fresh = || {
        // The previous candidate's data must not be flushed or vacuumed while the next one runs.
        server.sql("postgres", &format!("drop database if exists d{databases} with (force)"));
        databases += 1;
        server.database(&format!("d{databases}"));
        server.sql("postgres", "checkpoint");
        format!("postgres://postgres@127.0.0.1:{port}/d{databases}")
    };

    let (mut own, mut adding, mut one_by_one, mut inserts) = (vec![], vec![], vec![], vec![]);
    let (mut wide, mut apalis) = (Vec::new(), Setting::ALL.map(|_| Vec::new()));
    let mut river = Vec::new();
    for _ in 0..turns {
        own.push(of_nebula::throughput(&fresh(), jobs, 256).await?);
        wide.push(of_nebula::throughput(&fresh(), jobs, 1024).await?);
        river.push(of_river::throughput(&fresh(), jobs, 256).await?);
        for (setting, rates) in Setting::ALL.iter().zip(&mut apalis) {
            let jobs = jobs.min(setting.batch as u64 * MAX_BATCHES);
            rates.push(of_apalis::throughput(&fresh(), jobs, *setting).await?);
        }
        adding.push(of_nebula::adding(&fresh(), jobs / 2).await?);
        let [inserted, taken] = plain::rates(&fresh(), jobs / 5).await?;
        inserts.push(inserted);
        one_by_one.push(taken);
    }
    let (own, apalis) = (median(own), apalis.map(median));
    let best_with = |batch| {
        let rates = Setting::ALL.iter().zip(apalis).filter(|(setting, _)| setting.batch == batch);
        ("best apalis setting", rates.map(|(_, rate)| rate).fold(0.0, f64::max))
    };
    let mut rows = vec![
        ratio_row(
            "throughput of one runner, both at a concurrency of 1024",
            median(wide),
            best_with(1024),
        ),
        ratio_row("the same at a concurrency of 256, nebula's default", own, best_with(256)),
        ratio_row("the same, compared with River", own, ("River 0.5", median(river))),
        ratio_row(
            "the same, compared with one transaction per job",
            own,
            ("16 connections", median(one_by_one)),
        ),
        ratio_row("enqueue rate of 16 callers", median(adding), ("`insert`", median(inserts))),
    ];
    let samples = (jobs / 25).max(20);
    for (way, what) in [
        (EnqueueMode::SameNode, "from `add` to the start of the handler"),
        (EnqueueMode::OtherNode, "the same, when another node enqueues"),
        (EnqueueMode::Transaction, "from `commit` to the start of the handler, with `within`"),
    ] {
        rows.push(delay_row(what, of_nebula::delays(&fresh(), samples, way).await?));
    }
    for (absent, what) in [
        (100_000, "from `add`, alongside 1000 slow jobs and 100,000 jobs that no node serves"),
        (10_000, "the same alongside 10,000 such jobs"),
    ] {
        let delays = of_nebula::delays_beside(&fresh(), samples, absent).await?;
        rows.push(delay_row(what, delays));
    }
    let delays = of_apalis::delays(&fresh(), samples).await?;
    rows.push(delay_row("apalis with `LISTEN`, from `push` to the start of the handler", delays));

    println!(
        "Postgres {}. Handlers do nothing. A run lasts from the start of the runner until the \
         results of {jobs} jobs, or of {MAX_BATCHES} apalis batches, are stored. Rates are the \
         median of {turns} rounds. River has a fetch cooldown of 1 ms.\n",
        server.sql("postgres", "show server_version"),
    );
    println!("| what | measured |\n|---|---|\n{}", rows.concat());
    println!("| apalis 1.0 setting | jobs/s |\n|---|---|");
    for (setting, rate) in Setting::ALL.iter().zip(apalis) {
        println!("| {setting} | {rate:.0} |");
    }
    Ok(())
}
