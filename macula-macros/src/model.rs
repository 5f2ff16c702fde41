//! A service as plain data.

use proc_macro2::{Ident, TokenStream};
use quote::quote;
use syn::{Attribute, ItemTrait, Path, Type};

use crate::args::{ApiArgs, ServiceArgs};
use crate::streams::StreamReply;

/// One annotated trait.
pub(crate) struct ServiceTrait {
    /// The trait without `#[api]`, with its members in the original order.
    pub(crate) item: ItemTrait,
    /// Its valid `#[api]` methods.
    pub(crate) methods: Vec<ApiMethod>,
    /// Its invalid `#[api]` methods.
    pub(crate) refused: Vec<Ident>,
    pub(crate) args: ServiceArgs,
    pub(crate) wire_name: String,
    pub(crate) client: Ident,
    pub(crate) module: Ident,
    /// `::nebula`, or the path that the user has set.
    pub(crate) krate: Path,
    /// The different paths by which the user wrote `api` in `#[api]`.
    pub(crate) api_paths: Vec<Path>,
    /// Whether client and dispatch can be generated.
    pub(crate) usable: bool,
}

/// One `#[api]` method.
pub(crate) struct ApiMethod {
    pub(crate) ident: Ident,
    pub(crate) marker: Ident,
    pub(crate) wire_name: String,
    /// The tokens that set the wire name, for errors about it.
    pub(crate) named_by: TokenStream,
    /// Its position among all `#[api]` methods in the source, independent of `#[cfg]`.
    pub(crate) index: u16,
    /// `#[cfg(..)]`: copied to everything that is generated for the method.
    pub(crate) cfgs: Vec<Attribute>,
    /// `#[doc]`, `#[cfg]` and `#[deprecated]`: copied to the client's method.
    pub(crate) client_attrs: Vec<Attribute>,
    pub(crate) documented: bool,
    pub(crate) takes_context: bool,
    pub(crate) args: Vec<(Ident, Type)>,
    /// The argument that is a stream, and the type of its items.
    pub(crate) input: Option<(Ident, Type)>,
    pub(crate) reply: Type,
    pub(crate) stream: Option<StreamReply>,
    pub(crate) options: ApiArgs,
}

impl ApiMethod {
    /// The names of its arguments with a comma behind each, to call it.
    pub(crate) fn arg_names(&self) -> TokenStream {
        let names = self.args.iter().map(|(name, _)| name);
        quote!(#(#names,)*)
    }

    /// The arguments that are sent with the request: all but a stream.
    pub(crate) fn values(&self) -> impl DoubleEndedIterator<Item = &(Ident, Type)> {
        let input = self.input.as_ref().map(|(name, _)| name);
        self.args.iter().filter(move |(name, _)| Some(name) != input)
    }

    /// The names of these with a comma behind each: a tuple or pattern.
    pub(crate) fn value_names(&self) -> TokenStream {
        let names = self.values().map(|(name, _)| name);
        quote!(#(#names,)*)
    }

    /// Whether it takes or returns a stream.
    pub(crate) fn has_streams(&self) -> bool {
        self.input.is_some() || self.stream.is_some()
    }
}
