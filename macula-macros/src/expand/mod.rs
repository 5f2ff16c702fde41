//! Generates the code of a service. The user's trait comes first, with its own tokens and with
//! `async fn` desugared. The rest is small, since generics in nebula do the work.

mod client;
mod dispatch;
mod info;

use macula_selector::Selector;
use proc_macro2::{Ident, Span, TokenStream};
use quote::{ToTokens, quote, quote_spanned};
use syn::{AttrStyle, Attribute, Item, Pat, TraitItem, TraitItemFn, WherePredicate};

use crate::model::ServiceTrait;
use crate::read::read_service;
use crate::recover::CompileErrors;
use crate::syntax::{parameters, reply_type};
use crate::{check, keyed, model, recover, selector, streams, syntax};

/// `#[service(args)] item`.
pub(crate) fn service(args: TokenStream, item: TokenStream) -> TokenStream {
    let mut errors = CompileErrors::default();
    let args = model::service(args, &mut errors);
    let item_trait = match syn::parse2(item.clone()) {
        Ok(Item::Trait(item_trait)) => item_trait,
        Ok(other) => return recover::not_a_trait(other, args.krate.as_ref(), errors),
        Err(error) => return recover::unread(item, error, errors),
    };
    let service = read_service(item_trait, args, &mut errors);
    let contract = expand(&service);
    // If a method was refused, the client would lack it, which would cause another error.
    let transparent = service.args.transparent && errors.count() == 0;
    let generated = service.usable.then(|| {
        let krate = &service.krate;
        // Generated code has the spans of the user's code, so that errors are shown there; lints
        // must therefore be disabled explicitly.
        let lints = quote! {
            #[allow(clippy::all, clippy::nursery, clippy::pedantic, clippy::restriction)]
            #[allow(dead_code, deprecated, nonstandard_style, unreachable_pub)]
        };
        let client = client::expand(&service, &lints);
        let methods = client::methods(&service);
        let descriptions = client::descriptions(&service);
        let dispatch = dispatch::expand(&service, transparent);
        quote! {
            #client
            #lints
            #[allow(missing_copy_implementations, missing_debug_implementations)]
            const _: () = {
                use #krate::__private as __nebula;
                #methods
                #descriptions
                #dispatch
            };
        }
    });
    let warning = check::few_global_methods(&service.methods).filter(|_| service.args.global);
    let errors = errors.into_tokens();
    // Uses the import of `api`, which would otherwise count as unused, since the compiler never
    // sees the attribute on a method.
    let seen = Ident::new(recover::SEEN, Span::call_site());
    let api = service.api_paths.iter().map(|path| quote!(#[#path(#seen)] const _: () = ();));
    quote!(#contract #generated #(#api)* #warning #errors)
}

/// `sel!(tokens)`.
pub(crate) fn sel(tokens: TokenStream) -> TokenStream {
    let (krate, tokens) = match syntax::split(tokens) {
        Ok(parts) => parts,
        Err(error) => return selector(&TokenStream::new(), Err(error)),
    };
    selector(&krate, selector::from_tokens(tokens).map(|read| read.selector))
}

/// Generates the expression for a parsed selector.
pub(crate) fn selector(krate: &TokenStream, read: syn::Result<Selector>) -> TokenStream {
    match read.map(|selector| selector.to_string()) {
        Ok(text) => quote! {{
            static SELECTOR: ::std::sync::LazyLock<#krate::Selector> =
                ::std::sync::LazyLock::new(|| #krate::__private::parse_selector(#text));
            ::core::clone::Clone::clone(&*SELECTOR)
        }},
        Err(error) => {
            let error = error.to_compile_error();
            quote!({ #error })
        }
    }
}

pub(crate) fn expand(service: &ServiceTrait) -> TokenStream {
    let item = &service.item;
    let (outer, inner) = split(&item.attrs);
    let (vis, unsafety, auto) = (&item.vis, item.unsafety, item.modifiers.auto_token);
    let (trait_token, ident) = (item.trait_token, &item.ident);
    // Invalid, but kept: without its parameters, the trait would cause misleading errors.
    let generics = &item.generics;
    let clause = &generics.where_clause;
    let bounds =
        quote_spanned!(ident.span()=> ::core::marker::Send + ::core::marker::Sync + 'static);
    let supertraits = item.supertraits.iter().map(|bound| quote!(#bound +));
    let members = item.items.iter().map(|member| written(member, &service.refused));
    let docs = service.usable.then(|| {
        let link =
            format!(" - [`{0}`]: calls this service, wherever it is provided.", service.client);
        quote!(#[doc = ""] #[doc = " # Generated items"] #[doc = ""] #[doc = #link])
    });
    let mut expanded = quote! {
        #(#outer)* #docs
        #vis #unsafety #auto #trait_token #ident #generics: #(#supertraits)* #bounds #clause
    };
    let on_leave = keyed::on_leave(service);
    let members = quote!(#(#inner)* #(#members)* #on_leave);
    item.brace_token.surround(&mut expanded, |body| body.extend(members));
    expanded
}

fn split(attrs: &[Attribute]) -> (Vec<&Attribute>, Vec<&Attribute>) {
    attrs.iter().partition(|attr| matches!(attr.style, AttrStyle::Outer))
}

fn written(member: &TraitItem, refused: &[Ident]) -> TokenStream {
    match member {
        TraitItem::Fn(function) if function.sig.asyncness.is_some() => {
            // Prevents another error about the size of a refused `-> Option<Self>`.
            let refused = refused.contains(&function.sig.ident);
            desugared(function, refused.then(|| syn::parse_quote!(Self: ::core::marker::Sized)))
        }
        other => other.to_token_stream(),
    }
}

/// `async fn f(..) -> T` as `fn f(..) -> impl Future<Output = T> + Send`.
fn desugared(function: &TraitItemFn, bound: Option<WherePredicate>) -> TokenStream {
    let (outer, inner) = split(&function.attrs);
    let mut sig = function.sig.clone();
    // An error about the function points where `async` stood, not past it.
    if let Some(word) = sig.asyncness.take() {
        sig.fn_token.span = word.span;
    }
    let name = sig.ident.span();
    let reply = streams::with_send(reply_type(&sig.output, name));
    // With the span of the name, "required by this bound" is shown at the method.
    let output = quote_spanned! {name=>
        -> impl ::core::future::Future<Output = #reply> + ::core::marker::Send
    };
    sig.output = syn::ReturnType::Default;
    if let Some(bound) = bound {
        sig.generics.make_where_clause().predicates.push(bound);
    }
    let clause = sig.generics.where_clause.take();
    match &function.default {
        None => {
            let end = function.semi_token;
            quote!(#(#outer)* #sig #output #clause #end)
        }
        Some(block) => {
            // An `async fn` keeps its arguments until it ends, even unused ones.
            let kept = parameters(&sig).filter_map(|typed| match &*typed.pat {
                Pat::Ident(pat) if pat.mutability.is_none() && pat.by_ref.is_none() => {
                    let ident = &pat.ident;
                    Some(quote!(let #ident = #ident;))
                }
                _ => None,
            });
            let statements = &block.stmts;
            quote! {
                #(#outer)*
                #[allow(clippy::manual_async_fn)]
                #sig #output #clause {
                    #(#inner)*
                    async move { #(#kept)* #(#statements)* }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
