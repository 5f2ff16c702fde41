//! Turns `#[cfg]` on the parameters of a method into one method for each configuration.

use quote::ToTokens as _;
use syn::{Attribute, FnArg, ItemTrait, TraitItem, TraitItemFn, parse_quote};

/// Each condition doubles the number of methods.
const MAX_CONDITIONS: usize = 4;

pub(super) fn split_methods(item: &mut ItemTrait) {
    let split = |member| match member {
        TraitItem::Fn(function) => {
            configurations(function).into_iter().map(TraitItem::Fn).collect()
        }
        other => vec![other],
    };
    item.items = std::mem::take(&mut item.items).into_iter().flat_map(split).collect();
}

fn configurations(function: TraitItemFn) -> Vec<TraitItemFn> {
    let mut conditions = Vec::<Attribute>::new();
    for input in &function.sig.inputs {
        let FnArg::Typed(argument) = input else { continue };
        for attribute in argument.attrs.iter().filter(|attribute| attribute.path().is_ident("cfg"))
        {
            if !conditions.iter().any(|known| is_same(known, attribute)) {
                conditions.push(attribute.clone());
            }
        }
    }
    if conditions.len() > MAX_CONDITIONS {
        return vec![function];
    }

    conditions.iter().fold(vec![function], |functions, condition| {
        let both = |function: TraitItemFn| {
            [true, false].map(|holds| assume(function.clone(), condition, holds))
        };
        functions.into_iter().flat_map(both).collect()
    })
}

/// The method as it is if the condition holds, or if it does not.
fn assume(mut function: TraitItemFn, condition: &Attribute, holds: bool) -> TraitItemFn {
    let is_kept = |mut input: FnArg| {
        let FnArg::Typed(argument) = &mut input else { return Some(input) };
        let count = argument.attrs.len();
        argument.attrs.retain(|attribute| !is_same(attribute, condition));
        (holds || argument.attrs.len() == count).then_some(input)
    };
    function.sig.inputs =
        std::mem::take(&mut function.sig.inputs).into_iter().filter_map(is_kept).collect();

    let predicate = condition.meta.require_list().ok().map(|list| &list.tokens);
    function.attrs.push(if holds {
        condition.clone()
    } else {
        parse_quote!(#[cfg(not(#predicate))])
    });
    function
}

fn is_same(one: &Attribute, other: &Attribute) -> bool {
    one.to_token_stream().to_string() == other.to_token_stream().to_string()
}
