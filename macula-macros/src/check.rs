//! The rules of a service, one function each. A broken rule adds an error at the tokens to change,
//! with a suggestion.

use proc_macro2::{Ident, TokenStream};
use quote::{quote, quote_spanned};
use syn::ext::IdentExt as _;
use syn::{
    FnArg, GenericParam, ItemTrait, Pat, Path, ReceiverKind, ReturnType, Safety, Signature,
    TraitItem, TraitItemFn, Type, TypeParamBound,
};

use super::streams::owned;
use crate::model::ApiMethod;
use crate::recover::{CompileErrors, is_api};
use crate::syntax::{bare, is_context, last_segment, parameters};
use crate::{keyed, streams, syntax};

const MAX_ARGS: usize = 8;
/// The most methods of a service that a node can advertise; the same as in `macula::directory`.
const MAX_GLOBAL_METHODS: usize = 256;
const RESERVED: [&str; 5] = ["new", "local", "with", "within", "clone"];

/// Checks the rules of the trait itself. Returns `false` if no client can be generated for it.
pub(crate) fn the_trait(
    item: &ItemTrait,
    krate: Option<&Path>,
    errors: &mut CompileErrors,
) -> bool {
    let before = errors.count();
    no_generics(item, errors);
    neither_unsafe_nor_auto(item, errors);
    let usable = errors.count() == before;
    only_auto_supertraits(item, errors);
    only_methods(item, krate, errors);
    usable
}

/// Checks the rules of one `#[api]` method.
pub(crate) fn the_method(function: &TraitItemFn, is_keyed: bool, errors: &mut CompileErrors) {
    let sig = &function.sig;
    name_is_free(sig, errors);
    is_async(sig, errors);
    no_qualifiers(sig, errors);
    no_method_generics(sig, errors);
    match is_keyed {
        true => keyed::takes_borrowed_self(sig, errors),
        false => takes_shared_self(sig, errors),
    }
    plain_parameters(sig, errors);
    context_comes_first(sig, errors);
    owned_arguments(sig, errors);
    few_arguments(sig, errors);
    owned_reply(sig, errors);
}

fn no_generics(item: &ItemTrait, errors: &mut CompileErrors) {
    let generics = &item.generics;
    if let Some(first) = generics.params.first() {
        let what = kind_of(first);
        errors.at(
            &generics.params,
            format!("a service has no {what} parameters: write one trait for each concrete type"),
        );
    }
    if let Some(clause) = &generics.where_clause {
        errors.at(clause, "a service has no `where` clause");
    }
}

/// The kind of a generic parameter, for messages.
pub(crate) fn kind_of(param: &GenericParam) -> &'static str {
    match param {
        GenericParam::Lifetime(_) => "lifetime",
        GenericParam::Type(_) => "type",
        GenericParam::Const(_) => "const",
    }
}

fn neither_unsafe_nor_auto(item: &ItemTrait, errors: &mut CompileErrors) {
    if let Some(word) = item.unsafety {
        errors.at(word, "a service is not `unsafe`: any node may call it");
    }
    if let Some(word) = item.modifiers.auto_token {
        errors.at(word, "a service is not an `auto` trait: it has methods");
    }
}

fn only_auto_supertraits(item: &ItemTrait, errors: &mut CompileErrors) {
    for bound in &item.supertraits {
        let allowed = match bound {
            TypeParamBound::Trait(bound) => {
                let last = bound.path.segments.last();
                last.is_some_and(|last| last.ident == "Send" || last.ident == "Sync")
            }
            TypeParamBound::Lifetime(lifetime) => lifetime.ident == "static",
            _ => false,
        };
        if !allowed {
            errors.at(
                bound,
                "a service has no supertraits but `Send`, `Sync` and `'static` (which it gets \
                 anyway): a client could not implement them",
            );
        }
    }
}

fn only_methods(item: &ItemTrait, krate: Option<&Path>, errors: &mut CompileErrors) {
    for member in &item.items {
        match member {
            TraitItem::Type(member) => errors.at(
                &member.ident,
                "a service has no associated types: name the concrete type in the methods",
            ),
            TraitItem::Const(member) => errors.at(
                &member.ident,
                "a service has no associated constants: write a method without `#[api]`",
            ),
            TraitItem::Macro(member) if member.attrs.iter().any(|attr| is_api(attr, krate)) => {
                errors.at(
                    &member.mac.path,
                    "`#[api]` goes on a method; a macro here is expanded too late to be read",
                )
            }
            _ => {}
        }
    }
}

/// Checks that there is a marked method, and not more than a `u16` index can number.
pub(crate) fn has_api_methods(item: &ItemTrait, marked: usize, errors: &mut CompileErrors) {
    if marked == 0 {
        errors.at(
            &item.ident,
            format!("`{}` has no `#[api]` method, so nothing could be called", item.ident),
        );
    }
    if marked > usize::from(u16::MAX) {
        errors.at(&item.ident, format!("a service has at most {} `#[api]` methods", u16::MAX));
    }
}

/// Warns if no node could advertise all methods. It is no error, because a local client needs no
/// node. Methods that `#[cfg]` may remove are counted only when the node starts.
pub(crate) fn few_global_methods(methods: &[ApiMethod]) -> Option<TokenStream> {
    let method = methods.iter().filter(|method| method.cfgs.is_empty()).nth(MAX_GLOBAL_METHODS)?;
    let note = format!(
        "a node cannot serve a `global` service with more than {MAX_GLOBAL_METHODS} `#[api]` \
         methods: move some to another trait"
    );
    // On stable Rust, a macro can emit a warning only by using a deprecated item.
    Some(quote_spanned! {method.ident.span()=>
        const _: () = {
            #[deprecated = #note]
            const TOO_MANY_METHODS: () = ();
            TOO_MANY_METHODS
        };
    })
}

fn name_is_free(sig: &Signature, errors: &mut CompileErrors) {
    let name = sig.ident.unraw().to_string();
    if RESERVED.contains(&name.as_str()) {
        errors.at(
            &sig.ident,
            format!(
                "`{name}` is a method of every client: choose another name, and keep this one on \
                 the wire with `#[api(name = \"{name}\")]` if you need to"
            ),
        );
    }
}

/// Checks that no two methods share a wire name, unless `#[cfg]` may choose between them.
pub(crate) fn distinct_wire_name(
    method: &ApiMethod,
    others: &[ApiMethod],
    errors: &mut CompileErrors,
) -> bool {
    let duplicate = others.iter().find(|other| other.wire_name == method.wire_name);
    let taken =
        duplicate.is_some_and(|duplicate| duplicate.cfgs.is_empty() || method.cfgs.is_empty());
    if taken {
        errors.at(
            &method.named_by,
            format!(
                "another method is already called `{0}` on the wire: give one of them a name of \
                 its own, like `#[api(name = \"{0}_2\")]`",
                method.wire_name
            ),
        );
    }
    !taken
}

fn is_async(sig: &Signature, errors: &mut CompileErrors) {
    if sig.asyncness.is_none() {
        let name = &sig.ident;
        errors.at(sig.fn_token, format!("a call may cross the network: write `async fn {name}`"));
    }
}

fn no_qualifiers(sig: &Signature, errors: &mut CompileErrors) {
    if let Some(word) = sig.constness {
        errors.at(word, "an `#[api]` method is not `const`");
    }
    if let Safety::Unsafe(word) = sig.safety {
        errors.at(word, "an `#[api]` method is not `unsafe`: any node may call it");
    }
    if let Some(abi) = &sig.abi {
        errors.at(abi, "an `#[api]` method is not `extern`");
    }
    if let Some(variadic) = &sig.variadic {
        errors.at(variadic, "an `#[api]` method has a fixed number of arguments");
    }
}

fn no_method_generics(sig: &Signature, errors: &mut CompileErrors) {
    if let Some(first) = sig.generics.params.first() {
        let what = kind_of(first);
        errors.at(
            &sig.generics.params,
            format!(
                "an `#[api]` method has no {what} parameters: what crosses the mesh has one \
                 concrete, owned type"
            ),
        );
    }
    if let Some(clause) = &sig.generics.where_clause {
        errors.at(clause, "an `#[api]` method has no `where` clause");
    }
}

fn takes_shared_self(sig: &Signature, errors: &mut CompileErrors) {
    const WHY: &str = "many calls run at once, so an `#[api]` method takes `&self`";
    match sig.inputs.first() {
        Some(FnArg::Receiver(receiver)) => match &receiver.kind {
            ReceiverKind::Reference(_, None, None) => {}
            ReceiverKind::Reference(_, Some(lifetime), None) => {
                errors.at(lifetime, "an `#[api]` method has no lifetimes: write `&self`");
            }
            ReceiverKind::Reference(_, _, Some(_)) => {
                const ADVICE: &str = "keep what changes behind a `Mutex`, or write `#[service(keyed)]` for one \
                                      object for each key, which runs one call at a time";
                errors.at(receiver, format!("{WHY}: {ADVICE}"));
            }
            _ => errors.at(receiver, WHY),
        },
        _ => errors.at(&sig.ident, format!("{WHY} first: write `{}(&self, ..)`", sig.ident)),
    }
}

fn plain_parameters(sig: &Signature, errors: &mut CompileErrors) {
    for input in &sig.inputs {
        let (attrs, pat) = match input {
            FnArg::Receiver(receiver) => (&receiver.attrs, None),
            FnArg::Typed(typed) => (&typed.attrs, Some(&*typed.pat)),
        };
        for attr in attrs {
            errors.at(attr, "an `#[api]` method has no attributes on its parameters");
        }
        match pat {
            None => {}
            Some(Pat::Ident(pat)) => {
                if let Some(word) = pat.mutability {
                    errors.at(
                        word,
                        format!("`mut` belongs in the implementation: write `{}` here", pat.ident),
                    );
                }
                if let Some(word) = pat.by_ref {
                    errors.at(word, format!("arguments are owned: write `{}` here", pat.ident));
                }
                if let Some((at, sub)) = &pat.subpat {
                    errors.at(quote!(#at #sub), "an argument is a plain name, without a pattern");
                }
            }
            Some(Pat::Wild(pat)) => {
                errors.at(pat, "an argument needs a name: the client's method takes it too");
            }
            Some(pat) => errors
                .at(pat, "an argument is a plain name: take the value apart in the implementation"),
        }
    }
}

/// The types of the parameters that are sent: all but `self` and the context.
fn argument_types(sig: &Signature) -> Vec<&Type> {
    parameters(sig).map(|typed| &*typed.ty).filter(|ty| !is_context(ty)).collect()
}

fn context_comes_first(sig: &Signature, errors: &mut CompileErrors) {
    for (place, ty) in parameters(sig).map(|typed| &*typed.ty).enumerate() {
        let Type::Reference(reference) = bare(ty) else { continue };
        if !is_context(ty) {
            continue;
        }
        if place > 0 {
            errors.at(ty, "`&Context` comes first, right after `&self`");
        } else if let Some(word) = reference.mutability {
            errors.at(word, "the context is shared: write `&Context`");
        } else if let Some(lifetime) = &reference.lifetime {
            errors.at(lifetime, "an `#[api]` method has no lifetimes: write `&Context`");
        }
    }
}

fn owned_arguments(sig: &Signature, errors: &mut CompileErrors) {
    let types = argument_types(sig);
    for ty in &types {
        match streams::input(ty) {
            Some(item) => owned(item, "an item", true, errors),
            None => owned(ty, "an argument", true, errors),
        }
    }
    streams::one_input(sig, &types, errors);
}

fn owned_reply(sig: &Signature, errors: &mut CompileErrors) {
    let ReturnType::Type(_, ty) = &sig.output else { return };
    match streams::reply(ty) {
        Some(stream) => {
            owned(&stream.item, "an item", true, errors);
            stream.error.iter().for_each(|error| owned(error, "an error", true, errors));
        }
        None => owned(ty, "a reply", true, errors),
    }
}

fn few_arguments(sig: &Signature, errors: &mut CompileErrors) {
    let args = argument_types(sig).len();
    if args > MAX_ARGS {
        errors.at(
            &sig.ident,
            format!("`{}` takes {args} arguments, at most {MAX_ARGS} are possible: put them in a struct", sig.ident),
        );
    }
}

/// Checks that only a method with a stream has a limit for its silence.
pub(crate) fn idle_stream(method: &ApiMethod, errors: &mut CompileErrors) {
    if method.options.idle_ms.is_some() && !method.has_streams() {
        errors.at(
            &method.ident,
            "`idle` is for methods that take or return a stream: write `timeout` for others",
        );
    }
}

/// Checks that the client of a transparent service can implement the trait.
pub(crate) fn transparent(
    item: &ItemTrait,
    methods: &[ApiMethod],
    marked: &[Ident],
    errors: &mut CompileErrors,
) {
    for method in methods {
        if method.has_streams() {
            errors.at(
                &method.ident,
                "a `transparent` service has no streams, since their items may fail in transport: leave \
                 out `transparent`",
            );
            continue;
        }
        transparent_result(method, errors);
        transparent_context(method, errors);
    }
    for member in &item.items {
        if let TraitItem::Fn(function) = member {
            transparent_complete(function, marked, errors);
        }
    }
}

fn transparent_result(method: &ApiMethod, errors: &mut CompileErrors) {
    if last_segment(&method.reply).is_none_or(|last| last.ident != "Result") {
        let reply = syntax::readable(&method.reply);
        errors.at(
            &method.reply,
            format!(
                "a `transparent` service may fail in transport too: write `Result<{reply}, E>` \
                 with `E: From<CallError>`"
            ),
        );
    }
}

fn transparent_context(method: &ApiMethod, errors: &mut CompileErrors) {
    if method.takes_context {
        errors.at(
            &method.ident,
            format!(
                "a client has no `&Context` to give: remove it from `{}`, or leave out `transparent`",
                method.ident
            ),
        );
    }
}

fn transparent_complete(function: &TraitItemFn, marked: &[Ident], errors: &mut CompileErrors) {
    let name = &function.sig.ident;
    if function.default.is_none() && !marked.contains(name) {
        errors.at(
            name,
            format!(
                "a client cannot run `{name}`: give it a default body, mark it `#[api]`, or leave \
                 out `transparent`"
            ),
        );
    }
}
