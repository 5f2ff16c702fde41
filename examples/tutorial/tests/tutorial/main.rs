//! Follows the tutorial as a reader would: its pages show all the code, and the real output.
#![cfg(target_os = "linux")]

mod pages;
mod shell;

// The reader's `main.rs` after step 6, whose test thus runs here.
include!("../../steps/5.rs");
include!("../../steps/6.rs");
