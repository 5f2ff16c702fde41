//! Generates the client, and for each method a marker type and its description.

use proc_macro2::{Group, Ident, Span, TokenStream, TokenTree};
use quote::{ToTokens, quote, quote_spanned};
use syn::spanned::Spanned as _;
use syn::{Attribute, Type, Visibility};

use super::info::{method_info, service_info};
use crate::model::{ApiMethod, ServiceTrait};
use crate::recover::ends;
use crate::syntax::{bare, last_segment};
use crate::{keyed, syntax};

pub(crate) fn expand(service: &ServiceTrait, lints: &TokenStream) -> TokenStream {
    let (krate, ident, client) = (&service.krate, &service.item.ident, &service.client);
    let vis = &service.item.vis;
    let hidden = service.item.attrs.iter().filter(|attr| is_doc_hidden(attr));
    let about = [
        format!(" Calls [`{ident}`], wherever it is provided: one method for each of its"),
        " `#[api]` methods, whose calls are set up before they are awaited. Cheap to clone.".into(),
    ];
    // An error about the client shows the name of the trait, one about a method its name.
    let definition = {
        let vis = spanned(vis.to_token_stream(), client.span());
        let handle = quote_spanned!(client.span()=> #krate::__private::Handle<#client>);
        match service.args.keyed {
            Some(_) => {
                quote_spanned!(client.span()=> #vis struct #client<Key = #krate::call::NoKey>(#handle, Key);)
            }
            None => quote_spanned!(client.span()=> #vis struct #client(#handle);),
        }
    };
    quote! {
        #(#hidden)*
        #(#[doc = #about])*
        #lints
        #[derive(::core::clone::Clone, ::core::fmt::Debug)]
        #definition
    }
}

/// The methods of the client and their markers; goes into the same block as [`descriptions`].
pub(crate) fn methods(service: &ServiceTrait) -> TokenStream {
    let (krate, client) = (&service.krate, &service.client);
    let vis = &service.item.vis;
    let (module, inner_vis) = (&service.module, one_deeper(vis));
    let markers = service.methods.iter().map(|method| {
        let (cfgs, marker) = (&method.cfgs, &method.marker);
        let vis = spanned(inner_vis.clone(), marker.span());
        let marker = quote_spanned!(marker.span()=> #vis struct #marker;);
        quote!(#(#cfgs)* #marker)
    });
    let methods = service.methods.iter().map(|method| client_method(service, method));
    if service.args.keyed.is_some() {
        let client = keyed::client(service, quote!(#(#methods)*));
        return quote!(#vis mod #module { #(#markers)* } #client);
    }
    let (named, version) = narrowed(service);
    quote! {
        #vis mod #module { #(#markers)* }

        impl #client {
            /// A client whose calls go through `node`: to any node that provides the service.
            #vis fn new(node: &#krate::Node) -> Self {
                Self(__nebula::Handle::new(node))
            }

            #named

            /// A client that calls `service` itself, without node and network: the mock of a test. It is
            /// an implementation of the service, or an `Arc` of one.
            #vis fn local<__H>(
                service: impl __nebula::IntoService<Self, __H>,
            ) -> Self {
                Self(__nebula::Handle::local(service))
            }

            /// The same client with other defaults for its calls.
            #vis fn with(
                &self,
                set: impl ::core::ops::FnOnce(#krate::Options) -> #krate::Options,
            ) -> Self {
                Self(__nebula::Handle::with(&self.0, set))
            }

            #version

            /// The same client for a task that a handler spawns: its calls inherit the deadline
            /// and the cancellation of `cx`.
            #vis fn within(&self, cx: &#krate::Context) -> Self {
                Self(__nebula::Handle::within(&self.0, cx))
            }

            #(#methods)*
        }
    }
}

/// Generates the constructors for a service with another name and for a range of versions, unless
/// the service has methods with these names.
fn narrowed(service: &ServiceTrait) -> (Option<TokenStream>, Option<TokenStream>) {
    let (krate, vis) = (&service.krate, &service.item.vis);
    let free = |name: &str| service.methods.iter().all(|method| method.ident != name);
    let version = free("version").then(|| {
        quote! {
            /// The same client for services of such a version: `>=1.2`, `^1.4`, `>=1.2, <2`.
            ///
            /// # Errors
            ///
            /// The text is no requirement.
            #vis fn version(
                &self,
                requirement: &::core::primitive::str,
            ) -> ::core::result::Result<Self, #krate::BadVersion> {
                __nebula::Handle::version(&self.0, requirement).map(Self)
            }
        }
    });
    let named = free("named").then(|| {
        quote! {
            /// The same for the service that was started under this name.
            ///
            /// # Errors
            ///
            /// No service can be called so.
            #vis fn named(
                node: &#krate::Node,
                name: &::core::primitive::str,
            ) -> ::core::result::Result<Self, #krate::BadServiceName> {
                __nebula::Handle::named(node, name).map(Self)
            }
        }
    });
    (named, version)
}

/// Generates the descriptions of the service and of each method, for a block where `__nebula` is
/// nebula's private module.
pub(crate) fn descriptions(service: &ServiceTrait) -> TokenStream {
    let client = &service.client;
    let impls = service.methods.iter().map(|method| method_impl(service, method));
    let info = service_info(service);
    let service = quote_spanned! {client.span()=>
        impl __nebula::Service for #client {
            const INFO: &'static __nebula::ServiceInfo = &#info;
        }
    };
    quote! {
        #(#impls)*
        #service
    }
}

/// The visibility of the markers, which are one module deeper than the trait. It must be the same
/// as the trait's: with more, a private argument type would leak; with less, the client could not
/// name them.
fn one_deeper(vis: &Visibility) -> TokenStream {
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

/// Moves the tokens to `span`.
fn spanned(tokens: TokenStream, span: Span) -> TokenStream {
    let moved = tokens.into_iter().map(|token| match token {
        TokenTree::Group(group) => {
            let mut moved = Group::new(group.delimiter(), spanned(group.stream(), span));
            moved.set_span(span);
            TokenTree::Group(moved)
        }
        mut token => {
            token.set_span(span);
            token
        }
    });
    moved.collect()
}

fn client_method(service: &ServiceTrait, method: &ApiMethod) -> TokenStream {
    let (krate, module, vis) = (&service.krate, &service.module, &service.item.vis);
    let ApiMethod { ident, marker, client_attrs, .. } = method;
    let params = method.args.iter().map(|(name, ty)| match &method.input {
        Some((input, item)) if input == name => {
            // The bounds point to the argument, where a stream of other items is reported.
            quote_spanned! {item.span()=>
                #name: impl #krate::stream::InputStream<Item = impl #krate::stream::InputItem<#item>>
            }
        }
        _ => quote!(#name: #ty),
    });
    let args = method.value_names();
    let call = match &method.input {
        None => quote!(__nebula::Handle::call(&self.0, (#args))),
        Some((input, _)) => quote! {
            __nebula::Handle::call_with_input(&self.0, (#args), #krate::Incoming::new(#input))
        },
    };
    let gap = method.documented.then(|| quote!(#[doc = ""]));
    let returns = match &method.stream {
        Some(stream) => stream.readable(),
        None => syntax::readable(&method.reply),
    };
    let returns = format!(" Returns `{returns}`.");
    if service.args.keyed.is_some() {
        return quote! {
            #(#client_attrs)* #gap #[doc = #returns]
            #vis fn #ident(&self, #(#params),*) -> #krate::Call<'_, #module::#marker, #krate::call::OneObject>
            where
                __K: __nebula::HasKey,
            {
                __nebula::HasKey::address(&self.1, #call)
            }
        };
    }
    quote! {
        #(#client_attrs)* #gap #[doc = #returns]
        #vis fn #ident(&self, #(#params),*) -> #krate::Call<'_, #module::#marker> {
            #call
        }
    }
}

fn method_impl(service: &ServiceTrait, method: &ApiMethod) -> TokenStream {
    let (krate, client, module) = (&service.krate, &service.client, &service.module);
    let ApiMethod { marker, cfgs, reply, .. } = method;
    let (args, assertions) = arguments(method);
    let info = method_info(service, method);
    let (reply, shape) = match &method.stream {
        Some(stream) => {
            let items = shape(&stream.item);
            let returned = stream.returned(&items);
            (quote_spanned!(stream.span()=> type Reply = #returned;), stream.shape(&items))
        }
        None => (quote_spanned!(reply.span()=> type Reply = #reply;), shape(reply)),
    };
    let input = match &method.input {
        Some((_, item)) => quote_spanned!(item.span()=> type Input = __nebula::Incoming<#item>;),
        None => quote!(
            type Input = ();
        ),
    };
    let name = marker.span();
    let error_status = match &method.stream {
        Some(stream) if stream.error.is_none() => None,
        _ => error_status(&method.reply),
    };
    let item_status = method.stream.as_ref().and_then(|stream| item_status(&stream.item));
    let idempotent = method.options.idempotent.then(|| {
        let idempotent = quote_spanned!(name=> impl #krate::Idempotent for #module::#marker {});
        // A library may have contracts that programs should not see, in the messages of the compiler too.
        let is_hidden = service.item.attrs.iter().any(is_doc_hidden);
        let hide = is_hidden.then(|| quote!(#[diagnostic::do_not_recommend]));
        quote!(#(#cfgs)* #hide #idempotent)
    });
    let described = quote_spanned! {name=>
        impl __nebula::Method for #module::#marker {
            type Api = #client;
            #args
            #input
            #reply
            type Shape = #shape;
            const INFO: &'static __nebula::MethodInfo = &#info;
            #error_status
            #item_status
        }
    };
    quote! {
        #(#cfgs)*
        #described
        #idempotent
        #assertions
    }
}

fn is_doc_hidden(attribute: &Attribute) -> bool {
    let is_hidden = |option: Ident| option == "hidden";
    attribute.path().is_ident("doc") && attribute.parse_args().is_ok_and(is_hidden)
}

/// The function that finds the status of the method's own error, if the reply may be a `Result`.
fn error_status(reply: &Type) -> Option<TokenStream> {
    if is_result(reply) == Some(false) {
        return None;
    }
    Some(quote! {
        fn error_status(reply: &Self::Reply) -> ::core::option::Option<__nebula::Status> {
            #[allow(unused_imports)]
            use __nebula::ErrorStatusFallback as _;
            __nebula::ErrorStatus(reply).nebula_error_status()
        }
    })
}

/// The same for the items of its stream.
fn item_status(item: &Type) -> Option<TokenStream> {
    (is_result(item) != Some(false)).then(|| {
        quote! {
            fn item_status(item: &dyn ::core::any::Any) -> ::core::option::Option<__nebula::Status> {
                #[allow(unused_imports)]
                use __nebula::ErrorStatusFallback as _;
                __nebula::ErrorStatus(item.downcast_ref::<#item>()?).nebula_error_status()
            }
        }
    })
}

/// Whether a type is a `Result`, if its name shows it.
fn is_result(ty: &Type) -> Option<bool> {
    match (bare(ty), last_segment(ty)) {
        (Type::Tuple(_), _) => Some(false),
        (_, Some(last)) if last.ident == "Result" => Some(true),
        (_, Some(last)) if ["Option", "Vec"].iter().any(|name| last.ident == name) => Some(false),
        _ if is_primitive(ty) => Some(false),
        _ => None,
    }
}

/// Whether the reply is a `Result`: a constant where the name of the type shows it, so that an
/// editor evaluates nothing, otherwise determined by the type.
pub(super) fn shape(reply: &Type) -> TokenStream {
    let result = match is_result(reply) {
        Some(result) => quote!(#result),
        None => quote! {{
            #[allow(unused_imports)]
            use __nebula::ProbeFallback as _;
            __nebula::Probe::<#reply>::RESULT
        }},
    };
    // The tokens span the reply, so that a reply that cannot be sent is reported where it is
    // written.
    let (first, last) = ends(reply);
    let nebula = Ident::new("__nebula", first);
    let close = quote_spanned!(last=> >);
    quote!(#nebula::Shape<#result #close)
}

/// Whether a type can always be sent; `()` is one of them.
fn is_primitive(ty: &Type) -> bool {
    const NAMES: [&str; 17] = [
        "bool", "char", "u8", "u16", "u32", "u64", "u128", "usize", "i8", "i16", "i32", "i64",
        "i128", "isize", "f32", "f64", "String",
    ];
    match bare(ty) {
        Type::Tuple(tuple) => tuple.elems.is_empty(),
        Type::Path(path) => NAMES.iter().any(|name| path.path.is_ident(name)),
        _ => false,
    }
}

/// The tuple type of the arguments, and the code that reports an argument that cannot be sent where
/// it is written: the tuple itself for a single argument, otherwise an assertion for each.
/// Primitive types need none.
fn arguments(method: &ApiMethod) -> (TokenStream, TokenStream) {
    let types = method.values().map(|(_, ty)| ty).collect::<Vec<_>>();
    let at = match types[..] {
        [only] => only.span(),
        _ => method.ident.span(),
    };
    let tuple = quote_spanned!(at=> type Args = (#(#types,)*););
    let mut seen = Vec::new();
    let mut assertions = TokenStream::new();
    for ty in types.iter().filter(|ty| types.len() > 1 && !is_primitive(ty)) {
        let text = syntax::readable(ty);
        if !seen.contains(&text) {
            let cfgs = &method.cfgs;
            let assertion = quote_spanned!(ty.span()=> assert_wire::<#ty>());
            assertions.extend(quote!(#(#cfgs)* __nebula::#assertion;));
            seen.push(text);
        }
    }
    (tuple, assertions)
}
