//! A tunnel's HTTP handshake: `CONNECT` for a proxy, and an upgrade for the relay (RFC 9110,
//! sections 9.3.6 and 7.8). A reverse proxy can forward the upgrade, so a relay can share its port
//! with web sites.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::io;

use tokio::io::AsyncReadExt;

use super::TunnelId;
use super::stream::ByteStream;
use crate::limits::MAX_HTTP_HEAD_BYTES;
use crate::wire_keys::TUNNEL_ID_HEADER;

const PROTOCOL: &str = "macula/1";
pub(super) const PATH: &str = "/macula";

pub(super) const SWITCHING_PROTOCOLS: &str =
    "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: macula/1\r\n\r\n";
/// The response to any other request, such as a manual test with `curl`.
pub(super) const UPGRADE_REQUIRED: &str = "HTTP/1.1 426 Upgrade Required\r\nConnection: upgrade, close\r\n\
    Upgrade: macula/1\r\nContent-Type: text/plain\r\nContent-Length: 17\r\n\r\nThis is a relay.\n";

/// The response to the health check of a load balancer.
pub(super) const HEALTHY: &str =
    "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";

/// The request that opens the tunnel `id`, or reconnects to it. `authority` is the relay's host.
pub(crate) fn upgrade_request(authority: &str, id: TunnelId) -> String {
    format!(
        "GET {PATH} HTTP/1.1\r\nHost: {authority}\r\nConnection: upgrade\r\nUpgrade: {PROTOCOL}\r\n\
         {TUNNEL_ID_HEADER}: {:032x}\r\n\r\n",
        id.0
    )
}

/// The request that asks a proxy for a TCP connection to `authority`. `credentials` are in Base64.
pub(super) fn connect_request(authority: &str, credentials: Option<&str>) -> String {
    let auth_header = credentials.map(|base64| format!("Proxy-Authorization: Basic {base64}\r\n"));
    let auth_header = auth_header.unwrap_or_default();
    format!("CONNECT {authority} HTTP/1.1\r\nHost: {authority}\r\n{auth_header}\r\n")
}

/// The tunnel id of an upgrade request, or `None` for any other request.
pub(crate) fn requested_tunnel(head: &str) -> Option<TunnelId> {
    let id = u128::from_str_radix(header(head, TUNNEL_ID_HEADER)?, 16).ok()?;
    (upgrades_to(head, PROTOCOL) || is_websocket(head)).then_some(TunnelId(id))
}

pub(super) fn is_websocket(head: &str) -> bool {
    upgrades_to(head, "websocket") && header(head, "Sec-WebSocket-Key").is_some()
}

pub(super) fn is_health_check(head: &str) -> bool {
    head.split_ascii_whitespace().nth(1) == Some("/healthz")
}

fn upgrades_to(head: &str, protocol: &str) -> bool {
    let mut offered = header(head, "Upgrade").unwrap_or_default().split(',');
    offered.any(|offered| offered.trim().eq_ignore_ascii_case(protocol))
}

fn header<'h>(head: &'h str, wanted: &str) -> Option<&'h str> {
    let mut headers = head.lines().skip(1).filter_map(|line| line.split_once(':'));
    headers.find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| value.trim())
}

/// Explains why an upgrade request got this status instead of 101.
pub(super) fn upgrade_error(status: u16) -> io::Error {
    let cause = match status {
        426 => "the ingress does not forward the `Upgrade` and `Connection` headers",
        502..=504 => "the ingress cannot reach the relay",
        _ => "not a relay",
    };
    io::Error::other(format!("{cause} (HTTP status {status})"))
}

/// The status code of a response. `httparse` would reject status lines that a recipient may accept,
/// such as those with tabs (RFC 9112, section 4).
pub(crate) fn status(head: &str) -> Option<u16> {
    head.strip_prefix("HTTP/1.")?.split_ascii_whitespace().nth(1)?.parse().ok()
}

/// Reads the head of a request or response up to the blank line, without reading ahead.
pub(super) async fn read_head(stream: &mut dyn ByteStream) -> io::Result<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\n\r\n") && !head.ends_with(b"\n\n") {
        if head.len() == MAX_HTTP_HEAD_BYTES {
            return Err(io::Error::other("HTTP headers are too long"));
        }
        head.push(stream.read_u8().await?);
    }
    Ok(String::from_utf8_lossy_owned(head))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_names_its_tunnel_when_a_proxy_has_rewritten_it() {
        let request = upgrade_request("relay.example.org:443", TunnelId(0xab));
        assert_eq!(requested_tunnel(&request), Some(TunnelId(0xab)));
        let rewritten = request.to_lowercase().replace("/macula ", "/ ").replace(": ", ":");
        assert_eq!(requested_tunnel(&rewritten), Some(TunnelId(0xab)));
        assert_eq!(requested_tunnel(&request.replace(PROTOCOL, "websocket")), None);
        assert_eq!(requested_tunnel(&request.replace("ab\r", "xy\r")), None);
    }

    #[test]
    fn status_is_read_when_it_has_a_reason_or_none() {
        assert_eq!(status(SWITCHING_PROTOCOLS), Some(101));
        assert_eq!(status("HTTP/1.0 200\n\n"), Some(200));
        assert_eq!(status("SSH-2.0 200\r\n\r\n"), None);
        let (head, body) = UPGRADE_REQUIRED.split_once("\r\n\r\n").unwrap();
        assert!(head.ends_with(&format!("Content-Length: {}", body.len())));
    }

    #[test]
    fn status_is_read_from_an_irregular_status_line() {
        for line in [
            "HTTP/1.1 200",
            "HTTP/1.1 200 ",
            "HTTP/1.1 200 Très bien",
            "HTTP/1.1 200 O\x01K",
            "HTTP/1.1  200  OK",
            "HTTP/1.1\t200\tOK",
            "HTTP/1.2 200 OK",
        ] {
            for end in ["\r\n\r\n", "\n\n"] {
                assert_eq!(status(&format!("{line}{end}")), Some(200), "{line:?} {end:?}");
            }
        }
        assert_eq!(status("HTTP/1.1 2000 OK\r\n\r\n"), Some(2000));
        for head in ["", "HTTP/1.1 200OK\r\n\r\n", "HTTP/2 200\r\n\r\n", "\r\nHTTP/1.1 200\r\n\r\n"]
        {
            assert_eq!(status(head), None, "{head:?}");
        }
    }

    #[test]
    fn status_is_read_despite_many_or_malformed_headers() {
        let many = "A: b\r\n".repeat(500);
        for headers in [many.as_str(), "no colon\r\n", "A : b\r\n folded\r\n", "Ä: \0\n"] {
            let head = format!("HTTP/1.1 407 Login\r\n{headers}\r\n");
            assert_eq!(status(&head), Some(407), "{headers:?}");
        }
    }

    #[tokio::test]
    async fn head_is_read_to_its_end_and_rejected_when_unterminated() {
        let mut stream = io::Cursor::new(format!("{SWITCHING_PROTOCOLS}rest").into_bytes());
        assert_eq!(read_head(&mut stream).await.unwrap(), SWITCHING_PROTOCOLS);
        assert_eq!(stream.position(), SWITCHING_PROTOCOLS.len() as u64);
        let mut endless = io::Cursor::new(vec![b'a'; 2 * MAX_HTTP_HEAD_BYTES]);
        assert!(read_head(&mut endless).await.is_err());
        assert_eq!(endless.position(), MAX_HTTP_HEAD_BYTES as u64);
    }
}
