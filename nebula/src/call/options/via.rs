//! Loop detection for casts that cross bridges.
//!
//! A *bridge* forwards calls between clusters, and a *cast* is a call whose sender does not wait
//! for the result. The `nebula-via` header lists the clusters that a call has visited, and nested
//! calls inherit it. Bridges deny a call to a cluster on that list.
//!
//! A handler may legitimately answer its caller with a cast, which goes back to a listed cluster.
//! So a cast starts a new list, and records that *restart* in [`CastRestarts`], as a hash
//! of its method. A chain of casts may restart only a few times for each method. After that it
//! keeps its list, and bridges deny the loop.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use macula::rpc::Headers;
use nebula_util::fnv;

use crate::contract::fields::CastRestarts;
use crate::contract::wire_keys::VIA_HEADER;

/// Enough for a request, its reply and an acknowledgement through one method. Each further restart
/// multiplies the work of a loop that fans out.
const MAX_RESTARTS_PER_METHOD: usize = 2;

/// Starts a new list of visited clusters for a cast to this method, unless the cast is in a loop.
pub(crate) fn restart_for_cast(headers: &mut Headers, service: &str, method: &str) {
    if headers.get(VIA_HEADER).is_none() {
        return;
    }

    // A loop calls one method under the names of several clusters.
    let service = service.split_once('@').map_or(service, |(service, _cluster)| service);
    let entry = fnv::method_id(service, method) as u32;
    let CastRestarts(mut restarts) = headers.field().unwrap_or_default();
    let repeats = restarts.iter().filter(|restart| **restart == entry).count();
    // A full record keeps the list too, because an unrecorded restart could repeat forever.
    if repeats >= MAX_RESTARTS_PER_METHOD || restarts.len() >= CastRestarts::MAX {
        return;
    }

    restarts.push(entry);
    headers.set_field(&CastRestarts(restarts));
    headers.remove(VIA_HEADER);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a handler that was called through a bridge casts with a new list.
    fn restarts(headers: &mut Headers, names: (&str, &str)) -> bool {
        headers.insert(VIA_HEADER, "eu").unwrap();
        restart_for_cast(headers, names.0, names.1);
        headers.get(VIA_HEADER).is_none()
    }

    #[test]
    fn each_method_restarts_the_list_twice_under_any_cluster_name() {
        let mut headers = Headers::new();
        assert!(restarts(&mut headers, ("Pages@eu", "purge")));
        assert!(restarts(&mut headers, ("Pages@us", "purge")));
        assert!(!restarts(&mut headers, ("Pages", "purge")));
        assert!(restarts(&mut headers, ("Pages", "purged")));
    }

    #[test]
    fn chain_of_distinct_methods_keeps_its_list_once_the_record_is_full() {
        let mut headers = Headers::new();
        let chain =
            (0..1000).take_while(|step| restarts(&mut headers, ("Saga", &step.to_string())));
        assert_eq!(chain.count(), 113);
    }

    #[test]
    fn cast_that_has_crossed_no_bridge_gets_no_header() {
        let mut headers = Headers::new();
        restart_for_cast(&mut headers, "Pages", "purge");
        assert!(headers.is_blank());
    }
}
