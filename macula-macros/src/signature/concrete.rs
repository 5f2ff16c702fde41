//! The option `types`, which specifies the concrete types for a service trait's type parameters and
//! associated types, including those of supertraits, and for aliases that take `Self`.

use proc_macro2::{Ident, TokenStream};
use quote::quote;
use syn::parse::{Parse, ParseStream};
use syn::{
    FnArg, GenericParam, ItemTrait, ReturnType, Signature, Token, TraitItem, Type, TypeParamBound,
    TypePath, WherePredicate, parse_quote,
};

use super::walk::rewrite;
use crate::recover::CompileErrors;
use crate::syntax::{generic_kind, type_arguments, ungrouped};

/// `Key = u64`, or `KeyOf<Self> = u64`.
pub(crate) struct Binding {
    pub(crate) name: Ident,
    pub(crate) ty: Type,
    is_alias: bool,
}

impl Binding {
    /// Whether the trait itself, rather than a supertrait, declares this associated type.
    pub(crate) fn is_declared_in(&self, item: &ItemTrait) -> bool {
        item.items
            .iter()
            .any(|member| matches!(member, TraitItem::Type(it) if it.ident == self.name))
    }
}

impl Parse for Binding {
    fn parse(input: ParseStream<'_>) -> syn::Result<Self> {
        let name = input.parse()?;
        let is_alias = input.parse::<Option<Token![<]>>()?.is_some();
        if is_alias {
            input.parse::<Token![Self]>()?;
            input.parse::<Token![>]>()?;
        }
        input.parse::<Token![=]>()?;
        Ok(Self { name, ty: input.parse()?, is_alias })
    }
}

/// A trait with concrete types.
#[derive(Default)]
pub(crate) struct ConcreteTypes {
    /// The type parameters in declaration order, each with its first bound.
    parameters: Vec<(Binding, Option<syn::Path>)>,
    pub(crate) associated: Vec<Binding>,
    /// A macro cannot resolve an alias. The compiler verifies these types in the dispatcher.
    aliases: Vec<Binding>,
}

impl ConcreteTypes {
    /// Returns `None` if a type parameter of the trait is left unspecified.
    pub(crate) fn read(
        item: &ItemTrait,
        mut bindings: Vec<Binding>,
        errors: &mut CompileErrors,
    ) -> Option<Self> {
        let aliases = bindings.extract_if(.., |binding| binding.is_alias).collect();
        let mut parameters = Vec::new();
        for parameter in &item.generics.params {
            let GenericParam::Type(parameter) = parameter else {
                let kind = generic_kind(parameter);
                errors.at(parameter, format!("a service cannot have {kind} parameters"));
                return None;
            };
            let name = &parameter.ident;
            let Some(index) = bindings.iter().position(|binding| binding.name == *name) else {
                let example = item
                    .generics
                    .type_params()
                    .map(|parameter| format!("{} = String", parameter.ident));
                let example = example.collect::<Vec<_>>().join(", ");
                let advice = format!("specify each with `#[service(types = \"{example}\")]`");
                errors.at(
                    name,
                    format!("the type parameters of a service must have concrete types; {advice}"),
                );
                return None;
            };
            parameters.push((bindings.remove(index), first_bound(item, name)));
        }
        // Only the compiler knows the associated types of supertraits.
        let may_inherit = !item.supertraits.is_empty() || item.generics.where_clause.is_some();
        bindings.retain(|binding| {
            let name = &binding.name;
            let is_known = may_inherit || binding.is_declared_in(item);
            if !is_known {
                errors.at(
                    name,
                    format!(
                        "`{}` has no unspecified type parameter or associated type `{name}`",
                        item.ident
                    ),
                );
            }
            is_known
        });
        Some(Self { parameters, associated: bindings, aliases })
    }

    /// The trait with its type arguments: `Store::<u64>`.
    pub(crate) fn path(&self, name: &Ident) -> TokenStream {
        self.with_arguments(name, &[])
    }

    /// The trait as a bound: `Store<u64, Error = String>`.
    pub(crate) fn bound(&self, name: &Ident) -> TokenStream {
        self.with_arguments(name, &self.associated)
    }

    fn with_arguments(&self, name: &Ident, associated: &[Binding]) -> TokenStream {
        if self.parameters.is_empty() && associated.is_empty() {
            return quote!(#name);
        }
        let parameters = self.parameters.iter().map(|(binding, _)| &binding.ty);
        let associated = associated.iter().map(|Binding { name, ty, .. }| quote!(#name = #ty));
        quote!(#name::<#(#parameters,)* #(#associated,)*>)
    }

    /// The signature with the concrete types.
    pub(crate) fn signature(&self, sig: &Signature) -> Signature {
        let mut sig = sig.clone();
        let substitute = |ty: &mut Type| *ty = rewrite(ty, &mut |ty| self.substitute(ty));
        for input in &mut sig.inputs {
            if let FnArg::Typed(typed) = input {
                substitute(&mut typed.ty);
            }
        }
        if let ReturnType::Type(_, ty) = &mut sig.output {
            substitute(ty);
        }
        for predicate in
            sig.generics.where_clause.iter_mut().flat_map(|clause| &mut clause.predicates)
        {
            if let WherePredicate::Type(predicate) = predicate {
                substitute(&mut predicate.bounded_ty);
            }
        }
        sig
    }

    fn substitute(&self, ty: &Type) -> Option<Type> {
        let Type::Path(path) = ty else { return None };
        let find = |bindings: &[Binding], name: &Ident| {
            bindings.iter().find(|binding| binding.name == *name).map(|binding| binding.ty.clone())
        };
        if let Some(name) = associated_name(path) {
            return find(&self.associated, name);
        }
        if let Some(name) = alias_name(path) {
            return find(&self.aliases, name);
        }
        let segments = path.path.segments.iter().collect::<Vec<_>>();
        let parameter =
            |name: &Ident| self.parameters.iter().find(|(binding, _)| binding.name == *name);
        match segments[..] {
            _ if path.qself.is_some() || path.path.leading_colon.is_some() => None,
            [only] => Some(parameter(&only.ident)?.0.ty.clone()),
            [first, second] => {
                let (Binding { ty, .. }, bound) = parameter(&first.ident)?;
                bound.as_ref().map(|bound| parse_quote!(<#ty as #bound>::#second))
            }
            _ => None,
        }
    }
}

fn is_self(ty: &Type) -> bool {
    matches!(ungrouped(ty), Type::Path(it) if it.path.is_ident("Self"))
}

/// The `Name` of `Self::Name` or `<Self as Trait>::Name`.
pub(super) fn associated_name(path: &TypePath) -> Option<&Ident> {
    let segments = &path.path.segments;
    let is_associated = match &path.qself {
        Some(qself) => is_self(&qself.ty),
        None => segments.len() == 2 && segments[0].ident == "Self",
    };
    segments.last().filter(|_| is_associated).map(|last| &last.ident)
}

/// The `Name` of `Name<Self>`.
pub(super) fn alias_name(path: &TypePath) -> Option<&Ident> {
    let last = path.path.segments.last()?;
    matches!(type_arguments(last)[..], [only] if is_self(only)).then_some(&last.ident)
}

/// The trait that `T::Name` is assumed to refer to: the first bound of `T` that is not a common
/// marker trait.
fn first_bound(item: &ItemTrait, name: &Ident) -> Option<syn::Path> {
    let inline_bounds = item
        .generics
        .type_params()
        .filter(|parameter| parameter.ident == *name)
        .flat_map(|parameter| &parameter.bounds);
    let predicates = item.generics.where_clause.iter().flat_map(|clause| &clause.predicates);
    let in_clause = predicates.filter_map(|predicate| match predicate {
        WherePredicate::Type(predicate) => {
            matches!(&predicate.bounded_ty, Type::Path(it) if it.path.is_ident(name))
                .then_some(&predicate.bounds)
        }
        _ => None,
    });
    inline_bounds.chain(in_clause.flatten()).find_map(|bound| {
        let TypeParamBound::Trait(bound) = bound else { return None };
        let last = &bound.path.segments.last()?.ident;
        let is_marker =
            ["Send", "Sync", "Sized", "Clone", "Debug"].iter().any(|marker| last == marker);
        (!is_marker).then(|| bound.path.clone())
    })
}
