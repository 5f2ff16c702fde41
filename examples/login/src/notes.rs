//! Authorization: the handler decides what the user may see.

use nebula::prelude::*;

use crate::user::User;

#[service(global)]
pub trait Notes {
    /// Returns a note of the authenticated user.
    #[api(idempotent)]
    async fn read(&self, cx: &Context, id: u64) -> Result<String, Status>;
}

/// The id, the owner and the text of each note.
const NOTES: [(u64, &str, &str); 2] = [(1, "ada", "Buy tea"), (2, "grace", "Find the moth")];

pub struct Notebook;

impl Notes for Notebook {
    async fn read(&self, cx: &Context, id: u64) -> Result<String, Status> {
        // Fails closed: without the plugin, every call is rejected.
        let user = cx.extension::<User>().ok_or_else(|| Status::unauthorized("log in first"))?;
        // Another user's note is reported as not found, so that callers cannot learn which ids
        // exist.
        let note = NOTES.iter().find(|note| (note.0, note.1) == (id, user.name()));
        let note = note.ok_or_else(|| Status::not_found(format!("note {id} not found")))?;
        Ok(note.2.to_owned())
    }
}
