//! The types that cross the mesh in the signature of a method: `impl Stream<Item = T>` as its reply,
//! `Incoming<T>` as an argument, and the check that all others are owned.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{ToTokens, quote, quote_spanned};
use syn::punctuated::Punctuated;
use syn::spanned::Spanned as _;
use syn::{
    GenericArgument, PathArguments, PathSegment, Signature, Token, Type, TypeImplTrait,
    TypeParamBound, TypePath, TypeReference, TypeTraitObject,
};

use crate::recover::CompileErrors;
use crate::syntax;
use crate::syntax::{bare, last_segment, type_arguments};

/// A reply that is a stream, or a `Result` with one.
pub(crate) struct StreamReply {
    pub(crate) item: Type,
    /// The error type of the `Result`.
    pub(crate) error: Option<Type>,
}

/// Finds the stream in the type of a reply.
pub(crate) fn reply(ty: &Type) -> Option<StreamReply> {
    if let Some(item) = item_of(ty) {
        return Some(StreamReply { item: item.clone(), error: None });
    }
    let result = last_segment(ty).filter(|last| last.ident == "Result")?;
    match type_arguments(result)[..] {
        [value, error] => {
            Some(StreamReply { item: item_of(value)?.clone(), error: Some(error.clone()) })
        }
        _ => None,
    }
}

/// The type of the items that an argument `Incoming<T>` yields.
pub(crate) fn input(ty: &Type) -> Option<&Type> {
    let last = last_segment(ty).filter(|last| last.ident == "Incoming")?;
    match type_arguments(last)[..] {
        [item] => Some(item),
        _ => None,
    }
}

/// The type of the items of `impl Stream<Item = T>`.
fn item_of(ty: &Type) -> Option<&Type> {
    let Type::ImplTrait(ty) = bare(ty) else { return None };
    item_in(stream_bound(&ty.bounds)?)
}

fn item_in(stream: &PathSegment) -> Option<&Type> {
    let PathArguments::AngleBracketed(arguments) = &stream.arguments else { return None };
    arguments.args.iter().find_map(|argument| match argument {
        GenericArgument::AssocType(item) if item.ident == "Item" => Some(&item.ty),
        _ => None,
    })
}

fn stream_bound(bounds: &Punctuated<TypeParamBound, Token![+]>) -> Option<&PathSegment> {
    bounds.iter().find_map(|bound| match bound {
        TypeParamBound::Trait(bound) => {
            bound.path.segments.last().filter(|last| last.ident == "Stream")
        }
        _ => None,
    })
}

/// The reply as the trait declares it: its stream can be sent to another thread.
pub(crate) fn with_send(mut ty: Type) -> Type {
    fn add(ty: &mut Type) {
        match ty {
            Type::Group(group) => add(&mut group.elem),
            Type::Paren(paren) => add(&mut paren.elem),
            Type::ImplTrait(stream) if stream_bound(&stream.bounds).is_some() => {
                stream.bounds.push(syn::parse_quote!(::core::marker::Send));
            }
            Type::Path(path) => {
                let last = path.path.segments.last_mut();
                let Some(PathArguments::AngleBracketed(arguments)) =
                    last.map(|last| &mut last.arguments)
                else {
                    return;
                };
                for argument in &mut arguments.args {
                    if let GenericArgument::Type(ty) = argument {
                        add(ty);
                    }
                }
            }
            _ => {}
        }
    }
    if reply(&ty).is_some() {
        add(&mut ty);
    }
    ty
}

/// Reports an `impl Trait` that is no stream, or no stream in this place. Returns whether it did.
pub(crate) fn misplaced(ty: &TypeImplTrait, what: &str, errors: &mut CompileErrors) -> bool {
    let Some(stream) = stream_bound(&ty.bounds) else { return false };
    let Some(item) = item_in(stream).map(syntax::readable) else {
        errors.at(stream, "a stream names the type of its items: write `impl Stream<Item = T>`");
        return true;
    };
    errors.at(
        ty,
        match what {
            "an argument" => format!("a stream that comes in is `Incoming<{item}>`: write that"),
            _ => format!(
                "a stream is all that a method returns: write `impl Stream<Item = {item}>`, or \
                 `Result<impl Stream<Item = {item}>, E>`"
            ),
        },
    );
    true
}

/// Reports a `dyn Stream`. Returns whether it did.
pub(crate) fn dynamic(ty: &TypeTraitObject, what: &str, errors: &mut CompileErrors) -> bool {
    let Some(stream) = stream_bound(&ty.bounds) else { return false };
    report_type(ty, item_in(stream), what, errors);
    true
}

/// Reports `Streaming<T>` and `Incoming<T>` where they cannot be. Returns whether it did.
pub(crate) fn misplaced_type(path: &TypePath, what: &str, errors: &mut CompileErrors) -> bool {
    let last = path.path.segments.last();
    let Some(last) = last.filter(|last| last.ident == "Streaming" || last.ident == "Incoming")
    else {
        return false;
    };
    // Another type may have the same name.
    let Some(item) = type_arguments(last).first().copied() else { return false };
    report_type(path, Some(item), what, errors);
    true
}

fn report_type(at: &impl ToTokens, item: Option<&Type>, what: &str, errors: &mut CompileErrors) {
    let item = item.map_or_else(|| "T".to_owned(), syntax::readable);
    errors.at(
        at,
        match what {
            "an argument" => format!("a stream that comes in is an argument `Incoming<{item}>`"),
            _ => format!("a method returns a stream as `impl Stream<Item = {item}>`: write that"),
        },
    );
}

/// Checks that a method takes one stream at most.
pub(crate) fn one_input(sig: &Signature, types: &[&Type], errors: &mut CompileErrors) {
    if let Some(second) = types.iter().filter(|ty| input(ty).is_some()).nth(1) {
        errors.at(
            second,
            format!(
                "`{}` takes more than one stream: merge them into one, whose items are an enum",
                sig.ident
            ),
        );
    }
}

impl StreamReply {
    /// The type that the client's call returns, where `__nebula` is nebula's private module and
    /// `shape` is that of the items.
    pub(crate) fn returned(&self, shape: &TokenStream) -> TokenStream {
        let item = &self.item;
        // Items that cannot be sent are reported where they are written.
        let streaming = quote_spanned! {self.span()=>
            __nebula::Streaming<
                <#shape as __nebula::ShapeOf<#item>>::Value,
                <#shape as __nebula::ShapeOf<#item>>::Error,
            >
        };
        match &self.error {
            None => streaming,
            Some(error) => quote!(::core::result::Result<#streaming, #error>),
        }
    }

    /// The shape of this reply.
    pub(crate) fn shape(&self, shape: &TokenStream) -> TokenStream {
        let (item, is_result) = (&self.item, self.error.is_some());
        quote_spanned!(self.span()=> __nebula::StreamShape<#is_result, #shape, #item>)
    }

    /// The code that sends the items of the stream which `call` returns.
    pub(crate) fn send(&self, shape: &TokenStream, cx: &Ident, call: &TokenStream) -> TokenStream {
        let send = |stream: &TokenStream| quote_spanned!(self.span()=> __nebula::send_items::<#shape, _, _>(&#cx, #stream).await);
        if self.error.is_none() {
            return send(call);
        }
        let stream = Ident::new("stream", Span::mixed_site()).to_token_stream();
        let sent = send(&stream);
        quote! {
            match #call {
                ::core::result::Result::Ok(#stream) => ::core::result::Result::Ok(#sent),
                ::core::result::Result::Err(error) => ::core::result::Result::Err(error),
            }
        }
    }

    /// For the documentation of the client's method.
    pub(crate) fn readable(&self) -> String {
        let streaming = match (last_segment(&self.item), &self.item) {
            (Some(last), _) if last.ident == "Result" => {
                let types = type_arguments(last).into_iter().map(syntax::readable);
                format!("Streaming<{}>", types.collect::<Vec<_>>().join(", "))
            }
            (_, item) => format!("Streaming<{}>", syntax::readable(item)),
        };
        match &self.error {
            None => streaming,
            Some(error) => format!("Result<{streaming}, {}>", syntax::readable(error)),
        }
    }

    /// Where an error about the items is shown.
    pub(crate) fn span(&self) -> Span {
        self.item.span()
    }
}

/// Checks that a type and its arguments contain no borrowed or unnamed types, and no unsized ones
/// outside pointers such as `Box<str>`.
pub(super) fn owned(ty: &Type, what: &str, sized: bool, errors: &mut CompileErrors) {
    match bare(ty) {
        Type::Reference(reference) => {
            let instead = owned_form(reference);
            errors.at(ty, format!("{what} crosses the mesh, so it is owned: write `{instead}`"));
        }
        Type::ImplTrait(ty) if misplaced(ty, what, errors) => {}
        Type::ImplTrait(ty) => errors
            .at(ty, format!("{what} has a type both sides know: `impl Trait` is not one, name it")),
        Type::TraitObject(ty) if dynamic(ty, what, errors) => {}
        Type::TraitObject(ty) => errors.at(
            ty,
            format!("{what} has a type both sides know: `dyn Trait` is not one, write an enum"),
        ),
        Type::Infer(ty) => errors.at(ty, format!("{what} has a type both sides know: name it")),
        Type::FnPtr(ty) => errors.at(ty, format!("{what} is data: a function cannot be sent")),
        Type::Ptr(ty) => errors.at(ty, format!("{what} is data: a pointer cannot be sent")),
        Type::Never(ty) => errors.at(ty, format!("{what} has values, `!` has none")),
        Type::Slice(slice) if !sized => owned(&slice.elem, what, true, errors),
        Type::Slice(slice) => {
            let item = syntax::readable(&slice.elem);
            errors.at(slice, format!("{what} has a known size: write `Vec<{item}>`"));
        }
        Type::Array(array) => owned(&array.elem, what, true, errors),
        Type::Tuple(tuple) => tuple.elems.iter().for_each(|ty| owned(ty, what, true, errors)),
        Type::Path(path) => owned_path(path, what, sized, errors),
        _ => {}
    }
}

fn owned_path(path: &TypePath, what: &str, sized: bool, errors: &mut CompileErrors) {
    if misplaced_type(path, what, errors) {
        return;
    }
    if sized && path.path.is_ident("str") {
        errors.at(path, format!("{what} has a known size: write `String`"));
    }
    if path.path.segments.first().is_some_and(|first| first.ident == "Self") {
        errors.at(
            path,
            format!("{what} has a type both sides know: `Self` differs from node to node"),
        );
    }
    for segment in &path.path.segments {
        let PathArguments::AngleBracketed(arguments) = &segment.arguments else { continue };
        let sized = ["Option", "Result", "Vec"].iter().any(|name| segment.ident == name);
        for argument in &arguments.args {
            match argument {
                GenericArgument::Type(ty) => owned(ty, what, sized, errors),
                GenericArgument::Lifetime(lifetime) if lifetime.ident != "static" => {
                    errors.at(lifetime, format!("{what} crosses the mesh, so it borrows nothing"))
                }
                _ => {}
            }
        }
    }
}

/// `&str` → `String`, `&[T]` → `Vec<T>`, `&T` → `T`.
fn owned_form(reference: &TypeReference) -> String {
    match bare(&reference.elem) {
        Type::Path(path) if path.path.is_ident("str") => "String".to_owned(),
        Type::Slice(slice) => format!("Vec<{}>", syntax::readable(&slice.elem)),
        Type::Reference(inner) => owned_form(inner),
        other => syntax::readable(other),
    }
}
