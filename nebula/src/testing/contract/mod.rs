//! A test for applications that compares the current contract with that of the last release.

mod fields;
mod file;
mod losses;
mod message;
mod tree;

use std::fmt::Write as _;
use std::path::Path;

use bytes::Bytes;
use nebula_codec::shape::samples_of;
use nebula_util::discard::Discard as _;

use self::file::{ContractFile, MethodFile, from_hex};
use self::losses::FieldChangeRules;
use self::message::{Gaps, Message};
use crate::bootstrap::serve::Servable;
use crate::contract::info::MethodInfo;
use crate::contract::info::method::SignatureKey;
use crate::contract::payload::args::complete_args;
use crate::contract::payload::codec::CallCodec;
use crate::contract::payload::sampled::SampledType;
use crate::contract::payload::values::TypedPayload;
#[cfg(feature = "events")]
use crate::events::Event;
use crate::serve::dispatch::Dispatch;

/// Checks that a service is compatible with the clients and servers of the last release, whose
/// contract is in the file at `path` (relative to the package, as in any test). Keep the file in
/// the repository of the service.
///
/// If the file does not exist, it is written, and the test fails once with a message. After a
/// release, or to accept a breaking change, delete the file and run the test again.
///
/// `service` is an implementation, or for a keyed service `Service::keyed(load)`. None of its code
/// runs.
///
/// The file contains samples of all arguments, replies, errors and stream items. At any depth:
///
/// - The current types must be able to read the samples, and must still send each field that the
///   last release requires.
/// - No field may disappear while one with a default appears in the same struct, because a renamed
///   field would lose its value. If the two are unrelated, add `"old -> new"` to the list
///   `intended` in the file.
/// - A field may take a name that the last release has as an alias. Aliases are not recorded in
///   a file without `types`, nor inside `flatten`, `tag` or `untagged`: list such a rename under
///   `intended`.
/// - With `deny_dropped_fields`, no change may cause that option to reject a message.
/// - A field that `skip_serializing_if` omits must keep its default. `None`, booleans, empty
///   values, unit variants and the integers from -1 to 1000 are distinguished.
///
/// `intended` affects only this check: running nodes still warn of the dropped field.
///
/// # Limits
///
/// Value-dependent incompatibilities are not detected, such as a variant that old nodes do not
/// know, or a number that is too large for them. Nor are two fields that swap their names, or a
/// new field that only `deny_dropped_fields = "strict"` rejects.
///
/// serde does not reveal a field with `skip_serializing_if` in or beside `flatten`, so its changes
/// are not detected either. The first run names the messages that use `flatten`.
///
/// Only the parts that have samples are compared; the first run names the incomplete messages.
/// `flatten`, `tag`, `untagged` and `serde_json::Value` need nebula's feature `json`. A type that
/// rejects all samples also needs an example from [`with_schema`](crate::contract::codec::with_schema).
///
/// ```no_run
/// # use nebula::prelude::*;
/// # #[service(global)]
/// # pub trait Users {
/// #     #[api(idempotent)]
/// #     async fn find(&self, id: u64) -> Option<String>;
/// # }
/// # struct Store;
/// # impl Users for Store {
/// #     async fn find(&self, id: u64) -> Option<String> { None }
/// # }
/// #[test]
/// fn users_talk_to_the_last_release() {
///     nebula::testing::assert_contract(Store, "contracts/users.toml");
/// }
/// ```
///
/// # Panics
///
/// If the contracts are incompatible, with a line for each reason. Also if there was no file, or it
/// cannot be read.
#[track_caller]
pub fn assert_contract<S: 'static>(service: impl Servable<S>, path: impl AsRef<Path>) {
    let service = service.into_service();
    let Some(service) = service.implementation() else {
        panic!("cannot check a service from `Service::build`; pass a value of its implementation");
    };
    let name = service.info().service_name();
    let describe = |gaps: &mut _| describe(service, gaps);
    if let Err(reason) = check(name, path.as_ref(), describe, |released| compare(released, service))
    {
        panic!("{reason}");
    }
}

/// Like [`assert_contract`], for the publishers and subscribers of an event type. Each event type
/// has its own file.
///
/// ```no_run
/// #[nebula::event]
/// #[derive(serde::Deserialize, serde::Serialize)]
/// struct Shipped {
///     order: u64,
/// }
///
/// nebula::testing::assert_event_contract::<Shipped>("contracts/shipped.toml");
/// ```
///
/// # Panics
///
/// As `assert_contract` does.
#[cfg(feature = "events")]
#[track_caller]
pub fn assert_event_contract<E: Event>(path: impl AsRef<Path>) {
    let name = E::INFO.service();
    let event = single_value("the event".to_owned(), samples_of::<E>(), SampledType::new::<E>());
    let describe = |gaps: &mut _| {
        let mut file = ContractFile::new(&name, true);
        file.event = Some(event.describe(gaps));
        file
    };
    let compare = |released: &ContractFile| match &released.event {
        Some(samples) if released.service == name => {
            let denies_dropped_fields = E::INFO.deny_dropped_fields;
            event.compare(
                samples,
                FieldChangeRules { intended: &released.intended, denies_dropped_fields },
            )
        }
        _ => vec![format!("the name or the version has changed from `{}`", released.service)],
    };
    if let Err(reason) = check(&name, path.as_ref(), describe, compare) {
        panic!("{reason}");
    }
}

fn check(
    name: &str,
    path: &Path,
    describe: impl FnOnce(&mut Gaps) -> ContractFile,
    compare: impl FnOnce(&ContractFile) -> Vec<String>,
) -> Result<(), String> {
    let file = path.display();
    let Some(released) = ContractFile::load(path)? else {
        let mut gaps = Gaps::default();
        describe(&mut gaps).save(path)?;
        return Err(format!(
            "no contract of `{name}` to compare with, so the current one was written to \
             {file}; add that file to the repository and run the test again{gaps}"
        ));
    };
    let incompatibilities = compare(&released);
    if incompatibilities.is_empty() {
        return Ok(());
    }
    let mut report = format!("service `{name}` is incompatible with the release in {file}:\n");
    for reason in incompatibilities {
        writeln!(report, "  - {reason}").discard("writing to a string cannot fail");
    }
    report.push_str(
        "Give new fields a default (`#[serde(default)]`), keep the fields that the old \
         release requires, and add a second method instead of changing a signature: see \
         \"Changing a contract\" in the guide. To accept these changes, delete the file and \
         run the test again.",
    );
    Err(report)
}

/// A message that consists of one value.
fn single_value(title: String, samples: Vec<Vec<u8>>, ty: SampledType) -> Message<'static> {
    let round_trip = ty.round_trip;
    let read = Box::new(move |bytes: &[u8]| round_trip(bytes).map(drop));
    Message { title, samples, types: vec![ty], is_positional: false, read }
}

/// The messages of a method.
struct MethodMessages<'m> {
    arguments: Message<'m>,
    input: Option<Message<'m>>,
    reply: Message<'m>,
}

impl<'m> MethodMessages<'m> {
    /// `key` is the signature key of the callers, which may omit trailing arguments.
    fn new(info: &'m MethodInfo, values: &'m dyn TypedPayload, key: [u8; 8]) -> Self {
        let title = |part| format!("the {part} of `{}`", info.method_name());
        let [arguments, reply] = values.sampled_types();
        let arguments = arguments.into_iter().zip(info.arguments());
        let arguments = Message {
            title: title("arguments"),
            samples: values.arg_samples(),
            types: arguments.map(|(ty, name)| ty.within(name)).collect(),
            is_positional: true,
            read: Box::new(move |args| {
                let args = complete_args(info, key, CallCodec::Cbor, Bytes::copy_from_slice(args))?;
                values.empty().read_args(CallCodec::Cbor, &args)
            }),
        };
        let input =
            values.input_samples().map(|(items, ty)| single_value(title("stream"), items, ty));
        let reply = Message {
            title: title("reply"),
            samples: values.reply_samples(),
            types: reply,
            is_positional: false,
            read: Box::new(|reply| values.empty().read_reply(CallCodec::Cbor, reply)),
        };
        Self { arguments, input, reply }
    }
}

fn describe(service: &dyn Dispatch, gaps: &mut Gaps) -> ContractFile {
    let mut file = ContractFile::new(service.info().service_name(), service.info().is_global());
    for info in service.info().methods() {
        let Ok(values) = service.empty_values(info.position()) else { continue };
        let messages = MethodMessages::new(info, &*values, info.key());
        file.methods.push(MethodFile {
            name: info.method_name().to_owned(),
            signature: info.signature().to_owned(),
            keys: keys(info),
            arguments: messages.arguments.describe(gaps),
            input: messages.input.as_ref().map(|input| input.describe(gaps)),
            reply: messages.reply.describe(gaps),
        });
    }
    file
}

fn keys(info: &MethodInfo) -> Vec<String> {
    let keys = [info.key()].into_iter().chain(info.shorter_keys());
    keys.map(|key| SignatureKey::from_bytes(key).to_string()).collect()
}

/// Lists the reasons why nodes of the last release and current nodes cannot call each other.
fn compare(released: &ContractFile, service: &dyn Dispatch) -> Vec<String> {
    let info = service.info();
    let mut incompatibilities = Vec::new();
    if released.service != info.service_name() {
        incompatibilities.push(format!("the service was renamed from `{}`", released.service));
    }
    if released.global && !info.is_global() {
        incompatibilities.push(
            "the service is no longer `#[service(global)]`, so other nodes cannot find it"
                .to_owned(),
        );
    }
    for method in &released.methods {
        let name = &method.name;
        let current = info.methods().iter().find(|current| current.method_name() == name);
        let values = current.and_then(|current| service.empty_values(current.position()).ok());
        let Some((current, values)) = current.zip(values) else {
            incompatibilities.push(format!("`{name}` was removed"));
            continue;
        };
        if !keys(current).iter().any(|key| method.keys.contains(key)) {
            let signature = current.signature();
            let released = &method.signature;
            incompatibilities.push(if signature == released {
                format!("`{name}` has a different version (`#[api(version = ..)]`)")
            } else {
                format!("the signature of `{name}` changed from `{released}` to `{signature}`")
            });
            continue;
        }
        let key = method.keys.first().and_then(|key| from_hex(key)?.try_into().ok());
        let messages = MethodMessages::new(current, &*values, key.unwrap_or_default());
        let denies_dropped_fields = current.denies_dropped_fields();
        let rules = FieldChangeRules { intended: &released.intended, denies_dropped_fields };
        incompatibilities.extend(messages.arguments.compare(&method.arguments, rules));
        if let Some((input, old)) = messages.input.as_ref().zip(method.input.as_ref()) {
            incompatibilities.extend(input.compare(old, rules));
        }
        incompatibilities.extend(messages.reply.compare(&method.reply, rules));
    }
    incompatibilities
}
