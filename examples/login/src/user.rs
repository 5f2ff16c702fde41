//! The plugin turns the header of a gateway into a value that handlers can trust.

use nebula::plugin::{Inbound, Plugin, Refusal};
use nebula::{NodeId, Status, plugin};

pub const USER_HEADER: &str = "user";

/// The user who has logged in. Only [`RequireUser`] can make one.
pub struct User(String);

impl User {
    pub fn name(&self) -> &str {
        &self.0
    }
}

/// Refuses all calls but those in which one of the gateways names a user.
pub struct RequireUser {
    pub gateways: Vec<NodeId>,
}

#[plugin]
impl Plugin for RequireUser {
    fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
        // Each member of the cluster can send any header, and take any name. Its id is verified.
        if !call.caller().is_some_and(|caller| self.gateways.contains(&caller.id)) {
            return Err(Refusal::denied("Only a gateway may name a user"));
        }
        let Some(name) = call.header(USER_HEADER).map(str::to_owned) else {
            return Err(Refusal::Denied(Status::unauthorized("Log in first")));
        };
        call.leave(User(name));
        Ok(())
    }
}
