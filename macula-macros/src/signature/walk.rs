//! Searches and rewrites the types inside a type.

use proc_macro2::{Group, Ident, TokenStream, TokenTree};
use quote::ToTokens as _;
use syn::punctuated::Punctuated;
use syn::{GenericArgument, Path, PathArguments, PathSegment, Token, Type, TypeParamBound};

use crate::syntax::{last_segment, type_arguments, ungrouped};

pub(crate) type Bounds = Punctuated<TypeParamBound, Token![+]>;
type Replace<'f> = dyn FnMut(&Type) -> Option<Type> + 'f;

/// Rewrites the outermost types for which `replace` returns a replacement.
pub(crate) fn rewrite(ty: &Type, replace: &mut Replace<'_>) -> Type {
    let mut ty = ty.clone();
    rewrite_type(&mut ty, replace);
    ty
}

fn rewrite_type(ty: &mut Type, replace: &mut Replace<'_>) {
    if let Some(replacement) = replace(ty) {
        *ty = replacement;
        return;
    }
    match ty {
        Type::Array(array) => rewrite_type(&mut array.elem, replace),
        Type::Group(group) => rewrite_type(&mut group.elem, replace),
        Type::Paren(paren) => rewrite_type(&mut paren.elem, replace),
        Type::Reference(reference) => rewrite_type(&mut reference.elem, replace),
        Type::Slice(slice) => rewrite_type(&mut slice.elem, replace),
        Type::Tuple(tuple) => tuple.elems.iter_mut().for_each(|ty| rewrite_type(ty, replace)),
        Type::ImplTrait(opaque) => rewrite_bounds(&mut opaque.bounds, replace),
        Type::TraitObject(object) => rewrite_bounds(&mut object.bounds, replace),
        Type::Path(path) => {
            path.qself.iter_mut().for_each(|qself| rewrite_type(&mut qself.ty, replace));
            rewrite_path(&mut path.path, replace);
        }
        _ => {}
    }
}

fn rewrite_bounds(bounds: &mut Bounds, replace: &mut Replace<'_>) {
    for bound in bounds {
        if let TypeParamBound::Trait(bound) = bound {
            rewrite_path(&mut bound.path, replace);
        }
    }
}

fn rewrite_path(path: &mut Path, replace: &mut Replace<'_>) {
    for segment in &mut path.segments {
        let PathArguments::AngleBracketed(arguments) = &mut segment.arguments else { continue };
        for argument in &mut arguments.args {
            match argument {
                GenericArgument::Type(ty) => rewrite_type(ty, replace),
                GenericArgument::AssocType(assoc) => rewrite_type(&mut assoc.ty, replace),
                _ => {}
            }
        }
    }
}

/// Whether the type or any nested type matches.
pub(crate) fn any(ty: &Type, matches: impl Fn(&Type) -> bool) -> bool {
    let mut found = false;
    rewrite(ty, &mut |ty| {
        found |= matches(ty);
        None
    });
    found
}

/// Renames every lifetime except `'static` to `name`, which is `_` or `static`.
pub(crate) fn with_lifetimes(ty: &Type, name: &str) -> Type {
    fn rename(tokens: TokenStream, name: &str) -> TokenStream {
        let mut follows_quote = false;
        let renamed = tokens.into_iter().map(|token| {
            let is_quote = matches!(&token, TokenTree::Punct(punct) if punct.as_char() == '\'');
            match (std::mem::replace(&mut follows_quote, is_quote), token) {
                (true, TokenTree::Ident(old)) if old != "static" => {
                    Ident::new(name, old.span()).into()
                }
                (_, TokenTree::Group(old)) => {
                    let mut group = Group::new(old.delimiter(), rename(old.stream(), name));
                    group.set_span(old.span());
                    group.into()
                }
                (_, token) => token,
            }
        });
        renamed.collect()
    }
    syn::parse2(rename(ty.to_token_stream(), name)).unwrap_or_else(|_| ty.clone())
}

/// Whether the type has a lifetime other than `'static`.
pub(crate) fn has_lifetimes(ty: &Type) -> bool {
    let text = |name| with_lifetimes(ty, name).to_token_stream().to_string();
    text("_") != text("static")
}

/// Finds the trait bound called `name`.
pub(crate) fn bound<'b>(bounds: &'b Bounds, name: &str) -> Option<&'b PathSegment> {
    bounds.iter().find_map(|bound| match bound {
        TypeParamBound::Trait(bound) => {
            bound.path.segments.last().filter(|last| last.ident == name)
        }
        _ => None,
    })
}

/// The named bound of an `impl Trait` type.
pub(crate) fn impl_bound<'t>(ty: &'t Type, name: &str) -> Option<&'t PathSegment> {
    let Type::ImplTrait(opaque) = ungrouped(ty) else { return None };
    bound(&opaque.bounds, name)
}

/// The `T` of `Trait<Item = T>`, or of `Trait<Output = T>`.
pub(crate) fn associated_type(bound: &PathSegment) -> Option<&Type> {
    let PathArguments::AngleBracketed(arguments) = &bound.arguments else { return None };
    arguments.args.iter().find_map(|argument| match argument {
        GenericArgument::AssocType(assoc) => Some(&assoc.ty),
        _ => None,
    })
}

/// The `T` of a type that is spelled `Name<T>`, with any lifetimes.
pub(crate) fn only_argument<'t>(ty: &'t Type, name: &str) -> Option<&'t Type> {
    match type_arguments(last_segment(ty).filter(|last| last.ident == name)?)[..] {
        [only] => Some(only),
        _ => None,
    }
}

/// The output of a boxed future or the item of a boxed stream: the `T` of `BoxName<'_, T>` or of
/// `Pin<Box<dyn Name<.. = T>>>`.
pub(crate) fn boxed_associated_type<'t>(ty: &'t Type, name: &str) -> Option<&'t Type> {
    only_argument(ty, &format!("Box{name}")).or_else(|| {
        let pinned = only_argument(ty, "Pin").unwrap_or(ty);
        let Type::TraitObject(object) = ungrouped(only_argument(pinned, "Box")?) else {
            return None;
        };
        associated_type(bound(&object.bounds, name)?)
    })
}

/// The arguments of a type whose name ends in `Result`: the `Ok` type, and the error type unless an
/// alias fixes it.
pub(crate) fn result_arguments(ty: &Type) -> Option<(&Type, Option<&Type>)> {
    let last = last_segment(ty).filter(|last| last.ident.to_string().ends_with("Result"))?;
    let arguments = type_arguments(last);
    Some((arguments.first()?, arguments.get(1).copied()))
}
