//! A test for applications that compares the current contract with that of the last release.

mod file;
mod tree;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use bytes::Bytes;
use nebula_codec::wire::Malformed;

use self::file::{ContractFile, MethodFile, Samples};
use self::tree::{CborTree, FieldPaths};
use crate::contract::MethodInfo;
use crate::contract::method::SignatureKey;
use crate::payload::args::complete_args;
use crate::payload::codec::CallCodec;
use crate::payload::values::TypedPayload;
use crate::service::input::{DispatchResult, Input};
use crate::service::serve::{Dispatch, Serve};

/// Checks that a service is compatible with the clients and servers of the last release, whose
/// contract is in the file at `path` (relative to the package, as in any test). Keep the file in
/// the repository of the service.
///
/// If the file does not exist, it is written, and the test fails once with a message. After a
/// release, or to accept a breaking change, delete the file and run the test again.
///
/// The file contains samples of all arguments and replies. The current types must be able to read
/// them, and must still send each field that the last release requires. Value-dependent
/// incompatibilities are not detected, such as a variant that old nodes do not know, or a number
/// that is too large for them. If the `samples` of a method are empty, no values of its types could
/// be generated, and only its signature is compared.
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
pub fn assert_contract<S: 'static>(service: impl Serve<S>, path: impl AsRef<Path>) {
    if let Err(reason) = check(service, path.as_ref()) {
        panic!("{reason}");
    }
}

fn check<S: 'static>(service: impl Serve<S>, path: &Path) -> Result<(), String> {
    let service = service.erase();
    let (name, file) = (service.info().service_name(), path.display());
    let Some(last) = ContractFile::load(path)? else {
        let methods = service.info().methods().iter().filter_map(|info| describe(&*service, info));
        ContractFile::new(service.info(), methods.collect()).save(path)?;
        return Err(format!(
            "no contract of `{name}` to compare with, so the current one was written to \
             {file}; add that file to the repository and run the test again"
        ));
    };
    let breaks = compare(&last, &*service);
    if breaks.is_empty() {
        return Ok(());
    }
    let mut report = format!("service `{name}` is incompatible with the release in {file}:\n");
    for reason in breaks {
        let _ = writeln!(report, "  - {reason}");
    }
    report.push_str(
        "Give new fields a default (`#[serde(default)]`), keep the fields that the old \
         release requires, and add a second method instead of changing a signature: see \
         \"Changing a contract\" in the guide. To accept these changes, delete the file and \
         run the test again.",
    );
    Err(report)
}

/// Reads arguments or a reply of a method.
type SampleReadFn<'f> = dyn Fn(&mut dyn TypedPayload, &[u8]) -> Result<(), Malformed> + 'f;

fn read_args(values: &mut dyn TypedPayload, bytes: &[u8]) -> Result<(), Malformed> {
    values.read_args(CallCodec::Cbor, bytes)
}

fn read_reply(values: &mut dyn TypedPayload, bytes: &[u8]) -> Result<(), Malformed> {
    values.read_reply(CallCodec::Cbor, bytes)
}

fn read_input(values: &mut dyn TypedPayload, bytes: &[u8]) -> Result<(), Malformed> {
    values.read_input_sample(bytes)
}

/// Describes a method; `None` if the service does not have it.
fn describe(service: &dyn Dispatch, info: &MethodInfo) -> Option<MethodFile> {
    let values = values(service, info)?;
    Some(MethodFile {
        name: info.method_name().to_owned(),
        signature: info.signature().to_owned(),
        keys: keys(info),
        arguments: samples(&*values, values.arg_samples(), &read_args),
        input: values.input_samples().map(|items| samples(&*values, items, &read_input)),
        reply: samples(&*values, values.reply_samples(), &read_reply),
    })
}

/// Returns an empty typed payload for a method.
fn values(service: &dyn Dispatch, info: &MethodInfo) -> Option<Box<dyn TypedPayload>> {
    match service.dispatch(info.position(), &mut Input::make_values()).0 {
        DispatchResult::Values(values) => Some(values),
        _ => None,
    }
}

fn keys(info: &MethodInfo) -> Vec<String> {
    let keys = [info.key()].into_iter().chain(info.shorter_keys());
    keys.map(|key| SignatureKey::from_bytes(key).to_string()).collect()
}

fn samples(
    values: &dyn TypedPayload,
    mut samples: Vec<Vec<u8>>,
    read: &SampleReadFn<'_>,
) -> Samples {
    samples.sort();
    samples.dedup();
    let (mut needs, mut closed) = (BTreeSet::new(), BTreeSet::new());
    for sample in &samples {
        let Some(tree) = CborTree::take(&mut &sample[..]) else { continue };
        tree.for_each_removed_entry(|path, without| {
            let read = read(&mut *values.empty(), without);
            if read.is_err_and(|error| error.is_other_type()) {
                needs.insert(path);
            }
        });
        tree.for_each_added_entry(|path, more| {
            // Matches serde's error message. Variants and arguments reject additional entries for
            // other reasons.
            let refused = read(&mut *values.empty(), more).err();
            if refused.is_some_and(|error| error.to_string().contains("unknown field")) {
                closed.insert(path);
            }
        });
    }
    let samples = samples.iter().map(|sample| to_hex(sample)).collect();
    let [needs, closed] = [needs, closed].map(|paths| paths.into_iter().collect());
    Samples { needs, closed, samples }
}

/// Lists the reasons why nodes of the release `last` and current nodes cannot call each other.
fn compare(last: &ContractFile, service: &dyn Dispatch) -> Vec<String> {
    let (info, mut breaks) = (service.info(), Vec::new());
    if last.service != info.service_name() {
        breaks.push(format!("the service was renamed from `{}`", last.service));
    }
    if last.global && !info.is_global() {
        breaks.push(
            "the service is no longer `#[service(global)]`, so other nodes cannot find it"
                .to_owned(),
        );
    }
    for method in &last.methods {
        let name = &method.name;
        let today = info.methods().iter().find(|today| today.method_name() == name);
        let Some((today, values)) = today.and_then(|today| Some((today, values(service, today)?)))
        else {
            breaks.push(format!("`{name}` was removed"));
            continue;
        };
        if !keys(today).iter().any(|key| method.keys.contains(key)) {
            let (signature, last) = (today.signature(), &method.signature);
            breaks.push(match signature == last {
                true => format!("`{name}` has a different version (`#[api(version = ..)]`)"),
                false => {
                    format!("the signature of `{name}` changed from `{last}` to `{signature}`")
                }
            });
            continue;
        }
        // Old callers may omit trailing arguments.
        let key = method.keys.first().and_then(|key| from_hex(key)?.try_into().ok());
        let read_old_args = |values: &mut dyn TypedPayload, args: &[u8]| {
            let args = Bytes::copy_from_slice(args);
            let args = complete_args(today, key.unwrap_or_default(), CallCodec::Cbor, args)?;
            read_args(values, &args)
        };
        let mut compare = |what, last, today, read: &SampleReadFn<'_>| {
            let reasons = compare_values(last, (&*values, today), read).into_iter();
            breaks.extend(reasons.map(|reason| format!("{what} of `{name}`: {reason}")));
        };
        compare("the arguments", &method.arguments, values.arg_samples(), &read_old_args);
        if let (Some(last), Some(today)) = (&method.input, values.input_samples()) {
            compare("the stream", last, today, &read_input);
        }
        compare("the reply", &method.reply, values.reply_samples(), &read_reply);
    }
    breaks
}

/// Lists the reasons why one release cannot decode the other's values.
fn compare_values(
    last: &Samples,
    (values, today): (&dyn TypedPayload, Vec<Vec<u8>>),
    read: &SampleReadFn<'_>,
) -> BTreeSet<String> {
    let (mut reasons, mut old) = (BTreeSet::new(), FieldPaths::default());
    for sample in &last.samples {
        let Some(sample) = from_hex(sample) else {
            reasons.insert(format!("invalid sample `{sample}` in the file"));
            continue;
        };
        old.add(&sample);
        if let Err(why) = read(&mut *values.empty(), &sample) {
            reasons.insert(format!("the current types cannot decode old values: {why}"));
        }
    }
    for sample in today {
        let mut new = FieldPaths::default();
        new.add(&sample);
        reasons.extend(new.changes_since(&old));
        let missing = last.needs.iter().filter(|entry| new.lacks(entry));
        reasons.extend(missing.map(|entry| {
            let entry = entry.trim_start_matches('/');
            format!("the old types require `{entry}`, which is no longer sent")
        }));
        for map in &last.closed {
            reasons.extend(new.added(map, &old).map(|entry| {
                let entry = entry.trim_start_matches('/');
                format!("`{entry}` is new, and the old type rejects it (`deny_unknown_fields`)")
            }));
        }
    }
    reasons
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digits = text.as_bytes().chunks(2);
    let byte = |pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    digits.map(byte).collect::<Option<_>>().filter(|_| text.len().is_multiple_of(2))
}
