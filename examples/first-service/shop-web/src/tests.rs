use axum::extract::{Path, State};
use axum::response::IntoResponse as _;
use shop_api::{User, UserError, Users, UsersClient};

use crate::find;

/// A fake that has no users and rejects new users.
struct Empty;

impl Users for Empty {
    async fn add(&self, _: String) -> Result<User, UserError> {
        Err(UserError::Database("the database is read-only".into()))
    }

    async fn find(&self, id: i64) -> Result<User, UserError> {
        Err(UserError::NotFound(id))
    }
}

#[tokio::test]
async fn find_answers_404_when_there_is_no_such_user() {
    let response = find(State(UsersClient::local(Empty)), Path(7)).await.into_response();
    assert_eq!(response.status(), 404);
}
