//! Bounds the memory that the fuzz targets allocate: at most 4 n + 64 KiB for n bytes from a peer.

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use stats_alloc::Region;

use crate::inputs::{corpus, mutate, mutations, targets};

use crate::ALLOCATOR;

/// The number of mutated inputs for each target.
const CASES: usize = 256;

#[test]
fn allocated_memory_is_limited_by_the_size_of_the_input() {
    test_support::isolate!();
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    for target in targets() {
        let mut inputs = corpus(target.name);
        inputs.extend((target.samples)());
        for n in 0..CASES {
            let (one, other) = (&inputs[n % inputs.len()], &inputs[(n * 7) % inputs.len()]);
            let tree = mutations().new_tree(&mut runner).unwrap();
            inputs.push(mutate(one, other, &tree.current()));
        }
        // Long inputs whose length fields have their maximum values.
        for byte in [0, 1, 0x7f, 0xff] {
            for prefix in
                [&[][..], &[0xff, 0xff, 0], &[0xff, 0xff, 3], &[0xff, 0xff, 0xff, 0xff, 15]]
            {
                inputs.push([prefix, &vec![byte; 64 << 10]].concat());
            }
        }
        let (times, more) = target.memory;
        for input in &inputs {
            let region = Region::new(ALLOCATOR);
            (target.run)(input);
            let allocated = region.change().bytes_allocated;
            let limit = times * input.len() + more;
            assert!(
                allocated <= limit,
                "{}: allocated {allocated} bytes for {} bytes of input: {:?}",
                target.name,
                input.len(),
                &input[..input.len().min(100)],
            );
        }
    }
}
