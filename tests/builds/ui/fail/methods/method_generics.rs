use nebula::prelude::*;

#[service(transparent)]
trait Users {
    #[api]
    async fn put<T>(&self, value: &T) -> nebula::Result<Option<T>>
    where
        T: serde::Serialize + Sync;
}

async fn calls_add_no_errors(users: UsersClient) -> nebula::Result<()> {
    users.put::<u8>(&1).await?;
    Users::put(&users, &1).await.map(drop)
}

fn main() {}
