//! Converts a status into an axum HTTP response.

use axum_core::body::Body;
use axum_core::response::{IntoResponse, Response};
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderValue, StatusCode};

use super::{IntoStatus as _, Status};

/// The response contains the [public](super::IntoStatus::public) part of the status as JSON. If its
/// data has the key `retry_after`, the header `Retry-After` is set to the same value.
/// Middleware finds the whole status in the extensions of the response.
impl IntoResponse for Status {
    fn into_response(self) -> Response {
        let public = self.public();
        // This cannot fail: it contains strings and numbers only.
        let body = serde_json::to_vec(&public).unwrap_or_default();
        let mut response = Response::new(Body::from(body));
        *response.status_mut() =
            StatusCode::from_u16(public.http()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let retry_after = public.get("retry_after").and_then(|seconds| seconds.parse::<u64>().ok());
        if let Some(seconds) = retry_after {
            headers.insert(RETRY_AFTER, seconds.into());
        }
        response.extensions_mut().insert(self);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn http_response(status: Status) -> (u16, Option<HeaderValue>) {
        let response = status.into_response();
        (response.status().as_u16(), response.headers().get(RETRY_AFTER).cloned())
    }

    #[test]
    fn response_names_no_node_when_a_call_failed() {
        let why = crate::call::error::candidate_report::CandidateReport::new("Stock", "take")
            .node("db-1", "is full");
        let error: crate::call::error::CallError = crate::call::error::CallError::NoProvider(why);
        let status = Status::from(error);
        assert!(status.to_string().contains("db-1"), "{status}");
        let public = status.public();
        assert!(
            !format!("{public:?}").contains("db-1") && public.code() == "service_not_available"
        );
        assert_eq!(http_response(status).0, 503);
    }

    #[test]
    fn response_has_http_code_and_retry_after_of_the_status() {
        assert_eq!(http_response(Status::not_found("There is no user 7")), (404, None));
        let busy = Status::too_many_requests("").with("retry_after", 3);
        assert_eq!(http_response(busy), (429, Some(HeaderValue::from_static("3"))));
        let odd = Status::too_many_requests("").with("retry_after", "soon\r\nx: y");
        assert_eq!(http_response(odd), (429, None));
    }

    #[tokio::test]
    async fn response_withholds_what_is_internal() {
        let status = Status::new("disk_full", 507, "db-1:/var is full").internal();
        let response = status.into_response();
        assert_eq!(response.status(), 500);
        let body = axum::body::to_bytes(response.into_body(), 4096).await.unwrap();
        let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(body["code"], "internal_error");
        assert!(!body.to_string().contains("/var"), "{body}");
    }
}
