//! Opens a connection, with the TLS that its target demands.

use std::error::Error as _;
use std::fmt;
use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use nebula_util::discard::Discard as _;
use tokio_postgres::error::SqlState;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::{CancelToken, Client, Config, Error, NoTls, Socket};

use super::Target;

const CANCEL_IS_OPTIONAL: &str = "the error says that the statement may have been applied";

/// A client, and the future that drives its I/O.
type ClientAndDriver = (Client, BoxFuture<'static, ()>);

/// A type-erased tokio-postgres TLS connector.
pub trait Transport: Send + Sync {
    /// Connects.
    fn open<'a>(&self, config: &'a Config) -> BoxFuture<'a, Result<ClientAndDriver, Error>>;
    /// Asks the server to cancel a statement.
    fn cancel(&self, token: CancelToken) -> BoxFuture<'static, ()>;
}

impl<T> Transport for T
where
    T: MakeTlsConnect<Socket> + Clone + Send + Sync + 'static,
    T::Stream: Send,
    T::TlsConnect: Send,
    <T::TlsConnect as TlsConnect<Socket>>::Future: Send,
{
    fn open<'a>(&self, config: &'a Config) -> BoxFuture<'a, Result<ClientAndDriver, Error>> {
        let tls = self.clone();
        Box::pin(async move {
            let (client, io) = config.connect(tls).await?;
            // Ignore a connection error here, because the next statement reports it.
            Ok((client, io.map(drop).boxed()))
        })
    }

    fn cancel(&self, token: CancelToken) -> BoxFuture<'static, ()> {
        let tls = self.clone();
        Box::pin(async move { token.cancel_query(tls).await.discard(CANCEL_IS_OPTIONAL) })
    }
}

/// A new connection.
pub struct Opened {
    /// The client, which works only while `io` is polled.
    pub client: Client,
    /// Drives the socket.
    pub io: BoxFuture<'static, ()>,
    /// What has opened the connection.
    pub transport: Arc<dyn Transport>,
}

impl Target {
    /// Connects with this password, or else with the target's own. Certificates and the password
    /// file are read each time, so that they can rotate.
    ///
    /// # Errors
    ///
    /// A message that names the server.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future closes the connection.
    pub async fn connect(&self, password: Option<String>) -> Result<Opened, String> {
        let mut config = self.config.clone();
        if let Some(password) = password.or_else(|| self.password_from_file()) {
            config.password(password);
        }

        let transport = self.transport()?;
        let mut opened = transport.open(&config).await;
        if let Some(mode) = self.encryption.fallback
            && opened.as_ref().is_err_and(may_depend_on_tls)
        {
            config.ssl_mode(mode);
            opened = transport.open(&config).await.or(opened);
        }

        let endpoints = &self.endpoints;
        let (client, io) = opened.map_err(|error| match error.as_db_error() {
            Some(rejection) => {
                format!("{endpoints} rejected the connection: {}", rejection.message())
            }
            None => format!("{endpoints}: {}", with_cause(&error)),
        })?;
        Ok(Opened { client, io, transport })
    }

    fn transport(&self) -> Result<Arc<dyn Transport>, String> {
        if let Some(connector) = &self.connector {
            return Ok(Arc::clone(connector));
        }
        #[cfg(feature = "postgres-tls")]
        if let Some(settings) = &self.encryption.built_in {
            return Ok(Arc::new(super::tls::connector(settings)?));
        }
        Ok(Arc::new(NoTls))
    }
}

/// Whether the handshake failed, or `pg_hba.conf` rejected the connection.
fn may_depend_on_tls(error: &Error) -> bool {
    error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION)
        || error.to_string().contains("TLS")
}

/// The message of an error with its cause, which the driver's `Display` omits.
pub fn with_cause(error: &Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(db), _) => db.message().to_owned(),
        (None, Some(cause)) => format!("{error}: {cause}"),
        (None, None) => error.to_string(),
    }
}

impl fmt::Debug for Opened {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Opened").finish_non_exhaustive()
    }
}
