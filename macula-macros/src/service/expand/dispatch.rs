//! Generates the dispatch of calls to the implementation, for a block where `__nebula` is nebula's
//! private module.

use proc_macro2::{Ident, Literal, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned as _;

use crate::recover::generated_span;
use crate::service::model::{ApiMethod, ServiceTrait};
use crate::service::{check, keyed};
use crate::signature::reply::{AsyncStyle, Reply};

pub(super) fn expand(service: &ServiceTrait) -> TokenStream {
    let bound = service.bound();
    let client = &service.client;
    let arms = service.methods.iter().map(|method| arm(service, method));
    if service.args.keyed.is_some() {
        return keyed_impl(service, quote!(#(#arms)*));
    }
    let is_sized = service.methods.iter().any(|method| check::needs_sized_self(&method.sig));
    let maybe_unsized = (!is_sized).then(|| quote!(+ ?::core::marker::Sized));
    let dispatch = quote! {
        fn dispatch(
            self: ::std::sync::Arc<Self>,
            method: u16,
            input: &mut __nebula::Input<'_>,
        ) -> __nebula::Started {
            match method {
                #(#arms)*
                _ => input.unknown(),
            }
        }
    };
    // These spans make rustc show the trait names when it lists the services of a type.
    let provides = quote_spanned! {generated_span(service.item.ident.span())=>
        impl<__T: #bound #maybe_unsized> __nebula::Provides<#client>
            for __nebula::Provider<__T>
        {
            #dispatch
        }
    };
    quote! {
        #[automatically_derived]
        #provides
    }
}

/// The hygienic identifier `turn`, which the user's arguments cannot shadow.
fn actor_guard_ident() -> Ident {
    Ident::new("turn", Span::mixed_site())
}

fn keyed_impl(service: &ServiceTrait, arms: TokenStream) -> TokenStream {
    let krate = &service.krate;
    let client = &service.client;
    let actor_guard = actor_guard_ident();
    let path = service.path();
    let bound = service.bound();
    let leave = if keyed::declares_on_leave(&service.item) {
        // This case is already reported as an error; avoid follow-up errors.
        quote!(::core::future::ready(::core::mem::drop((object, reason))))
    } else {
        quote!(<__T as #path>::on_leave(object, reason))
    };
    quote! {
        #[automatically_derived]
        impl<__T: #bound> __nebula::ProvidesKeyed<#client, __T> for __nebula::Provider<__T> {
            fn dispatch(
                mut #actor_guard: __nebula::Turn<__T>,
                method: u16,
                input: &mut __nebula::Input<'_>,
            ) -> __nebula::Started {
                match method {
                    #arms
                    _ => input.unknown(),
                }
            }

            fn leave(
                object: &mut __T,
                reason: #krate::keyed::LeaveReason,
            ) -> ::core::pin::Pin<::std::boxed::Box<dyn ::core::future::Future<Output = ()> + ::core::marker::Send + '_>> {
                ::std::boxed::Box::pin(#leave)
            }
        }
    }
}

fn arm(service: &ServiceTrait, method: &ApiMethod) -> TokenStream {
    let module = &service.module;
    let ApiMethod { cfgs, index, marker, .. } = method;
    let index = Literal::u16_unsuffixed(*index);
    let marker = quote!(#module::#marker);
    // Hygienic, since a user's argument may also be named `cx`.
    let cx = Ident::new("cx", Span::mixed_site());
    let values = method.values().map(|argument| &argument.name);
    let params = quote!(#cx, (#(#values,)*));
    let input = method.input().map(|input| &input.name);
    // A returned stream may borrow the arguments or the service, so it must be sent while they are
    // in scope.
    let (inner_kind, outer_kind) = if method.reply.may_borrow() || input.is_some() {
        (method.reply_kind(), None)
    } else {
        (None, method.reply_kind())
    };
    let handler = handler(service, method, &cx, inner_kind);
    let run_call = match (input, outer_kind) {
        (Some(input), _) => {
            quote!(run_with_input::<#marker, _, _>(move |#params, #input| #handler))
        }
        (None, Some(reply_kind)) => {
            quote!(run_as::<#marker, #reply_kind, _, _>(move |#params| #handler))
        }
        (None, None) => quote!(run::<#marker, _, _>(move |#params| #handler)),
    };
    quote!(#(#cfgs)* #index => input.#run_call,)
}

/// Generates the future that calls the method. If `reply_kind` is given, the future uses it to convert
/// the method's return value into the reply.
fn handler(
    service: &ServiceTrait,
    method: &ApiMethod,
    cx: &Ident,
    reply_kind: Option<TokenStream>,
) -> TokenStream {
    let path = service.path();
    let ident = &method.ident;
    let reply = Reply::variable();
    let actor_guard = service.args.keyed.as_ref().map(|_| actor_guard_ident());
    let receiver = match &actor_guard {
        Some(actor_guard) if check::takes_shared_ref(&method.sig) => {
            quote!(#actor_guard.begin_shared())
        }
        Some(actor_guard) => quote!(#actor_guard.begin()),
        None if check::takes_arc(&method.sig) => quote!(::std::sync::Arc::clone(&self.0)),
        None => quote!(&*self.0),
    };
    let context = method.context.as_ref().map(|ty| {
        let cast = quote_spanned!(generated_span(ty.span())=> <#ty as __nebula::IsContext>::cast);
        quote!(#cast(&#cx),)
    });
    let args = method.args.iter().map(|argument| &argument.name);
    let await_suffix = (method.reply.style != AsyncStyle::Stream).then(|| quote!(.await));
    // Use a qualified path, because a same-named method of another trait in scope would win method
    // resolution if it takes `self` by value.
    let mut body = quote!(#path::#ident(#receiver, #context #(#args),*) #await_suffix);
    if let Some(to_owned) = &method.reply.to_owned {
        body = quote!(let #reply = #body; #to_owned);
    }
    if let Some(reply_kind) = reply_kind {
        let span = generated_span(method.reply.declared.span());
        body = quote_spanned!(span=> <#reply_kind as __nebula::Returns<_>>::reply(&#cx, async { #body }).await);
    }
    if let Some(actor_guard) = actor_guard {
        body = quote!(let #reply = { #body }; #actor_guard.end(); #reply);
    }
    let from_wire = method.args.iter().map(|argument| &argument.from_wire);
    // Dropping the context cancels its calls, so it must live as long as the body.
    quote!(async move { let _ = &#cx; #(#from_wire)* #body })
}
