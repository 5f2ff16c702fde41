//! Path normalization (RFC 3986, section 6.2.2), since routes are compared byte by byte.
//!
//! Normalization happens in the server rather than the router, so that every layer of an app, such
//! as path-based authorization, sees the path that is routed.

use axum::http::Uri;

/// Decodes percent-encoded letters, digits and `-._~`, and uppercases the remaining escapes.
pub(super) fn normalize(uri: &mut Uri) {
    if uri.path().contains('%')
        && let Some(normal) = normalized(uri)
    {
        *uri = normal;
    }
}

/// `None` if the path has a `%` that is not a valid escape.
fn normalized(uri: &Uri) -> Option<Uri> {
    let mut pieces = uri.path().split('%');
    let mut target = pieces.next()?.to_owned();
    for piece in pieces {
        let (hex, rest) = piece.split_at_checked(2)?;
        let byte = hex.chars().try_fold(0, |byte, digit| Some(byte * 16 + digit.to_digit(16)?))?;
        match char::from_u32(byte)? {
            unreserved if unreserved.is_ascii_alphanumeric() || "-._~".contains(unreserved) => {
                target.push(unreserved)
            }
            _ => target.push_str(&format!("%{byte:02X}")),
        }
        target.push_str(rest);
    }
    target.extend(uri.query().into_iter().flat_map(|query| ["?", query]));
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(target.parse().ok()?);
    Uri::from_parts(parts).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unreserved_characters_are_decoded() {
        for (written, normal) in [
            ("/%53hop/a%2db%7E?key=%61%26", "/Shop/a-b~?key=%61%26"),
            ("http://shop.example/%61", "http://shop.example/a"),
            ("/k%c3%a4se/a%2fb%3F", "/k%C3%A4se/a%2Fb%3F"),
            // Nothing is decoded twice.
            ("/%2561", "/%2561"),
            ("/%%36%31", "/%%36%31"),
            ("/%61%+1", "/%61%+1"),
            ("/%61%6", "/%61%6"),
        ] {
            let mut uri = written.parse().unwrap();
            normalize(&mut uri);
            assert_eq!(uri.to_string(), normal);
        }
    }
}
