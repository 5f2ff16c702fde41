//! Re-emits the user's trait, with the bounds that a service needs.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{ToTokens, quote, quote_spanned};
use syn::{Block, FnArg, Pat, ReturnType, Signature, TraitItem, TraitItemFn, Type, parse_quote};

use crate::attributes::{self, split};
use crate::recover::generated_span;
use crate::service::keyed;
use crate::service::model::ServiceTrait;
use crate::signature::streams::{opaque_item, with_send};
use crate::signature::walk::{any, result_arguments, rewrite};
use crate::syntax::{reply_type, ungrouped};

pub(super) fn expand(service: &ServiceTrait) -> TokenStream {
    let item = &service.item;
    let (outer, inner) = split(&item.attrs);
    let vis = &item.vis;
    let unsafety = item.unsafety;
    let auto = item.modifiers.auto_token;
    let trait_token = item.trait_token;
    let ident = &item.ident;
    let generics = &item.generics;
    let clause = &generics.where_clause;
    let bounds = quote_spanned!(generated_span(ident.span())=> ::core::marker::Send + ::core::marker::Sync + 'static);
    let supertraits = item.supertraits.iter().map(|bound| quote!(#bound +));
    let members = item.items.iter().map(|member| match member {
        TraitItem::Fn(function) => method(service, function),
        other => other.to_token_stream(),
    });
    let docs = service.can_generate.then(|| {
        let link = format!(
            " - [`{0}`]: the client, which calls this service on any provider.",
            service.client
        );
        quote!(#[doc = ""] #[doc = " # Generated items"] #[doc = ""] #[doc = #link])
    });
    let hint = transparent_hint(service);
    let mut expanded = quote! {
        #(#outer)* #docs #hint
        #vis #unsafety #auto #trait_token #ident #generics: #(#supertraits)* #bounds #clause
    };
    let on_leave = keyed::on_leave(service);
    let members = quote!(#(#inner)* #(#members)* #on_leave);
    item.brace_token.surround(&mut expanded, |body| body.extend(members));
    expanded.extend(enum_dispatch_warning(service));
    expanded
}

/// Explains the errors that `enum_dispatch` causes. It is a warning, because an enum with one variant
/// compiles.
fn enum_dispatch_warning(service: &ServiceTrait) -> Option<TokenStream> {
    let attrs = attributes::select(&service.item.attrs, "enum_dispatch");
    let span = syn::spanned::Spanned::span(attrs.first()?);
    let is_async = |member: &syn::TraitItem| matches!(member, syn::TraitItem::Fn(member) if member.sig.asyncness.is_some());
    let note = "`#[service]` makes each `async fn` return a `Send` future, which `enum_dispatch` cannot \
                forward; add `#[async_trait]` above `#[enum_dispatch]` and to each impl, or \
                write the enum's impl with `match`";
    (service.async_trait.is_none() && service.item.items.iter().any(is_async)).then(|| {
        quote_spanned! {span=>
            const _: () = {
                #[deprecated(note = #note)]
                struct EnumDispatch;
                let _ = EnumDispatch;
            };
        }
    })
}

/// The diagnostic note for a client that is used where the trait is expected.
fn transparent_hint(service: &ServiceTrait) -> Option<TokenStream> {
    // mockall would copy the attribute to an `impl`, where it causes a warning.
    let is_mocked = !attributes::select(&service.item.attrs, "automock").is_empty();
    let could_be_transparent = !service.args.transparent && service.args.keyed.is_none();
    let note = format!(
        "`{}` implements `{}` only with `#[service(transparent)]`",
        service.client, service.item.ident
    );
    (could_be_transparent && !is_mocked && !may_lack_prelude(service))
        .then(|| quote!(#[diagnostic::on_unimplemented(note = #note)]))
}

/// Whether the trait uses absolute paths, as it must under `no_implicit_prelude`, where the
/// `diagnostic` namespace cannot be named.
fn may_lack_prelude(service: &ServiceTrait) -> bool {
    let is_absolute = |ty: &Type| matches!(ty, Type::Path(it) if it.path.leading_colon.is_some());
    let mut types = service.methods.iter().flat_map(|method| {
        method.args.iter().map(|argument| &argument.declared).chain([&method.reply.declared])
    });
    service.api_paths.iter().any(|path| path.leading_colon.is_some())
        || types.any(|ty| any(ty, is_absolute))
}

fn method(service: &ServiceTrait, function: &TraitItemFn) -> TokenStream {
    let mut function = function.clone();
    let sig = &mut function.sig;
    let is_api = service.methods.iter().any(|method| method.ident == sig.ident);
    let is_desugared = sig.asyncness.is_some() && service.async_trait.is_none();
    if let ReturnType::Type(_, ty) = &mut sig.output
        && (is_api || is_desugared && is_impl_stream(ty))
    {
        **ty = with_send(ty);
    }
    if !is_desugared {
        return function.to_token_stream();
    }
    // Prevents a follow-up `Sized` error for a rejected method that returns `Option<Self>`.
    if service.rejected.iter().any(|method| method.sig.ident == sig.ident) {
        let sized = parse_quote!(Self: ::core::marker::Sized);
        sig.generics.make_where_clause().predicates.push(sized);
    }
    desugared(function)
}

fn is_impl_stream(ty: &Type) -> bool {
    let result = result_arguments(ty).filter(|(_, error)| error.is_some());
    opaque_item(result.map_or(ty, |(value, _)| value)).is_some()
}

/// Desugars `async fn f(..) -> T` to `fn f(..) -> impl Future<Output = T> + Send`.
fn desugared(TraitItemFn { attrs, mut sig, default, semi_token, .. }: TraitItemFn) -> TokenStream {
    let (outer, inner) = split(&attrs);
    // Errors about the function should start at the removed `async` keyword, not after it.
    if let Some(keyword) = sig.asyncness.take() {
        sig.fn_token.span = keyword.span;
    }
    let name_span = sig.ident.span();
    let reply = reply_type(&sig.output, name_span);
    // Uses the method name's span, so that "required by this bound" points at the method.
    let output = quote_spanned! {name_span=>
        -> impl ::core::future::Future<Output = #reply> + ::core::marker::Send
    };
    sig.output = ReturnType::Default;
    let clause = sig.generics.where_clause.take();
    let Some(block) = default else { return quote!(#(#outer)* #sig #output #clause #semi_token) };
    let body = default_body(&mut sig, &reply, &block);
    quote!(#(#outer)* #sig #output #clause { #(#inner)* #body })
}

/// Converts the body of an `async fn` to an async block. Each parameter's `mut` moves from the
/// signature to a rebinding inside the block.
fn default_body(sig: &mut Signature, reply: &Type, block: &Block) -> TokenStream {
    // An `async fn` keeps its arguments alive until it returns, even unused ones.
    let rebindings = sig.inputs.iter_mut().filter_map(|input| {
        let FnArg::Typed(typed) = input else { return None };
        let Pat::Ident(pat) = &mut *typed.pat else { return None };
        let attrs = &typed.attrs;
        let name = &pat.ident;
        let attrs = attrs.iter().filter(|attr| !attr.path().is_ident("expect"));
        pat.by_ref.is_none().then(|| {
            let mutability = pat.mutability.take();
            quote!(#(#attrs)* let #mutability #name = #name;)
        })
    });
    let statements = &block.stmts;
    let [future, value] = ["future", "value"].map(|name| Ident::new(name, Span::mixed_site()));
    let reply = rewrite(reply, &mut |ty| {
        matches!(ungrouped(ty), Type::ImplTrait(_) | Type::Never(_)).then(|| parse_quote!(_))
    });
    // An async block has no declared type to which `return` and its last expression could coerce.
    // The first `return` never runs, and only pins down the block's output type. The variable
    // `future` keeps clippy from suggesting `async fn`.
    quote! {
        let #future = async move {
            if let ::core::option::Option::Some(#value) = ::core::option::Option::None::<#reply> {
                return #value;
            }
            #(#rebindings)*
            #(#statements)*
        };
        #future
    }
}
