//! Compares the codec with the `postcard` crate: `cargo bench -p nebula-codec --bench postcard`.
//!
//! Prints the time to encode and decode each message. The candidates alternate, and the fastest
//! batch of each counts, so the ratios hold on a busy machine.

mod messages;

use std::hint::black_box;
use std::time::{Duration, Instant};

use nebula_codec::Format;
use nebula_codec::wire::{Wire, decode, encode, encode_to_bytes};

const BATCHES: usize = 200;
const BATCH_TIME: Duration = Duration::from_micros(200);

fn main() {
    // Raises glibc's dynamic mmap threshold, as any long-running process does. Otherwise page
    // faults dominate the large messages.
    drop(black_box(vec![0_u8; 8 << 20]));
    println!("| message | `postcard` crate | nebula | ratio | nebula in CBOR |");
    println!("|---|---:|---:|---:|---:|");
    compare("a struct of five fields", &messages::user(7));
    compare("500 such structs", &messages::users());
    compare("a struct with a `Vec<u8>` of 256 KiB", &messages::file());
    compare("32 `Vec<f32>` of 768", &messages::embeddings());
    compare("5,000 `(i64, f64)`", &messages::series());
    compare("a map of 100 strings", &messages::labels());
    compare("100 prost-like messages", &messages::spans());
}

fn compare<T: Wire + PartialEq>(name: &str, value: &T) {
    let nebula = |format| {
        let bytes = encode_to_bytes(|out| encode(black_box(value), format, out)).unwrap();
        decode(black_box(&bytes), format).unwrap()
    };
    let postcard = || {
        let bytes = postcard::to_vec(black_box(value)).unwrap();
        postcard::from_bytes(black_box(&bytes)).unwrap()
    };
    let candidates: [&dyn Fn() -> T; 3] =
        [&postcard, &|| nebula(Format::Postcard), &|| nebula(Format::Cbor)];
    assert!(candidates.iter().all(|round_trip| round_trip() == *value));
    let mut fastest = candidates.map(|round_trip| time(round_trip, 1));
    for _ in 0..BATCHES {
        for (fastest, round_trip) in fastest.iter_mut().zip(candidates) {
            let count = (BATCH_TIME.div_duration_f64(*fastest) as u32).clamp(1, 10_000);
            *fastest = time(round_trip, count).min(*fastest);
        }
    }
    let [postcard, nebula, cbor] = fastest;
    let ratio = nebula.div_duration_f64(postcard);
    println!("| {name} | {postcard:.1?} | {nebula:.1?} | {ratio:.2} | {cbor:.1?} |");
}

/// Returns the mean time of `count` round trips.
fn time<T>(round_trip: &dyn Fn() -> T, count: u32) -> Duration {
    let start = Instant::now();
    for _ in 0..count {
        black_box(round_trip());
    }
    start.elapsed() / count
}
