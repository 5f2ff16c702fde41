//! Rejects types that are syntactically known to be unsendable. The compiler checks the rest.

use syn::{GenericArgument, PathArguments, Type, TypeImplTrait, TypePath};

use super::borrowed;
use super::walk::{associated_type, bound};
use crate::recover::CompileErrors;
use crate::syntax::{self, bare};

/// Checks an owned type and the types inside it. `what` is its role: `an argument`. Unless `sized`,
/// it is behind a pointer, as in `Box<str>`.
pub(super) fn check(ty: &Type, what: &str, sized: bool, errors: &mut CompileErrors) {
    match bare(ty) {
        Type::Reference(_) => must_be_owned(ty, what, errors),
        Type::ImplTrait(opaque) => opaque_type(opaque, what, errors),
        Type::TraitObject(object) if bound(&object.bounds, "Stream").is_some() => {
            errors.at(object, format!("{what} cannot contain a stream: {STREAM_PLACES}"));
        }
        // It may be the error of an alias of `Result`.
        Type::TraitObject(object) if bound(&object.bounds, "Error").is_some() => {}
        Type::TraitObject(object) => errors
            .at(object, format!("{what} cannot be a trait object: use a concrete type or an enum")),
        Type::Infer(ty) => errors.at(ty, format!("{what} needs a type: name it")),
        Type::FnPtr(ty) => errors.at(ty, format!("{what} is data: a function cannot be sent")),
        Type::Ptr(ty) => errors.at(ty, format!("{what} is data: a pointer cannot be sent")),
        Type::Never(ty) => errors.at(ty, format!("{what} has values, `!` has none")),
        Type::Slice(slice) if !sized => check(&slice.elem, what, true, errors),
        Type::Slice(slice) => {
            let item = syntax::readable(&slice.elem);
            errors.at(slice, format!("{what} has a known size: write `Vec<{item}>`"));
        }
        Type::Array(array) => check(&array.elem, what, true, errors),
        Type::Tuple(tuple) => tuple.elems.iter().for_each(|ty| check(ty, what, true, errors)),
        Type::Path(path) => check_path(path, what, sized, errors),
        _ => {}
    }
}

const STREAM_PLACES: &str = "a stream is a whole argument, the return type, or the value of a \
                             returned `Result`";

pub(super) fn must_be_owned(ty: &Type, what: &str, errors: &mut CompileErrors) {
    let owned = syntax::readable(&borrowed::spelling(ty));
    errors.at(ty, format!("{what} of this type cannot be borrowed: write `{owned}`"));
}

fn opaque_type(opaque: &TypeImplTrait, what: &str, errors: &mut CompileErrors) {
    match bound(&opaque.bounds, "Stream") {
        Some(stream) if associated_type(stream).is_none() => {
            errors
                .at(stream, "a stream names the type of its items: write `impl Stream<Item = T>`");
        }
        Some(_) => errors.at(opaque, format!("{what} cannot contain a stream: {STREAM_PLACES}")),
        None => errors.at(
            opaque,
            format!(
                "{what} needs a type that both nodes know: replace `impl Trait` by a concrete type"
            ),
        ),
    }
}

/// Rejects `Self` and `Self::Name`. Returns whether the path is one of them.
pub(super) fn rejects_self(path: &TypePath, what: &str, errors: &mut CompileErrors) -> bool {
    let mut segments = path.path.segments.iter();
    if segments.next().is_none_or(|first| first.ident != "Self") {
        return false;
    }
    let advice = match segments.next().map(|segment| &segment.ident) {
        Some(name) => {
            format!("fix `{name}` for the service, as in `#[service(types = \"{name} = String\")]`")
        }
        None => "replace `Self` by a concrete type".to_owned(),
    };
    errors.at(path, format!("{what} needs a type that both nodes know: {advice}"));
    true
}

fn check_path(path: &TypePath, what: &str, sized: bool, errors: &mut CompileErrors) {
    if rejects_self(path, what, errors) {
        return;
    }
    if sized && path.path.is_ident("str") {
        errors.at(path, format!("{what} has a known size: write `String`"));
    }
    for segment in &path.path.segments {
        let PathArguments::AngleBracketed(arguments) = &segment.arguments else { continue };
        let sized = ["Option", "Result", "Vec"].iter().any(|name| segment.ident == name);
        for argument in &arguments.args {
            match argument {
                GenericArgument::Type(ty) => check(ty, what, sized, errors),
                GenericArgument::Lifetime(lifetime) if lifetime.ident != "static" => errors.at(
                    lifetime,
                    format!(
                        "{what} is deserialized on another node, so `{}` cannot borrow: use a type \
                         that owns its fields",
                        segment.ident
                    ),
                ),
                _ => {}
            }
        }
    }
}
