//! Generates the client.

use proc_macro2::TokenStream;
use quote::{ToTokens, quote, quote_spanned};
use syn::Visibility;
use syn::ext::IdentExt as _;
use syn::spanned::Spanned as _;

use crate::attributes::{self, is_doc_hidden};
use crate::recover::{error_body, generated_span, respan};
use crate::service::check::RESERVED_METHOD_NAMES;
use crate::service::keyed;
use crate::service::model::{ApiMethod, RejectedMethod, ServiceTrait};
use crate::signature::streams;
use crate::syntax::{is_context, parameters};

pub(super) fn expand(service: &ServiceTrait, lints: &TokenStream) -> TokenStream {
    let krate = &service.krate;
    let ident = &service.item.ident;
    let client = &service.client;
    let vis = service.visibility();
    let span = generated_span(client.span());
    let hidden = service.item.attrs.iter().filter(|attr| is_doc_hidden(attr));
    let deprecated = attributes::select(&service.item.attrs, "deprecated");
    let docs = [
        format!(" A client for [`{ident}`] on any provider, with one method per `#[api]` method."),
        " A call can be configured before it is awaited. Cheap to clone.".into(),
    ];
    // Errors about the client point at the trait's name, and errors about a method at the method's
    // name.
    let handle = quote_spanned!(span=> #krate::__private::Handle<#client>);
    let definition = match service.args.keyed {
        Some(_) => {
            quote_spanned!(span=> #vis struct #client<Key = #krate::keyed::NoKey>(#handle, Key);)
        }
        None => quote_spanned!(span=> #vis struct #client(#handle);),
    };
    quote! {
        #(#hidden)*
        #(#[doc = #docs])*
        #(#deprecated)*
        #lints
        #[derive(::core::clone::Clone, ::core::fmt::Debug)]
        #definition
    }
}

/// The methods of the client and their markers, for a block where `__nebula` is nebula's private
/// module.
pub(super) fn methods(service: &ServiceTrait) -> TokenStream {
    let krate = &service.krate;
    let client = &service.client;
    let vis = service.visibility();
    let module = &service.module;
    let inner_vis = marker_visibility(&service.item.vis);
    let markers = service.methods.iter().map(|ApiMethod { cfgs, marker, .. }| {
        let marker = respan(marker.span(), quote!(#inner_vis struct #marker;));
        quote!(#(#cfgs)* #marker)
    });
    let methods = service.methods.iter().map(|method| client_method(service, method));
    let stubs = service.rejected.iter().filter_map(|method| stub(service, method));
    let methods = methods.chain(stubs);
    if service.args.keyed.is_some() {
        let client = keyed::client(service, quote!(#(#methods)*));
        return quote!(#vis mod #module { #(#markers)* } #client);
    }
    let (named, version) = named_and_version_methods(service);
    quote! {
        #vis mod #module { #(#markers)* }

        impl #client {
            /// Creates a client that calls any provider of the service through `node`.
            #vis fn new(node: &#krate::Node) -> Self {
                Self(__nebula::Handle::new(node))
            }

            #named

            /// Creates a client that calls `service` directly, without a node or network. Use it in
            /// tests, with a mock implementation or an `Arc` of one.
            #vis fn local<__H>(
                service: impl __nebula::IntoService<Self, __H>,
            ) -> Self {
                Self(__nebula::Handle::local(service))
            }

            /// Returns a client with different default call options.
            #vis fn with(
                &self,
                set: impl ::core::ops::FnOnce(#krate::Options) -> #krate::Options,
            ) -> Self {
                Self(__nebula::Handle::with(&self.0, set))
            }

            #version

            /// Returns a client for a task that a handler spawns: its calls inherit the deadline
            /// and the cancellation of `cx`.
            #vis fn within(&self, cx: &#krate::Context) -> Self {
                Self(__nebula::Handle::within(&self.0, cx))
            }

            #(#methods)*
        }
    }
}

/// Generates the client methods `named` and `version`, unless the service has methods with these
/// names.
fn named_and_version_methods(service: &ServiceTrait) -> (Option<TokenStream>, Option<TokenStream>) {
    let krate = &service.krate;
    let vis = service.visibility();
    let is_unused = |name: &str| service.methods.iter().all(|method| method.ident != name);
    let version = is_unused("version").then(|| {
        quote! {
            /// Returns a client that calls only matching versions: `>=1.2`, `^1.4`, `>=1.2, <2`.
            ///
            /// # Errors
            ///
            /// The string is not a valid version requirement.
            #vis fn version(
                &self,
                requirement: &::core::primitive::str,
            ) -> ::core::result::Result<Self, #krate::nodes::BadVersion> {
                __nebula::Handle::version(&self.0, requirement).map(Self)
            }
        }
    });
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
                __nebula::Handle::named(node, name).map(Self)
            }
        }
    });
    (named, version)
}

/// The visibility of the markers, which are one module deeper than the trait. It must match the
/// trait's: a wider visibility would leak a private argument type, and a narrower one would hide
/// the markers from the client.
fn marker_visibility(vis: &Visibility) -> TokenStream {
    let Visibility::Restricted(restricted) = vis else {
        return match vis {
            Visibility::Inherited => quote!(pub(super)),
            vis => vis.to_token_stream(),
        };
    };
    let path = &restricted.path;
    let first = path.segments.first().map(|first| first.ident.to_string());
    let rest = path.segments.iter().skip(1);
    match first.as_deref() {
        Some("self") => quote!(pub(in super #(::#rest)*)),
        Some("super") => quote!(pub(in super::#path)),
        _ => vis.to_token_stream(),
    }
}

/// The expressions for the sent arguments of a call: the tuple of its values, and then its stream.
pub(super) fn wire_arguments(service: &ServiceTrait, method: &ApiMethod) -> Vec<TokenStream> {
    let krate = &service.krate;
    let values = method.values().map(|argument| &argument.to_wire);
    let input = method.input().map(|input| &input.name);
    let input = input.map(|input| quote!(#krate::stream::Incoming::new(#input)));
    [quote!((#(#values,)*))].into_iter().chain(input).collect()
}

/// The `Handle` function to call, depending on whether the method has an input stream.
pub(super) fn call_function(method: &ApiMethod) -> TokenStream {
    match method.input() {
        None => quote!(__nebula::Handle::call),
        Some(_) => quote!(__nebula::Handle::call_with_input),
    }
}

fn client_method(service: &ServiceTrait, method: &ApiMethod) -> TokenStream {
    let krate = &service.krate;
    let module = &service.module;
    let vis = service.visibility();
    let ApiMethod { ident, marker, client_attrs, .. } = method;
    let params = method.args.iter().map(|argument| {
        let name = &argument.name;
        let declared = &argument.declared;
        let item = &argument.wire_type;
        if !argument.is_stream {
            return quote!(#name: #declared);
        }
        // The bounds carry the argument's span, so that an item type mismatch is reported there.
        quote_spanned! {generated_span(item.span())=>
            #name: impl #krate::stream::InputStream<Item = impl #krate::stream::InputItem<#item>>
        }
    });
    let function = call_function(method);
    let args = wire_arguments(service, method);
    let call = quote!(#function(&self.0, #(#args),*));
    let blank_line = method.documented.then(|| quote!(#[doc = ""]));
    let returns = format!(" Returns `{}`.", streams::client_return_type(&method.reply.canonical));
    if service.args.keyed.is_some() {
        return quote! {
            #(#client_attrs)* #blank_line #[doc = #returns]
            #vis fn #ident(&self, #(#params),*) -> #krate::Call<'_, #module::#marker, #krate::keyed::OneObject>
            where
                __K: __nebula::HasKey,
            {
                __nebula::HasKey::address(&self.1, #call)
            }
        };
    }
    quote! {
        #(#client_attrs)* #blank_line #[doc = #returns]
        #vis fn #ident(&self, #(#params),*) -> #krate::Call<'_, #module::#marker> {
            #call
        }
    }
}

/// Generates a stub for a rejected method. The stub returns an error type, which suppresses
/// follow-up errors at its call sites.
fn stub(service: &ServiceTrait, method: &RejectedMethod) -> Option<TokenStream> {
    let RejectedMethod { sig, cfgs } = method;
    let vis = service.visibility();
    let name = &sig.ident;
    let body = error_body();
    let is_taken = |other: &&str| name.unraw() == other;
    if RESERVED_METHOD_NAMES.iter().chain(&["key", "named", "version"]).any(is_taken) {
        return None;
    }
    let generics = sig.generics.type_params().map(|param| &param.ident);
    let params = parameters(sig).filter(|typed| !is_context(&typed.ty));
    let params = params.map(|_| quote!(_: impl ::core::marker::Sized));
    Some(quote! {
        #(#cfgs)*
        #vis fn #name<#(#generics),*>(&self, #(#params),*) -> __Error #body
    })
}
