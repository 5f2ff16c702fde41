//! Parses the options in an attribute, `name` or `name = value`, and the types of their values.

use crate::args::{ProviderWait, Stragglers};
use crate::recover::Errors;
use macula_selector::is_hidden;
use proc_macro2::{Ident, TokenStream, TokenTree};
use quote::ToTokens as _;
use syn::ext::IdentExt as _;
use syn::parse::{ParseStream, Parser as _};
use syn::{Expr, ExprLit, Lit, LitInt, LitStr, Member, Path, Token};

/// The policies without parameters, and the variants of nebula's `Policy`.
const POLICIES: [(&str, &str); 5] = [
    ("local_first", "LocalFirst"),
    ("round_robin", "RoundRobin"),
    ("random", "Random"),
    ("least_loaded", "LeastLoaded"),
    ("closest", "Closest"),
];
const DAY_MS: u64 = 24 * 60 * 60 * 1000;
/// The maximum number of extensions of a call; the same as in `macula::rpc`.
const MAX_EXTENSIONS: u32 = 1000;
const NAME_BYTES: usize = 128;

/// One option: a name, or a name and a value.
pub(crate) struct Opt {
    pub(crate) name: Ident,
    pub(crate) value: Option<Expr>,
}

/// Parses the options in an attribute. Invalid and duplicate options are reported and ignored.
pub(crate) fn options(tokens: TokenStream, errors: &mut Errors) -> Vec<Opt> {
    let mut found: Vec<Opt> = Vec::new();
    let read = |input: ParseStream<'_>| {
        while !input.is_empty() {
            let mut reported = false;
            match option(input) {
                Ok(option) if found.iter().any(|known| known.name == option.name) => {
                    let message = format!("`{}` is written twice", option.name);
                    errors.at(option.name, message);
                }
                Ok(option) => found.push(option),
                Err(error) => {
                    errors.push(error);
                    reported = true;
                }
            }
            // The tokens before the next comma are reported once at most.
            while !input.is_empty() && !input.peek(Token![,]) {
                let token: TokenTree = input.parse()?;
                if !std::mem::replace(&mut reported, true) {
                    errors.at(token, "`,` is expected between options");
                }
            }
            input.parse::<Option<Token![,]>>()?;
        }
        Ok(())
    };
    if let Err(error) = read.parse2(tokens) {
        errors.push(error);
    }
    found
}

fn option(input: ParseStream<'_>) -> syn::Result<Opt> {
    if !input.peek(syn::Ident::peek_any) {
        return Err(input.error("an option is expected here, like `name = \"..\"`"));
    }
    let name = input.call(Ident::parse_any)?;
    if input.peek(syn::token::Paren) {
        let message = format!("`{name}` takes no parentheses: write `{name} = ..`");
        return Err(input.error(message));
    }
    let value = match input.parse::<Option<Token![=]>>()? {
        Some(_) if input.is_empty() || input.peek(Token![,]) => {
            return Err(syn::Error::new(name.span(), format!("`{name} =` lacks its value")));
        }
        Some(_) => Some(input.parse()?),
        None => None,
    };
    Ok(Opt { name, value })
}

impl Opt {
    pub(crate) fn flag(&self, errors: &mut Errors) -> bool {
        if let Some(value) = &self.value {
            errors.at(value, format!("`{0}` takes no value: write just `{0}`", self.name));
        }
        true
    }

    pub(crate) fn literal(&self) -> Option<&Lit> {
        let mut value = self.value.as_ref()?;
        while let Expr::Group(group) = value {
            value = &group.expr;
        }
        match value {
            Expr::Lit(ExprLit { lit, .. }) => Some(lit),
            _ => None,
        }
    }

    pub(crate) fn text(&self, errors: &mut Errors) -> Option<LitStr> {
        if let Some(Lit::Str(text)) = self.literal() {
            return Some(text.clone());
        }
        let example = match self.name.unraw().to_string().as_str() {
            "timeout" => "2s",
            "idle" => "30s",
            "on" => "&db !@backup",
            "version" => "1.2.0",
            "stragglers" => "finish",
            "policy" => "round_robin",
            "crate" => "my::nebula",
            _ => "users",
        };
        self.lacks(&format!("a text: write `{} = \"{example}\"`", self.name), errors);
        None
    }

    pub(crate) fn number(&self, errors: &mut Errors) -> Option<(u32, LitInt)> {
        match self.literal() {
            Some(Lit::Int(number)) => match number.base10_parse() {
                Ok(value) => Some((value, number.clone())),
                Err(_) => {
                    let most = u32::MAX;
                    errors.at(number, format!("`{}` may be at most {most}", self.name));
                    None
                }
            },
            _ => {
                self.lacks(&format!("a whole number: write `{} = 2`", self.name), errors);
                None
            }
        }
    }

    pub(crate) fn lacks(&self, what: &str, errors: &mut Errors) {
        let message = format!("`{}` takes {what}", self.name);
        match &self.value {
            Some(value) => errors.at(value, message),
            None => errors.at(&self.name, message),
        }
    }

    pub(crate) fn positive(&self, errors: &mut Errors) -> Option<u32> {
        let (value, literal) = self.number(errors)?;
        if value == 0 {
            errors.at(literal, format!("`{}` must be more than zero", self.name));
            return None;
        }
        Some(value)
    }

    pub(crate) fn extensions(&self, errors: &mut Errors) -> Option<u32> {
        let (value, literal) = self.number(errors)?;
        if value > MAX_EXTENSIONS {
            let message = format!(
                "`{}` may be at most {MAX_EXTENSIONS}: for a call that takes longer, raise its \
                 timeout",
                self.name,
            );
            errors.at(literal, message);
            return None;
        }
        Some(value)
    }

    pub(crate) fn wire_name(&self, errors: &mut Errors) -> Option<LitStr> {
        let text = self.text(errors)?;
        match fault_of_name(&text.value(), NAME_BYTES) {
            None => Some(text),
            Some(fault) => {
                errors.at(text, fault);
                None
            }
        }
    }

    /// The field that the value names: `room`, or `0` for a field without a name.
    pub(crate) fn field(&self, errors: &mut Errors) -> Option<Member> {
        let field = syn::parse2(self.value.to_token_stream()).ok();
        if field.is_none() {
            self.lacks(&format!("the name of a field: write `{} = room`", self.name), errors);
        }
        field
    }

    pub(crate) fn selector(&self, errors: &mut Errors) -> Option<LitStr> {
        let text = self.text(errors)?;
        match macula_selector::parse(&text.value()) {
            Ok(_) => Some(text),
            Err(fault) => {
                errors.at(text, fault);
                None
            }
        }
    }

    pub(crate) fn path(&self, errors: &mut Errors) -> Option<Path> {
        let text = self.text(errors)?;
        // The path has the span of the literal, so that errors about it are shown there.
        match text.parse_with(Path::parse_mod_style) {
            Ok(path) => Some(path),
            Err(_) => {
                errors.at(text, "`crate` takes a path: write `crate = \"my::nebula\"`");
                None
            }
        }
    }

    pub(crate) fn stragglers(&self, errors: &mut Errors) -> Option<Stragglers> {
        let text = self.text(errors)?;
        match text.value().as_str() {
            "cancel" => Some(Stragglers::Cancel),
            "finish" => Some(Stragglers::Finish),
            _ => {
                errors.at(text, "`stragglers` is `\"cancel\"` or `\"finish\"`");
                None
            }
        }
    }

    /// The wait behaviour of this flag. It is an error if the other one was set (`said`).
    pub(crate) fn wait(
        &self,
        said: Option<ProviderWait>,
        errors: &mut Errors,
    ) -> Option<ProviderWait> {
        self.flag(errors);
        if said.is_some() {
            errors.at(&self.name, "`wait_for_provider` and `no_wait` exclude each other");
            return said;
        }
        Some(if self.name == "no_wait" { ProviderWait::No } else { ProviderWait::ToDeadline })
    }

    pub(crate) fn policy(&self, errors: &mut Errors) -> Option<Ident> {
        let text = self.text(errors)?;
        let name = text.value();
        if let Some((_, variant)) = POLICIES.iter().find(|(known, _)| *known == name) {
            return Some(Ident::new(variant, text.span()));
        }
        let fault = if name == "sticky" {
            "`sticky` needs a key, which differs from call to call: write \
             `.policy(Policy::sticky(key))` on the call"
                .to_owned()
        } else {
            let known = POLICIES.map(|(known, _)| format!("`\"{known}\"`")).join(", ");
            format!("there is no policy `{name}`; known are {known}")
        };
        errors.at(text, fault);
        None
    }

    pub(crate) fn duration_ms(&self, errors: &mut Errors) -> Option<u64> {
        let text = self.text(errors)?;
        match milliseconds(&text.value()) {
            Ok(duration) => Some(duration),
            Err(fault) => {
                errors.at(text, fault);
                None
            }
        }
    }

    pub(crate) fn unknown(
        &self,
        at: &str,
        known: &str,
        other: &str,
        others: &str,
        errors: &mut Errors,
    ) {
        let name = self.name.to_string();
        let hint = match others.split(", ").any(|known| known == name) {
            true => format!(" (`{name}` belongs in `#[{other}(..)]`)"),
            false => String::new(),
        };
        errors.at(
            &self.name,
            format!("unknown option `{name}` of `#[{at}]`; supported are: {known}{hint}"),
        );
    }
}

/// Why a text cannot be a name on the wire of at most `most` bytes, if it cannot.
pub(crate) fn fault_of_name(name: &str, most: usize) -> Option<String> {
    if name.is_empty() {
        Some("a name may not be empty".to_owned())
    } else if name.len() > most {
        Some(format!("a name may be {most} bytes long, this one is {}", name.len()))
    } else if let Some(bad) = name.chars().find(|c| c.is_whitespace() || is_hidden(*c)) {
        Some(format!("a name may not hold {bad:?}"))
    } else if name.contains('/') {
        Some("a name may not hold `/`: it parts service and method on the wire".to_owned())
    } else {
        None
    }
}

fn milliseconds(text: &str) -> Result<u64, &'static str> {
    const FORM: &str = "a time is a whole number and `ms`, `s`, `m` or `h`, like `\"2s\"`";
    let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let unit = match unit {
        "ms" => 1,
        "s" => 1000,
        "m" => 60 * 1000,
        "h" => 60 * 60 * 1000,
        _ => return Err(FORM),
    };
    if number.is_empty() {
        return Err(FORM);
    }
    match number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit)) {
        Some(0) => Err("a timeout of zero would fail every call"),
        Some(time) if time <= DAY_MS => Ok(time),
        _ => Err("a timeout may be at most 24 hours"),
    }
}

pub(crate) fn release(text: &LitStr, errors: &mut Errors) -> bool {
    let value = text.value();
    let numbers = value.split(['-', '+']).next().unwrap_or_default();
    let parts = numbers.split('.').collect::<Vec<_>>();
    let fine = parts.len() == 3
        && parts.iter().all(|part| part.parse::<u32>().is_ok_and(|n| n.to_string() == **part));
    if !fine {
        errors.at(text, "a version has three numbers, like `\"1.2.0\"`");
    }
    fine
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_a_unit_and_a_bound() {
        assert_eq!(milliseconds("250ms"), Ok(250));
        assert_eq!(milliseconds("1m"), Ok(60_000));
        assert_eq!(milliseconds("24h"), Ok(DAY_MS));
        for bad in ["", "s", "1.5s", "-1s", "1 s", "1d", "86400001ms", "0h"] {
            assert!(milliseconds(bad).is_err(), "{bad}");
        }
    }
}
