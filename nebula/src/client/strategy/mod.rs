//! State machines that decide on replies and failures of a call. They are plain values without
//! clocks.

pub(crate) mod fanout;
pub(crate) mod retry;
pub(crate) mod threshold;

#[cfg(test)]
mod tests;
