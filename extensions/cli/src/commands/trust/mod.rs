//! The commands `cookie`, `ca`, `cert` and `revoke`.

mod authority;
mod holders;
pub(crate) mod issue;
mod outcome;
pub(crate) mod policy;
mod request;
pub(crate) mod revoke;

use nebula::extend::settings::Cookie;

use crate::cli::CookieCommand;
use crate::error::{CommandError, CommandResult};
use crate::files::access_error;
use crate::output;

pub(crate) fn cookie(command: &CookieCommand) -> CommandResult {
    match command {
        CookieCommand::New => {
            let random: [u8; 32] = rand::random();
            output::line(&random.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
        }
        CookieCommand::Fingerprint { file } => {
            let cookie =
                Cookie::new(std::fs::read(file).map_err(|error| access_error(file, &error))?);
            output::line(
                &cookie.map_err(|error| CommandError::NotRun(error.to_string()))?.fingerprint(),
            )
        }
    }
}
