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
use self::message::{Gaps, Message};
use crate::bootstrap::serve::Servable;
use crate::contract::info::MethodInfo;
use crate::contract::info::signature::SignatureKey;
use crate::contract::info::signature::{Signature, spelling};
use crate::contract::payload::args::fit_args;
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
/// - No field may disappear while one with a default appears in the same struct, because nodes take
///   that for a rename, and reject the message.
/// - A field may take a name that the last release has as an alias. Aliases are not recorded in
///   a file without `types`, nor inside `flatten`, `tag` or `untagged`: add `"old -> new"` to the list
///   `intended` in the file.
/// - A field that `skip_serializing_if` omits must keep its default. `None`, booleans, empty
///   values, unit variants and the integers from -1 to 1000 are distinguished.
/// - The fields of a tuple must keep their order.
///
/// # Limits
///
/// Value-dependent incompatibilities are not detected, such as a variant that old nodes do not
/// know, or a number that is too large for them. Nor are two fields that swap their names.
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
        Some(samples) if released.service == name => event.compare(samples, &released.intended),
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
         release requires, and add a second method instead of changing the arguments: see \
         \"Changing a contract\" in the guide. To accept these changes, delete the file and \
         run the test again.",
    );
    Err(report)
}

/// A message that consists of one value.
fn single_value(title: String, samples: Vec<Vec<u8>>, ty: SampledType) -> Message<'static> {
    let read = Box::new(ty.read_message);
    Message { title, samples, types: vec![ty], is_positional: false, read }
}

/// The messages of a method.
struct MethodMessages<'m> {
    arguments: Message<'m>,
    input: Option<Message<'m>>,
    reply: Message<'m>,
}

impl<'m> MethodMessages<'m> {
    fn new(info: &'m MethodInfo, values: &'m dyn TypedPayload) -> Self {
        let title = |part| format!("the {part} of `{}`", info.method_name());
        let [arguments, reply] = values.sampled_types();
        let arguments = arguments.into_iter().zip(info.arguments());
        let arguments = Message {
            title: title("arguments"),
            samples: values.arg_samples(),
            types: arguments.map(|(ty, name)| ty.within(name)).collect(),
            is_positional: true,
            read: Box::new(move |args| {
                let args = fit_args(info, Bytes::copy_from_slice(args));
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
        let messages = MethodMessages::new(info, &*values);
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
        if let Some(reason) = signature_change(method, current) {
            incompatibilities.push(reason);
            continue;
        }
        let messages = MethodMessages::new(current, &*values);
        let intended = &released.intended;
        incompatibilities.extend(messages.arguments.compare(&method.arguments, intended));
        if let Some((input, old)) = messages.input.as_ref().zip(method.input.as_ref()) {
            incompatibilities.extend(input.compare(old, intended));
        }
        incompatibilities.extend(messages.reply.compare(&method.reply, intended));
    }
    incompatibilities
}

/// Why the two releases route no calls to each other, if that is so.
fn signature_change(released: &MethodFile, current: &MethodInfo) -> Option<String> {
    let name = &released.name;
    let Some(old) = released_signature(released) else {
        return Some(format!("the file has an invalid key for `{name}`"));
    };

    let old_keys =
        Vec::from_iter([old.key()].into_iter().chain(old.shorter_keys(released.keys.len() - 1)));
    if old_keys.contains(&current.key()) || current.shorter_keys().any(|key| key == old.key()) {
        return None;
    }
    Some(if Signature::from_key(current.key())?.version == old.version {
        let (before, after) = (&released.signature, current.signature());
        format!("the signature of `{name}` changed from `{before}` to `{after}`")
    } else {
        format!("`{name}` has a different version (`#[api(version = ..)]`)")
    })
}

fn released_signature(method: &MethodFile) -> Option<Signature> {
    const MAX_VERSION: u32 = 1000;

    let key: [u8; 8] = from_hex(method.keys.first()?)?.try_into().ok()?;
    Signature::from_key(key).or_else(|| {
        // 0.1 has written the hash of the signature's text and its version.
        let is_version = |version: &u32| spelling(&method.signature, *version).to_be_bytes() == key;
        let (arguments, reply) = method.signature.split_once("->")?;
        Some(Signature {
            arguments: argument_count(arguments).checked_sub(method.input.is_some().into())?,
            takes_stream: method.input.is_some(),
            returns_stream: reply.contains("Stream<"),
            version: (0..=MAX_VERSION).find(is_version)?,
        })
    })
}

/// Counts the types in a list such as `(u8,Map<K,V>)`.
fn argument_count(list: &str) -> u8 {
    let mut depth = 0;
    let is_separator = |character: &char| {
        depth += i32::from("(<[".contains(*character)) - i32::from(")>]".contains(*character));
        *character == ',' && depth == 1
    };
    let separators = list.chars().filter(is_separator).count();
    if list == "()" { 0 } else { separators.min(8) as u8 + 1 }
}
