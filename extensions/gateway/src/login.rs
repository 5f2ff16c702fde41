//! Tells clients how to authenticate: [`Login`].

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::Response;
use axum::routing::get;
use nebula::Error;
use serde_json::{Value, json};

use crate::response::json_response;

/// The path of the protected resource metadata (RFC 9728).
const METADATA_PATH: &str = "/.well-known/oauth-protected-resource";

/// The kind of credentials that a gateway expects, for [`Gateway::login`](crate::Gateway::login).
///
/// ```
/// use nebula_gateway::{Gateway, Login};
///
/// # fn example(node: &nebula::Node) -> nebula::Result<()> {
/// let login = Login::oauth("https://id.example.com", "https://api.example.com", ["orders"])?;
/// let app = Gateway::new(node).expose_tools("Orders", ["find"]).login(login).router();
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Login(Scheme);

#[derive(Clone, Debug)]
enum Scheme {
    Bearer,
    /// A secret in the header with this name.
    ApiKey(String),
    OAuth {
        issuer: String,
        public_url: String,
        scopes: Vec<String>,
    },
}

/// Why a request got 401.
#[derive(Eq, PartialEq)]
enum Credentials {
    Missing,
    Rejected,
}

impl Login {
    /// A token in the header `authorization: Bearer …`, which clients get by other means.
    pub fn bearer() -> Self {
        Self(Scheme::Bearer)
    }

    /// An API key in this header, such as `x-api-key`.
    pub fn header(name: impl Into<String>) -> Self {
        Self(Scheme::ApiKey(name.into()))
    }

    /// A bearer token from the OAuth authorization server `issuer`, with these scopes.
    ///
    /// The gateway serves protected resource metadata (RFC 9728) below
    /// `/.well-known/oauth-protected-resource`, from which MCP hosts start the login. `public_url` is
    /// where clients reach the router, including the path at which it is nested. Tokens for the
    /// tools have the audience `{public_url}/mcp`.
    ///
    /// A nested router serves the metadata below its own path. A client that ignores the challenge
    /// and looks at the root of the host needs a redirect from your app.
    ///
    /// # Errors
    ///
    /// Fails if a URL is not an absolute HTTP or HTTPS URL without a query and a fragment, or if a
    /// scope has a character that RFC 6749 forbids, such as a space.
    pub fn oauth(
        issuer: &str,
        public_url: &str,
        scopes: impl IntoIterator<Item = impl Into<String>>,
    ) -> nebula::Result<Self> {
        check_url("issuer", issuer)?;
        check_url("public URL", public_url)?;
        let scopes: Vec<String> = scopes.into_iter().map(Into::into).collect();
        if let Some(scope) = scopes.iter().find(|scope| !is_quotable(scope)) {
            return Err(Error::msg(format!(
                "invalid OAuth scope {scope:?}: use visible ASCII characters other than quotes and \
                 backslashes, and pass each scope separately"
            )));
        }
        // Clients compare the issuer verbatim, so it keeps a trailing slash.
        let issuer = issuer.to_owned();
        let public_url = public_url.trim_end_matches('/').to_owned();
        Ok(Self(Scheme::OAuth { issuer, public_url, scopes }))
    }

    /// The name and the definition of the OpenAPI security scheme.
    pub(crate) fn security_scheme(&self) -> (&'static str, Value) {
        match &self.0 {
            Scheme::Bearer => ("bearer", json!({ "type": "http", "scheme": "bearer" })),
            Scheme::ApiKey(name) => {
                ("apiKey", json!({ "type": "apiKey", "in": "header", "name": name }))
            }
            // The type `oauth2` would need the issuer's endpoints, which only the issuer knows.
            Scheme::OAuth { issuer, .. } => {
                let text = format!("An OAuth access token from {issuer}");
                ("bearer", json!({ "type": "http", "scheme": "bearer", "description": text }))
            }
        }
    }

    /// The routes of the protected resource metadata: for the HTTP API, and for the tools.
    pub(crate) fn metadata_routes(&self, has_tools: bool) -> Router {
        let Scheme::OAuth { issuer, public_url, scopes } = &self.0 else { return Router::new() };
        let paths = [""].into_iter().chain(has_tools.then_some("/mcp"));
        paths.fold(Router::new(), |router, path| {
            let mut metadata = json!({
                "resource": format!("{public_url}{path}"),
                "authorization_servers": [issuer],
                "bearer_methods_supported": ["header"],
            });
            if !scopes.is_empty() {
                metadata["scopes_supported"] = json!(scopes);
            }
            let metadata = metadata.to_string();
            router.route(
                &format!("{METADATA_PATH}{path}"),
                get(async move || json_response(200, metadata)),
            )
        })
    }

    /// The value of `www-authenticate`, for the protected resource at `path`.
    fn challenge(&self, path: &str, credentials: Credentials) -> String {
        match &self.0 {
            Scheme::Bearer => r#"Bearer realm="api""#.to_owned(),
            // No scheme is registered for API keys, but RFC 9110 requires a challenge.
            Scheme::ApiKey(_) => r#"ApiKey realm="api""#.to_owned(),
            Scheme::OAuth { public_url, scopes, .. } => {
                let mut text =
                    format!(r#"Bearer resource_metadata="{public_url}{METADATA_PATH}{path}""#);
                if !scopes.is_empty() {
                    text += &format!(r#", scope="{}""#, scopes.join(" "));
                }
                if credentials == Credentials::Rejected {
                    text += r#", error="invalid_token""#;
                }
                text
            }
        }
    }
}

/// Whether a word can stand between the quotes of a header parameter without escapes.
fn is_quotable(word: &str) -> bool {
    !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"\\".contains(&byte))
}

fn check_url(label: &str, url: &str) -> nebula::Result<()> {
    let is_absolute = |uri: Uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.host().is_some_and(|host| !host.is_empty())
    };
    if is_quotable(url) && !url.contains(['?', '#']) && url.parse().is_ok_and(is_absolute) {
        return Ok(());
    }
    Err(Error::msg(format!(
        "invalid OAuth {label} {url:?}: use an absolute URL without a query, such as `https://example.com`"
    )))
}

/// Adds the challenge to a 401 response, whether it comes from `caller`, a plugin or a method.
pub(crate) async fn challenge(
    State(login): State<Arc<Login>>,
    request: Request,
    next: Next,
) -> Response {
    let path = if request.uri().path() == "/mcp" { "/mcp" } else { "" };
    let has_token = request.headers().contains_key(AUTHORIZATION);
    let credentials = if has_token { Credentials::Rejected } else { Credentials::Missing };

    let mut response = next.run(request).await;
    if response.status() == StatusCode::UNAUTHORIZED
        && let Ok(challenge) = HeaderValue::try_from(login.challenge(path, credentials))
    {
        response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
    }
    response
}
