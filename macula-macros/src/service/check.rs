//! Validation rules for a service, one function per rule. A violation adds an error at the
//! offending tokens, with a suggested fix.

use proc_macro2::{Ident, TokenStream};
use quote::{quote, quote_spanned};
use syn::ext::IdentExt as _;
use syn::{
    FnArg, GenericParam, ItemTrait, Pat, ReceiverKind, Safety, Signature, Type, WherePredicate,
};

use crate::recover::CompileErrors;
use crate::service::keyed;
use crate::service::model::ApiMethod;
use crate::signature::arguments::Argument;
use crate::signature::reply::AsyncStyle;
use crate::signature::walk::{bound, only_argument, result_arguments};
use crate::syntax::{is_context, parameters, ungrouped};
use crate::{attributes, syntax};

const MAX_ARGS: usize = 8;
/// The maximum number of methods per service that a node can advertise; the same as in
/// `macula::directory`.
const MAX_GLOBAL_METHODS: usize = 256;
/// Reserved names: the methods that every client has.
pub(crate) const RESERVED_METHOD_NAMES: [&str; 5] = ["new", "local", "with", "within", "clone"];

/// Checks the rules of the trait itself. Returns `false` if no client can be generated for it.
pub(crate) fn check_trait(item: &ItemTrait, errors: &mut CompileErrors) -> bool {
    let errors_before = errors.count();
    neither_unsafe_nor_auto(item, errors);
    futures_are_send(item, errors);
    errors.count() == errors_before
}

/// Checks the rules of one `#[api]` method that do not concern its types. Returns `false` if it is
/// generic.
pub(crate) fn check_method(sig: &Signature, is_keyed: bool, errors: &mut CompileErrors) -> bool {
    if is_generic(sig, errors) {
        return false;
    }
    name_is_not_reserved(sig, errors);
    no_qualifiers(sig, errors);
    if is_keyed {
        keyed::check_borrowed_self(sig, errors);
    } else {
        takes_shared_self(sig, errors);
    }
    check_parameter_patterns(sig, errors);
    context_comes_first(sig, errors);
    true
}

fn neither_unsafe_nor_auto(item: &ItemTrait, errors: &mut CompileErrors) {
    if let Some(keyword) = item.unsafety {
        errors.at(keyword, "a service trait cannot be `unsafe`, because any node may call it");
    }
    if let Some(keyword) = item.modifiers.auto_token {
        errors.at(keyword, "a service trait cannot be an `auto` trait, because it has methods");
    }
}

fn futures_are_send(item: &ItemTrait, errors: &mut CompileErrors) {
    for attr in attributes::select(&item.attrs, "async_trait") {
        if let Some(list) = attr.meta.require_list().ok().filter(|list| !list.tokens.is_empty()) {
            errors.at(
                &list.tokens,
                "service futures must be `Send`; remove `(?Send)` here and on the implementations",
            );
        }
    }
}

/// Checks that there is at least one `#[api]` method, and that their indices fit in a `u16`.
pub(crate) fn has_api_methods(item: &ItemTrait, api_count: usize, errors: &mut CompileErrors) {
    if api_count == 0 {
        errors.at(
            &item.ident,
            format!("service trait `{}` must have at least one `#[api]` method", item.ident),
        );
    }
    if api_count > usize::from(u16::MAX) {
        errors.at(
            &item.ident,
            format!("a service cannot have more than {} `#[api]` methods", u16::MAX),
        );
    }
}

/// Warns if there are too many methods for a node to advertise. Not an error, because a local
/// client needs no node. Methods that `#[cfg]` may remove are counted only when the node starts.
pub(crate) fn warn_if_too_many_methods(methods: &[ApiMethod]) -> Option<TokenStream> {
    let method = methods.iter().filter(|method| method.cfgs.is_empty()).nth(MAX_GLOBAL_METHODS)?;
    let note = format!(
        "a node cannot serve a `global` service with more than {MAX_GLOBAL_METHODS} `#[api]` \
         methods; move some to another trait"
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

fn name_is_not_reserved(sig: &Signature, errors: &mut CompileErrors) {
    let name = sig.ident.unraw().to_string();
    if RESERVED_METHOD_NAMES.contains(&name.as_str()) {
        errors.at(
            &sig.ident,
            format!(
                "method name `{name}` is reserved by the generated client; rename the method, \
                 and add `#[api(name = \"{name}\")]` to keep its wire name if needed"
            ),
        );
    }
}

/// Checks that no two methods share a wire name, unless `#[cfg]` may make them mutually exclusive.
pub(crate) fn distinct_wire_name(
    method: &ApiMethod,
    previous_methods: &[ApiMethod],
    errors: &mut CompileErrors,
) -> bool {
    let duplicate = previous_methods.iter().find(|other| other.wire_name == method.wire_name);
    let is_duplicate =
        duplicate.is_some_and(|duplicate| duplicate.cfgs.is_empty() || method.cfgs.is_empty());
    if is_duplicate {
        errors.at(
            &method.wire_name_tokens,
            format!(
                "the wire name `{0}` is used by more than one method; give one of them a \
                 different name, such as `#[api(name = \"{0}_2\")]`",
                method.wire_name
            ),
        );
    }
    !is_duplicate
}

fn no_qualifiers(sig: &Signature, errors: &mut CompileErrors) {
    if let Some(keyword) = sig.constness {
        errors.at(keyword, "an `#[api]` method cannot be `const`");
    }
    if let Safety::Unsafe(keyword) = sig.safety {
        errors.at(keyword, "an `#[api]` method cannot be `unsafe`, because any node may call it");
    }
    if let Some(abi) = &sig.abi {
        errors.at(abi, "an `#[api]` method cannot be `extern`");
    }
    if let Some(variadic) = &sig.variadic {
        errors.at(variadic, "an `#[api]` method cannot be variadic");
    }
}

/// Reports a type or const parameter. Lifetimes, and bounds on them or on `Self`, are allowed.
fn is_generic(sig: &Signature, errors: &mut CompileErrors) -> bool {
    let generic = sig.generics.params.iter().find_map(|param| match param {
        GenericParam::Lifetime(_) => None,
        GenericParam::Type(param) => Some((&param.ident, "a concrete type")),
        GenericParam::Const(param) => Some((&param.ident, "a constant")),
    });
    if let Some((name, replacement)) = generic {
        errors.at(
            name,
            format!(
                "an `#[api]` method cannot be generic, because the server is compiled without its \
                 callers; replace `{name}` with {replacement}, or remove `#[api]` to keep the method local"
            ),
        );
    }
    generic.is_some()
}

/// Whether the method has `where Self: Sized`, which excludes it from trait objects.
pub(crate) fn needs_sized_self(sig: &Signature) -> bool {
    let mut predicates = sig.generics.where_clause.iter().flat_map(|clause| &clause.predicates);
    predicates.any(|predicate| {
        matches!(predicate, WherePredicate::Type(predicate)
            if bound(&predicate.bounds, "Sized").is_some())
    })
}

/// Whether the receiver is `self: Arc<Self>`.
pub(crate) fn takes_arc(sig: &Signature) -> bool {
    sig.receiver().is_some_and(|receiver| {
        matches!(&receiver.kind, ReceiverKind::Typed(_, ty) if only_argument(ty, "Arc").is_some())
    })
}

pub(crate) fn takes_shared_ref(sig: &Signature) -> bool {
    sig.receiver()
        .is_some_and(|receiver| matches!(&receiver.kind, ReceiverKind::Reference(_, _, None)))
}

fn takes_shared_self(sig: &Signature, errors: &mut CompileErrors) {
    const RULE: &str = "calls run concurrently, so an `#[api]` method must take `&self`";
    match sig.inputs.first() {
        Some(FnArg::Receiver(receiver)) => match &receiver.kind {
            ReceiverKind::Reference(_, _, None) => {}
            ReceiverKind::Reference(_, _, Some(_)) => {
                const ADVICE: &str = "put mutable state behind a `Mutex`, or use `#[service(keyed)]` \
                 for one actor per key, which handles one call at a time";
                errors.at(receiver, format!("{RULE}; {ADVICE}"));
            }
            _ if takes_arc(sig) => {}
            _ => errors.at(receiver, RULE),
        },
        _ => errors.at(
            &sig.ident,
            format!("{RULE} as its first parameter; write `{}(&self, ..)`", sig.ident),
        ),
    }
}

fn check_parameter_patterns(sig: &Signature, errors: &mut CompileErrors) {
    for input in &sig.inputs {
        let (attrs, pat) = match input {
            FnArg::Receiver(receiver) => (&receiver.attrs, None),
            FnArg::Typed(typed) => (&typed.attrs, Some(&*typed.pat)),
        };
        // Those that remain are on `self`, or are too many.
        for attr in attrs.iter().filter(|attr| attr.path().is_ident("cfg")) {
            errors.at(attr, "only arguments can have `#[cfg]`, with up to four conditions; put `#[cfg]` on the method");
        }
        match pat {
            None => {}
            Some(Pat::Ident(pat)) => {
                if let Some(keyword) = pat.by_ref {
                    errors.at(
                        keyword,
                        format!(
                            "`ref` is not allowed on `#[api]` parameters; write `{}`",
                            pat.ident
                        ),
                    );
                }
                if let Some((at_token, sub)) = &pat.subpat {
                    errors.at(
                        quote!(#at_token #sub),
                        "patterns are not allowed in `#[api]` parameters; use a plain name",
                    );
                }
            }
            Some(Pat::Wild(pat)) => {
                errors.at(
                    pat,
                    "an `#[api]` parameter must have a name, because the client method uses it too",
                );
            }
            Some(pat) => errors.at(
                pat,
                "patterns are not allowed in `#[api]` parameters; destructure the value in \
                 the implementation",
            ),
        }
    }
}

fn context_comes_first(sig: &Signature, errors: &mut CompileErrors) {
    for (index, ty) in parameters(sig).map(|typed| &*typed.ty).enumerate() {
        let Type::Reference(reference) = ungrouped(ty) else { continue };
        if !is_context(ty) {
            continue;
        }
        if index > 0 {
            errors.at(
                ty,
                "nebula's `&Context` must be the first parameter after `&self`; if this is a \
                 different type, refer to it through a type alias",
            );
        } else if let Some(keyword) = reference.mutability {
            errors.at(keyword, "the context must be a shared reference; write `&Context`");
        } else if let Some(lifetime) =
            reference.lifetime.as_ref().filter(|lifetime| lifetime.ident == "static")
        {
            errors.at(lifetime, "the context lives only as long as the call; write `&Context`");
        }
    }
}

/// Checks the number of arguments, and of streams among them.
pub(crate) fn check_arguments(method: &Ident, args: &[Argument], errors: &mut CompileErrors) {
    if args.len() > MAX_ARGS {
        let count = args.len();
        errors.at(
            method,
            format!(
                "`{method}` takes {count} arguments, but at most {MAX_ARGS} are supported; \
             group them in a struct"
            ),
        );
    }
    if let Some(second) = args.iter().filter(|argument| argument.is_stream).nth(1) {
        errors.at(
            &second.declared,
            format!(
                "`{method}` cannot take more than one stream; merge them into one stream \
             of an enum"
            ),
        );
    }
}

pub(crate) const IDLE_NEEDS_STREAM: &str =
    "`idle` requires a method that takes or returns a stream; use `timeout` instead";

/// Checks that only streaming methods have an idle timeout, as far as the syntax reveals.
pub(crate) fn idle_requires_stream(method: &ApiMethod, errors: &mut CompileErrors) {
    let has_no_stream = method.input().is_none() && method.reply.is_stream() == Some(false);
    if method.options.idle_timeout_ms.is_some() && has_no_stream {
        errors.at(&method.ident, IDLE_NEEDS_STREAM);
    }
}

pub(crate) const COMPLETION_EXCLUDES_STREAM: &str = "`run_to_completion` is not possible with a \
    stream, which ends with its caller; remove it, and spawn a task for the work that must finish";

/// Checks that no streaming method runs to completion, as far as the syntax reveals.
pub(crate) fn completion_excludes_stream(method: &ApiMethod, errors: &mut CompileErrors) {
    let has_stream = method.input().is_some() || method.reply.is_stream() == Some(true);
    if method.options.run_to_completion && has_stream {
        errors.at(&method.ident, COMPLETION_EXCLUDES_STREAM);
    }
}

/// Checks that a client can implement the method. The compiler checks its error type.
pub(crate) fn transparent(method: &ApiMethod, errors: &mut CompileErrors) {
    let name = &method.ident;
    let reply = &method.reply;
    let canonical = syntax::type_to_string(&reply.canonical);
    if reply.to_owned.is_some() {
        errors.with_cause(
            "transparent: borrowed reply",
            &reply.declared,
            format!("a `transparent` method cannot return borrowed data; return `{canonical}`"),
        );
    } else if reply.is_plain() {
        errors.with_cause(
            "transparent: no Result",
            &reply.declared,
            format!(
                "a `transparent` method must return a `Result`, because a call can fail in \
                 transport; write `nebula::Result<{canonical}>`, or remove `transparent`"
            ),
        );
    } else if reply.style == AsyncStyle::Stream && result_arguments(&reply.declared).is_some() {
        errors.with_cause(
            "transparent: not async",
            name,
            format!(
                "a `transparent` method that returns a `Result` must be `async`; \
         write `async fn {name}`"
            ),
        );
    }
    if method.context.is_some() {
        errors.with_cause(
            "transparent: context",
            name,
            format!(
                "a `transparent` method cannot take `&Context`, because a client has none \
             to pass; remove it from `{name}`, or remove `transparent`"
            ),
        );
    }
}
