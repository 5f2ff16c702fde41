//! Accepts connections, supervises them, and dispatches their control messages.

pub(crate) mod accept;
pub(crate) mod dispatch;
pub(crate) mod fleet_hook;
pub(crate) mod hidden;
pub(crate) mod hidden_peers;
pub(crate) mod links;
pub(crate) mod referral;
pub(crate) mod upkeep;
