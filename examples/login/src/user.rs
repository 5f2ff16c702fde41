//! A plugin that turns the gateway's header into a value that handlers can trust.

use nebula::nodes::NodeId;
use nebula::plugin::{Inbound, Plugin, Refusal};
use nebula::{Status, plugin};

pub const USER_HEADER: &str = "user";
pub const TENANT_HEADER: &str = "tenant";

/// The authenticated user. Only [`RequireUser`] can construct one.
pub struct User(String);

impl User {
    pub fn name(&self) -> &str {
        &self.0
    }
}

/// Rejects a call unless it comes from one of the gateways and names a user.
pub struct RequireUser {
    pub gateways: Vec<NodeId>,
}

#[plugin]
impl Plugin for RequireUser {
    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        // Any cluster member can send any header and claim any name, but its node id is
        // authenticated.
        if !call.caller().is_some_and(|caller| self.gateways.contains(&caller.id)) {
            return Err(Refusal::denied("only a gateway may set the user"));
        }
        let Some(name) = call.header(USER_HEADER).map(str::to_owned) else {
            return Err(Refusal::Denied(Status::unauthorized("log in first")));
        };
        call.insert_extension(User(name));
        Ok(())
    }
}
