#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| fuzz::run(nebula::__fuzz::TARGETS, "keys", bytes));
