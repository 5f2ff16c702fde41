//! Attributes: docs, `#[cfg]` on every item, `#[deprecated]`, and the options recorded in the
//! `ServiceInfo`.

#![deny(warnings)]

use std::time::Duration;

use nebula::__private::Service as _;
use nebula::call::Stragglers;
use nebula::prelude::*;

#[service(
    global,
    name = "attributes",
    version = "1.2.0",
    on = "&db !@backup",
    stragglers = "cancel",
    max_extensions = 1000
)]
#[allow(dead_code)]
trait Attributes {
    /// Always removed by `cfg`.
    #[cfg(doctest)]
    #[api(idempotent)]
    async fn gone(&self, of: NoSuchType) -> NoSuchType;

    /// Always kept by `cfg`.
    #[cfg(not(doctest))]
    #[api(idempotent, timeout = "1500ms", max_concurrent = 64, queue = 256, on = "@db-1", spawn)]
    async fn there(&self) -> u8;

    #[deprecated]
    #[must_use = "it has no other effect"]
    #[api(stragglers = "finish", max_extensions = 0, name = "modern", version = 2)]
    async fn old(&self) -> u8;

    /// Private to the implementation.
    fn helper(&self) -> u8 {
        7
    }

    async fn private(&self, text: &str) -> usize;
}

struct Everything;
impl Attributes for Everything {
    async fn there(&self) -> u8 {
        self.helper()
    }

    async fn old(&self) -> u8 {
        self.private("old").await as u8
    }

    async fn private(&self, text: &str) -> usize {
        text.len()
    }
}

#[tokio::test]
async fn method_removed_by_cfg_does_not_shift_the_others() {
    let client = AttributesClient::local(Everything);
    assert_eq!(client.there().await.unwrap(), 7);
    #[allow(deprecated)]
    let old = client.old().await.unwrap();
    assert_eq!(old, 3);
}

#[test]
fn service_info_contains_the_options_of_the_attributes() {
    let info = AttributesClient::INFO;
    assert_eq!(info.service_name(), "attributes");
    assert!(info.is_global());
    assert_eq!((info.version_text(), info.selector()), (Some("1.2.0"), Some("&db !@backup")));
    assert_eq!(info.methods().len(), 2);
    assert_eq!((info.stragglers(), info.extensions()), (Some(Stragglers::Cancel), Some(1000)));

    let [there, old] = info.methods() else { panic!("expected two methods") };
    assert!(there.is_idempotent() && there.is_spawned());
    assert_eq!(there.default_timeout(), Some(Duration::from_millis(1500)));
    assert_eq!((there.concurrency(), there.queue_len()), (Some(64), Some(256)));
    assert_eq!(there.selector(), Some("@db-1"));
    assert_eq!((there.stragglers(), there.extensions()), (None, None));

    assert_eq!((old.method_name(), old.extensions()), ("modern", Some(0)));
    assert_eq!(old.stragglers(), Some(Stragglers::Finish));
    assert_eq!(old.key(), nebula::__private::MethodInfo::new("", "", "").version(2).key());
}
