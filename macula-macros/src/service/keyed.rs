//! Validates `#[service(keyed)]`, and generates its additions to the trait and the client.

use proc_macro2::{Ident, TokenStream};
use quote::quote;
use syn::{FnArg, ItemTrait, ReceiverKind, Signature, TraitItem};

use crate::recover::CompileErrors;
use crate::service::model::{ApiMethod, CallSettings, ServiceArgs, ServiceTrait};

/// Checks that no option or name conflicts with `keyed`, whose token is `keyword`.
pub(crate) fn check(
    keyword: &Ident,
    args: &ServiceArgs,
    item: &ItemTrait,
    methods: &[ApiMethod],
    errors: &mut CompileErrors,
) {
    if args.singleton {
        errors.at(
            keyword,
            "`keyed` cannot be combined with `singleton`, because a keyed service runs on many \
             nodes, with one actor per key; remove `singleton`",
        );
    }
    if args.transparent {
        errors.at(
            keyword,
            "`keyed` cannot be combined with `transparent`, because the client needs a \
         key and so cannot implement the trait; remove `transparent`",
        );
    }
    reject_routing_options(keyword, &args.call_settings, errors);
    for method in methods {
        reject_routing_options(&method.ident, &method.options.call_settings, errors);
    }
    if let Some(method) = methods.iter().find(|method| method.ident == "key") {
        errors.at(
            &method.ident,
            "method name `key` is reserved by the client of a `keyed` service; rename the \
             method, and add `#[api(name = \"key\")]` to keep its wire name if needed",
        );
    }
    if let Some(name) = declared_on_leave(item) {
        errors.at(
            name,
            "`on_leave` is already defined for a `keyed` service; remove it here, and write \
             `async fn on_leave(&mut self, reason: LeaveReason)` in the implementation",
        );
    }
}

fn reject_routing_options(ident: &Ident, call_settings: &CallSettings, errors: &mut CompileErrors) {
    let options = [
        ("on", call_settings.on.is_some()),
        ("policy", call_settings.policy.is_some()),
        ("stragglers", call_settings.stragglers.is_some()),
    ];
    for (option, _) in options.iter().filter(|(_, is_set)| *is_set) {
        errors
            .at(ident, format!("a `keyed` service routes each call by its key; remove `{option}`"));
    }
}

pub(crate) fn check_borrowed_self(sig: &Signature, errors: &mut CompileErrors) {
    const RULE: &str =
        "the actor outlives the call, so an `#[api]` method must take `&mut self` or `&self`";
    match sig.inputs.first() {
        Some(FnArg::Receiver(receiver)) => match &receiver.kind {
            ReceiverKind::Reference(..) => {}
            _ => errors.at(receiver, RULE),
        },
        _ => errors.at(
            &sig.ident,
            format!("{RULE} as its first parameter; write `{}(&mut self, ..)`", sig.ident),
        ),
    }
}

fn declared_on_leave(item: &ItemTrait) -> Option<&Ident> {
    item.items.iter().find_map(|member| match member {
        TraitItem::Fn(function) if function.sig.ident == "on_leave" => Some(&function.sig.ident),
        _ => None,
    })
}

pub(crate) fn declares_on_leave(item: &ItemTrait) -> bool {
    declared_on_leave(item).is_some()
}

/// Generates the `on_leave` method that is added to the trait.
pub(crate) fn on_leave(service: &ServiceTrait) -> Option<TokenStream> {
    let krate = &service.krate;
    if service.args.keyed.is_none() || declares_on_leave(&service.item) {
        return None;
    }
    let future = quote!(::core::future::Future<Output = ()> + ::core::marker::Send);
    let reason = quote!(reason: #krate::keyed::LeaveReason);
    let ready = quote!(::core::future::ready(()));
    // An `#[async_trait]` impl needs exactly the signature that `async_trait` generates.
    let (signature, body) = if uses_async_trait(service) {
        let signature = quote! {
            <'life0, 'async_trait>(&'life0 mut self, #reason)
                -> ::core::pin::Pin<::std::boxed::Box<dyn #future + 'async_trait>>
            where 'life0: 'async_trait, Self: 'async_trait
        };
        (signature, quote!(::std::boxed::Box::pin(#ready)))
    } else {
        (quote!((&mut self, #reason) -> impl #future), ready)
    };
    Some(quote! {
        /// Runs for up to 5 s before the actor is deactivated, after its last call. It does not run after a
        /// crash, a lost lock, `Key::discard`, or an interrupted `&mut self` method or timer. By default it does nothing.
        fn on_leave #signature {
            let _ = reason;
            #body
        }
    })
}

/// Whether `#[async_trait]` is below `#[service]`, or was above it and has already added its
/// lifetime.
fn uses_async_trait(service: &ServiceTrait) -> bool {
    let mut lifetimes = service.methods.iter().flat_map(|method| method.sig.generics.lifetimes());
    service.async_trait.is_some() || lifetimes.any(|param| param.lifetime.ident == "async_trait")
}

/// Generates the client's built-in methods, followed by the service's `methods`. The type parameter
/// `__K` is a typestate that tracks whether the client has a key.
pub(crate) fn client(service: &ServiceTrait, methods: TokenStream) -> TokenStream {
    let krate = &service.krate;
    let client = &service.client;
    let contract = service.bound();
    let vis = service.visibility();
    let is_unused = |name: &str| service.methods.iter().all(|method| method.ident != name);
    let named = is_unused("named").then(|| {
        quote! {
            /// Returns a client for the service instance that was started under this name.
            ///
            /// # Errors
            ///
            /// The name is not a valid service name.
            #vis fn named(
                node: &#krate::Node,
                name: &::core::primitive::str,
            ) -> ::core::result::Result<Self, #krate::server::BadServiceName> {
                __nebula::Handle::named(node, name).map(|handle| Self(handle, #krate::keyed::NoKey))
            }
        }
    });
    let key = is_unused("key").then(|| {
        quote! {
            /// Returns a client for the actor with this key. The key must have 1 to 256 bytes as a string;
            /// otherwise each call fails before it is sent.
            #vis fn key(&self, key: impl ::core::fmt::Display) -> #client<#krate::keyed::WithKey> {
                #client(::core::clone::Clone::clone(&self.0), #krate::keyed::WithKey::new(&key))
            }
        }
    });
    quote! {
        impl #client {
            /// Creates a client that routes each call through `node` to the actor for its key.
            #vis fn new(node: &#krate::Node) -> Self {
                Self(__nebula::Handle::new(node), #krate::keyed::NoKey)
            }

            #named

            /// Creates a test client that calls this one actor for every key, without a node or network.
            #vis fn local(object: impl #contract) -> Self {
                Self(__nebula::Handle::local_object(object), #krate::keyed::NoKey)
            }
        }

        impl<__K: ::core::clone::Clone> #client<__K> {
            #key

            /// Returns a client with different default call options.
            #vis fn with(
                &self,
                set: impl ::core::ops::FnOnce(#krate::Options) -> #krate::Options,
            ) -> Self {
                Self(__nebula::Handle::with(&self.0, set), ::core::clone::Clone::clone(&self.1))
            }

            /// Returns a client for a task that a handler spawns: its calls inherit the deadline
            /// and the cancellation of `cx`.
            #vis fn within(&self, cx: &#krate::Context) -> Self {
                Self(__nebula::Handle::within(&self.0, cx), ::core::clone::Clone::clone(&self.1))
            }

            #methods
        }
    }
}
