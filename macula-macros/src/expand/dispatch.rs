//! Generates the dispatch of calls to the implementation, and the trait implementation for the
//! client of a transparent service, for a block where `__nebula` is nebula's private module.

use proc_macro2::{Ident, Literal, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned as _;

use crate::expand::client::shape;
use crate::keyed;
use crate::model::{ApiMethod, ServiceTrait};

pub(crate) fn expand(service: &ServiceTrait, transparent: bool) -> TokenStream {
    let (ident, client) = (&service.item.ident, &service.client);
    // Hygienic, since an argument of the user may be called `cx` too.
    let cx = Ident::new("cx", Span::mixed_site());
    let arms = service.methods.iter().map(|method| arm(service, method, &cx));
    let transparent = transparent.then(|| transparent_impl(service));
    if service.args.keyed.is_some() {
        return keyed_impl(service, quote!(#(#arms)*));
    }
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
    // These spans make rustc show the names of the traits where it lists the services of a type.
    let provides = quote_spanned! {ident.span()=>
        impl<__T: #ident> __nebula::Provides<#client>
            for __nebula::Provider<__T>
        {
            #dispatch
        }
    };
    quote! {
        #[automatically_derived]
        #provides
        #transparent
    }
}

/// The name of the turn, which no argument of the user can hide.
fn turn() -> Ident {
    Ident::new("turn", Span::mixed_site())
}

fn keyed_impl(service: &ServiceTrait, arms: TokenStream) -> TokenStream {
    let (krate, ident, client, turn) =
        (&service.krate, &service.item.ident, &service.client, turn());
    let leave = match keyed::declares_on_leave(&service.item) {
        // That is an error, which should be the only one.
        true => quote!(::core::future::ready(::core::mem::drop((object, reason)))),
        false => quote!(<__T as #ident>::on_leave(object, reason)),
    };
    quote! {
        #[automatically_derived]
        #[allow(unused_mut, unused_variables)]
        impl<__T: #ident> __nebula::ProvidesKeyed<#client, __T> for __nebula::Provider<__T> {
            fn dispatch(
                mut #turn: __nebula::Turn<__T>,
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

fn arm(service: &ServiceTrait, method: &ApiMethod, cx: &Ident) -> TokenStream {
    let (module, contract) = (&service.module, &service.item.ident);
    let ApiMethod { cfgs, index, ident, marker, .. } = method;
    let (index, args) = (Literal::u16_unsuffixed(*index), method.arg_names());
    let values = method.value_names();
    // Called by path, since another trait in scope may have a method with this name that takes
    // `self` by value.
    let context = method.takes_context.then(|| quote!(&#cx,));
    let turn = service.args.keyed.as_ref().map(|_| turn());
    let call = match &turn {
        Some(turn) => quote!(<__T as #contract>::#ident(#turn.begin(), #context #args).await),
        None => quote!(#contract::#ident(&*self.0, #context #args).await),
    };
    let body = match &method.stream {
        Some(stream) => stream.send(&shape(&stream.item), cx, &call),
        None if method.takes_context => call,
        // Dropping the context cancels its calls, so it must live as long as the body.
        None => quote!(let _ = &#cx; #call),
    };
    let reply = Ident::new("reply", Span::mixed_site());
    let body = match &turn {
        Some(turn) => quote!(let #reply = { #body }; #turn.end(); #reply),
        None => body,
    };
    match &method.input {
        None => quote! {
            #(#cfgs)*
            #index => input.run::<#module::#marker, _, _>(move |#cx, (#values)| async move { #body }),
        },
        Some((stream, _)) => quote! {
            #(#cfgs)*
            #index => input.run_with_input::<#module::#marker, _, _>(
                move |#cx, (#values), #stream| async move { #body },
            ),
        },
    }
}

fn transparent_impl(service: &ServiceTrait) -> TokenStream {
    let (ident, client) = (&service.item.ident, &service.client);
    let methods = service.methods.iter().map(|method| {
        let ApiMethod { cfgs, ident, reply, .. } = method;
        let params = method.args.iter().map(|(name, ty)| quote!(#name: #ty));
        let args = method.arg_names();
        // The span reports a missing `From<CallError>` at the reply.
        let into_app = quote_spanned!(reply.span()=> |error| error.into_app());
        quote! {
            #(#cfgs)*
            async fn #ident(&self, #(#params),*) -> #reply {
                #client::#ident(self, #args).await.map_err(#into_app)
            }
        }
    });
    quote! {
        #[automatically_derived]
        impl #ident for #client { #(#methods)* }
    }
}
