//! Rejects types that are syntactically known to be unsendable. The compiler checks the rest.

use syn::{GenericArgument, Ident, PathArguments, Type, TypeImplTrait, TypePath};

use super::borrowed;
use super::concrete::{alias_name, associated_name};
use super::walk::{associated_type, bound};
use crate::recover::CompileErrors;
use crate::syntax::{self, ungrouped};

/// Checks an owned type and the types inside it. `subject` names the type's role in messages, such
/// as `an argument`.
pub(super) fn check(ty: &Type, subject: &str, errors: &mut CompileErrors) {
    match ungrouped(ty) {
        Type::Reference(_) => report_borrowed(ty, subject, errors),
        Type::ImplTrait(opaque) => report_opaque_type(opaque, subject, errors),
        Type::TraitObject(object) if bound(&object.bounds, "Stream").is_some() => {
            errors.at(object, format!("{subject} cannot contain a stream; {STREAM_POSITION_RULE}"));
        }
        // A `dyn Error` may be the error type of a `Result` alias.
        Type::TraitObject(object) if bound(&object.bounds, "Error").is_some() => {}
        Type::TraitObject(object) => errors.at(
            object,
            format!("{subject} cannot be a trait object; use a concrete type or an enum"),
        ),
        Type::Infer(ty) => {
            errors.at(ty, format!("{subject} cannot use the placeholder `_`; specify the type"))
        }
        Type::FnPtr(ty) => errors
            .at(ty, format!("{subject} cannot be a function pointer, which is not serializable")),
        Type::Ptr(ty) => {
            errors.at(ty, format!("{subject} cannot be a raw pointer, which is not serializable"))
        }
        Type::Never(ty) => {
            errors.at(ty, format!("{subject} cannot have the type `!`, which has no values"))
        }
        Type::Slice(slice) => {
            let item = syntax::type_to_string(&slice.elem);
            errors.at(
                slice,
                format!("{subject} must have a size known at compile time; write `Vec<{item}>`"),
            );
        }
        Type::Array(array) => check(&array.elem, subject, errors),
        Type::Tuple(tuple) => tuple.elems.iter().for_each(|ty| check(ty, subject, errors)),
        Type::Path(path) if path.path.is_ident("str") => errors
            .at(path, format!("{subject} must have a size known at compile time; write `String`")),
        Type::Path(path) => check_path(path, subject, errors),
        _ => {}
    }
}

/// Like [`check`], for a type that may be unsized because it is behind a pointer, as in `Box<str>`.
pub(super) fn check_pointee(ty: &Type, subject: &str, errors: &mut CompileErrors) {
    match ungrouped(ty) {
        Type::Slice(slice) => check(&slice.elem, subject, errors),
        Type::Path(path) => check_path(path, subject, errors),
        _ => check(ty, subject, errors),
    }
}

const IO_TRAITS: [&str; 6] =
    ["AsyncRead", "AsyncBufRead", "AsyncWrite", "Read", "BufRead", "Write"];

const STREAM_POSITION_RULE: &str = "a stream is only allowed as a whole argument, as the return type, \
 or as the `Ok` type of a returned `Result`";

pub(super) fn report_borrowed(ty: &Type, subject: &str, errors: &mut CompileErrors) {
    let owned = syntax::type_to_string(&borrowed::canonical(ty));
    errors.at(ty, format!("{subject} of this type cannot be borrowed; write `{owned}`"));
}

fn report_opaque_type(opaque: &TypeImplTrait, subject: &str, errors: &mut CompileErrors) {
    match bound(&opaque.bounds, "Stream") {
        Some(stream) if associated_type(stream).is_none() => {
            errors.at(
                stream,
                "the item type of a stream must be specified; write `impl Stream<Item = T>`",
            );
        }
        Some(_) => {
            errors.at(opaque, format!("{subject} cannot contain a stream; {STREAM_POSITION_RULE}"))
        }
        None if IO_TRAITS.iter().any(|name| bound(&opaque.bounds, name).is_some()) => errors.at(
            opaque,
            format!(
                "{subject} cannot be a reader or a writer; take an `Incoming<Bytes>` or return an \
                 `impl Stream<Item = Bytes>`, and convert with `into_reader()`, \
                 `stream::from_reader` or `stream::pipe`"
            ),
        ),
        None => errors.at(
            opaque,
            format!(
                "{subject} must have a type known to both nodes; replace `impl Trait` with a \
                 concrete type"
            ),
        ),
    }
}

/// Rejects `Self`, `Self::Name` and `Alias<Self>`. Returns whether the path is one of them.
pub(super) fn reject_self(path: &TypePath, subject: &str, errors: &mut CompileErrors) -> bool {
    const REPLACE: &str = "replace `Self` with a concrete type";
    let is_container = |name: &Ident| {
        ["Option", "Vec", "Box", "Arc", "Result"].iter().any(|container| name == container)
    };
    let advice = if let Some(name) = associated_name(path) {
        let is_stream = name.to_string().ends_with("Stream");
        let example = if is_stream { "BoxStream<'static, Result<T, E>>" } else { "String" };
        format!("specify `{name}` with `#[service(types = \"{name} = {example}\")]`")
    } else if let Some(name) = alias_name(path).filter(|name| !is_container(name)) {
        format!(
            "if `{name}` is an alias, specify it with \
             `#[service(types = \"{name}<Self> = String\")]`; otherwise {REPLACE}"
        )
    } else if path.path.segments.first().is_some_and(|first| first.ident == "Self") {
        REPLACE.to_owned()
    } else {
        return false;
    };
    errors.with_cause(
        &advice,
        path,
        format!("{subject} must have a type known to both nodes; {advice}"),
    );
    true
}

fn check_path(path: &TypePath, subject: &str, errors: &mut CompileErrors) {
    if reject_self(path, subject, errors) {
        return;
    }

    for segment in &path.path.segments {
        let PathArguments::AngleBracketed(arguments) = &segment.arguments else { continue };
        let is_inline = ["Option", "Result", "Vec"].iter().any(|name| segment.ident == name);
        for (index, argument) in arguments.args.iter().enumerate() {
            let is_error = segment.ident == "Result" && index == 1;
            match argument {
                GenericArgument::Type(ty) if is_error && matches!(ungrouped(ty), Type::Never(_)) => {}
                GenericArgument::Type(ty) if is_inline => check(ty, subject, errors),
                GenericArgument::Type(ty) => check_pointee(ty, subject, errors),
                GenericArgument::Lifetime(lifetime) if lifetime.ident != "static" => errors.at(
                    lifetime,
                    format!(
                        "{subject} is deserialized on another node, so `{}` cannot borrow; use a type \
                         that owns its fields",
                        segment.ident
                    ),
                ),
                _ => {}
            }
        }
    }
}
