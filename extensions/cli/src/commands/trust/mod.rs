//! The commands `cookie`, `ca`, `cert`, `revoke` and `policy`.

mod authority;
mod holders;
pub(crate) mod issue;
mod outcome;
pub(crate) mod policy;
mod request;
pub(crate) mod revoke;

use nebula::extend::settings::Cookie;

use crate::cli::CookieCommand;
use crate::error::{CommandResult, not_run};
use crate::files::access_error;
use crate::output;

pub(crate) fn cookie(command: &CookieCommand) -> CommandResult {
    match command {
        CookieCommand::New => output::line(&output::hex(&rand::random::<[u8; 32]>())),
        CookieCommand::Fingerprint { file } => {
            let secret = std::fs::read(file).map_err(|error| access_error(file, &error))?;
            output::line(&Cookie::new(secret).map_err(not_run)?.fingerprint())
        }
    }
}
