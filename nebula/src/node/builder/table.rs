//! Builds the table of services of a node and checks for conflicts.

use std::sync::Arc;

use macula::sorted::SortedMap;

use crate::error::Error;
use crate::error::Result;
use crate::service::info::ServiceInfo;
use crate::service::serve::Dispatch;
use crate::service::served::ServedService;

/// Returns the services by name, or an error if two have the same name.
pub(super) fn table(
    services: Vec<Arc<dyn Dispatch>>,
    node: &str,
) -> Result<SortedMap<&'static str, Arc<ServedService>>> {
    let mut table = SortedMap::new();
    for service in services {
        let info = service.info();
        check_ids(info)?;
        if table.insert(info.service_name(), ServedService::new(service)).is_some() {
            return Err(Error::msg(format!(
                "two services named `{}` on one node, `{node}`: serve one of them elsewhere, \
                 name it apart with `#[service(name = \"…\")]`, or serve another instance of one \
                 contract by `.service(Service::new(..).name(\"…\"))`",
                info.service_name(),
            )));
        }
    }
    Ok(table)
}

/// Returns an error if two methods of a service have the same wire id.
fn check_ids(info: &'static ServiceInfo) -> Result<()> {
    let mut seen = SortedMap::new();
    for method in info.methods() {
        if let Some(other) = seen.insert(method.wire_id(), method.method_name()) {
            return Err(Error::msg(format!(
                "the methods `{other}` and `{}` of `{}` have one wire id: name one of them apart \
                 with `#[api(name = \"…\")]`",
                method.method_name(),
                info.service_name(),
            )));
        }
    }
    Ok(())
}
