//! The records of the soak test, and the rules that judge them. `e2e soak` runs the test.

pub mod explain;
pub mod growth;
pub mod layout;
pub mod records;

pub type Error = Box<dyn std::error::Error + Send + Sync>;
pub type Result<T, E = Error> = std::result::Result<T, E>;
