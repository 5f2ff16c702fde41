//! Borrowed types: the owned type that is sent in their place, and the conversions between the two.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned as _;
use syn::{Index, PathArguments, Type, parse_quote, parse_quote_spanned};

use super::walk::{any, has_lifetimes, only_argument, rewrite};
use crate::recover::generated_span;
use crate::syntax::{is_primitive, last_segment, type_arguments, ungrouped};

const OWNED_NAMES: [(&str, &str); 4] =
    [("str", "String"), ("Path", "PathBuf"), ("OsStr", "OsString"), ("CStr", "CString")];
const COLLECTIONS: [&str; 6] = ["Vec", "VecDeque", "HashSet", "BTreeSet", "HashMap", "BTreeMap"];

/// The `T` of `&T` or `Cow<'_, T>`. A `Cow<'static, T>` is sent as it is.
fn referent(ty: &Type) -> Option<&Type> {
    match ungrouped(ty) {
        Type::Reference(reference) => Some(&reference.elem),
        _ => only_argument(ty, "Cow").filter(|_| has_lifetimes(ty)),
    }
}

pub(super) fn borrows(ty: &Type) -> bool {
    any(ty, |ty| referent(ty).is_some())
}

/// The owned type as a user would write it: `String` for `&str`.
pub(super) fn canonical(ty: &Type) -> Type {
    rewrite(ty, &mut |ty| referent(ty).map(owned_canonical))
}

/// Like [`canonical`], but takes the referent type: `String` for `str`.
pub(super) fn owned_canonical(referent_type: &Type) -> Type {
    match canonical(ungrouped(referent_type)) {
        Type::Slice(slice) => {
            let item = slice.elem;
            parse_quote!(Vec<#item>)
        }
        Type::Path(mut path) => {
            if let Some(last) = path.path.segments.last_mut()
                && let Some((_, owned)) = OWNED_NAMES.iter().find(|(name, _)| last.ident == name)
            {
                last.ident = Ident::new(owned, last.ident.span());
            }
            Type::Path(path)
        }
        other => other,
    }
}

/// The owned type for generated code, as resolved by the compiler.
pub(super) fn wire_type(ty: &Type) -> Type {
    rewrite(ty, &mut |ty| referent(ty).map(owned_wire_type))
}

pub(super) fn owned_wire_type(referent_type: &Type) -> Type {
    match ungrouped(referent_type) {
        Type::Slice(slice) if borrows(referent_type) => {
            let item = wire_type(&slice.elem);
            parse_quote!(::std::vec::Vec<#item>)
        }
        _ if borrows(referent_type) => wire_type(referent_type),
        _ => {
            let conversion = conversion_impl(referent_type);
            parse_quote_spanned!(generated_span(referent_type.span())=> #conversion::Owned)
        }
    }
}

/// The `Lends` implementation that converts the referent type to and from its owned form.
pub(super) fn conversion_impl(referent_type: &Type) -> TokenStream {
    let is_cloned = match ungrouped(referent_type) {
        Type::Slice(slice) => is_primitive(&slice.elem),
        Type::Path(path) if path.path.is_ident("str") => true,
        other => is_primitive(other),
    };
    let code = if is_cloned {
        quote!(0)
    } else {
        quote!({ __nebula::code(|| <__nebula::BorrowProbe<#referent_type>>::NEW.nebula_code()) })
    };
    quote_spanned!(generated_span(referent_type.span())=> <__nebula::Code<#code> as __nebula::Lends<#referent_type>>)
}

#[derive(Clone, Copy, Eq, PartialEq)]
enum Direction {
    /// From the declared type to the wire type.
    ToOwned,
    /// From the wire type to the declared type, which borrows from it.
    Borrow,
}

/// The expression that makes an owned copy of the variable `name`, which has the declared type.
/// `None` if the type borrows inside an unknown container.
pub(super) fn to_owned_expr(ty: &Type, name: &Ident) -> Option<TokenStream> {
    convert(ty, &quote!(&#name), Direction::ToOwned)
}

/// The statements that shadow the sent variable `name` with a variable of the declared type.
/// Returns `None` as [`to_owned_expr`] does, and also if references nest deeper than in `Option<&[&str]>`.
pub(super) fn borrow_statements(ty: &Type, name: &Ident) -> Option<TokenStream> {
    let borrow_as = |ty, value| convert(ty, &value, Direction::Borrow);
    let option = quote!(::core::option::Option);
    // A reference to references points into a temporary collection, which needs a variable.
    if let Some(inner) = reference_to_borrowed(ty) {
        let inner = borrow_as(inner, quote!(&#name))?;
        return Some(quote!(let #name = #inner; let #name = &#name;));
    }
    if let Some(inner) = only_argument(ty, "Option").and_then(reference_to_borrowed) {
        let is_slice = matches!(ungrouped(inner), Type::Slice(_));
        let borrow = if is_slice { quote!(as_deref) } else { quote!(as_ref) };
        let inner = borrow_as(&parse_quote!(Option<#inner>), quote!(&#name))?;
        return Some(quote!(let #name = #inner; let #name = #option::#borrow(&#name);));
    }
    let borrowed = borrow_as(ty, quote!(&#name))?;
    Some(quote!(let #name = #borrowed;))
}

fn reference_to_borrowed(ty: &Type) -> Option<&Type> {
    let Type::Reference(reference) = ungrouped(ty) else { return None };
    Some(&*reference.elem).filter(|inner| borrows(inner))
}

/// Generates the conversion of `*value`. The expression `value` must evaluate to a reference.
fn convert(ty: &Type, value: &TokenStream, direction: Direction) -> Option<TokenStream> {
    if !borrows(ty) {
        return Some(quote!(::core::clone::Clone::clone(#value)));
    }
    if let Some(referent_type) = referent(ty) {
        let conversion = conversion_impl(referent_type);
        let is_cow = last_segment(ty).is_some();
        let span = generated_span(referent_type.span());
        return match direction {
            Direction::ToOwned if borrows(referent_type) => {
                convert(referent_type, &quote!(&**#value), direction)
            }
            Direction::ToOwned => Some(quote_spanned!(span=> #conversion::copy(&**#value))),
            Direction::Borrow if borrows(referent_type) => None,
            Direction::Borrow if is_cow => {
                Some(quote_spanned!(span=> ::std::borrow::Cow::Borrowed(#conversion::lend(#value))))
            }
            Direction::Borrow => Some(quote_spanned!(span=> #conversion::lend(#value))),
        };
    }
    let [key, item] = ["key", "item"].map(|name| Ident::new(name, Span::mixed_site()));
    let convert_variable = |ty, name: &Ident| convert(ty, &quote!(#name), direction);
    let collect = |collection: TokenStream, closure: TokenStream| {
        quote!(::core::iter::Iterator::collect::<#collection>(::core::iter::Iterator::map(
            ::core::iter::IntoIterator::into_iter(#value),
            #closure,
        )))
    };
    match ungrouped(ty) {
        Type::Slice(slice) => {
            let converted = convert_variable(&slice.elem, &item)?;
            Some(collect(quote!(::std::vec::Vec<_>), quote!(|#item| #converted)))
        }
        Type::Array(array) => {
            let converted = convert_variable(&array.elem, &item)?;
            Some(quote!((#value).each_ref().map(|#item| #converted)))
        }
        Type::Tuple(tuple) => {
            let fields = tuple.elems.iter().enumerate().map(|(index, ty)| {
                let index = Index::from(index);
                convert(ty, &quote!(&(#value).#index), direction)
            });
            let fields = fields.collect::<Option<Vec<_>>>()?;
            Some(quote!((#(#fields,)*)))
        }
        Type::Path(path) => {
            let last = path.path.segments.last()?;
            let is_collection = COLLECTIONS.iter().any(|name| last.ident == name);
            let mut collection = path.path.clone();
            collection.segments.last_mut()?.arguments = PathArguments::None;
            match type_arguments(last)[..] {
                [inner] if last.ident == "Option" => {
                    let converted = convert_variable(inner, &item)?;
                    Some(quote!(::core::option::Option::as_ref(#value).map(|#item| #converted)))
                }
                [inner] if is_collection => {
                    let converted = convert_variable(inner, &item)?;
                    Some(collect(quote!(#collection<_>), quote!(|#item| #converted)))
                }
                [key_type, inner] if is_collection => {
                    let converted_key = convert_variable(key_type, &key)?;
                    let converted = convert_variable(inner, &item)?;
                    let closure = quote!(|(#key, #item)| (#converted_key, #converted));
                    Some(collect(quote!(#collection<_, _>), closure))
                }
                _ => None,
            }
        }
        _ => None,
    }
}
