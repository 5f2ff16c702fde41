//! Finds out which types of a method or an event implement `schemars::JsonSchema`.
//!
//! Generic code cannot ask that, so the generated `impl` expands a macro of this module, in which
//! the types are concrete (autoderef specialization). Without the feature `schemars`, the macros
//! expand to nothing.

/// Implements `Method::derived_schemas`. Takes the indices of the arguments.
#[cfg(feature = "schemars")]
#[doc(hidden)]
#[macro_export]
macro_rules! __method_schemas {
    ($($index:tt)*) => {
        fn derived_schemas() -> $crate::__private::DerivedSchemas {
            use $crate::__private as __nebula;
            let value = __nebula::SchemaProbe::<__nebula::Value<Self>>::NEW;
            __nebula::DerivedSchemas {
                arguments: ::std::vec![$(
                    __nebula::SchemaProbe::of(|all: Self::Args| all.$index).nebula_schema()
                ),*],
                value: value.nebula_schema(),
                errors: [
                    __nebula::SchemaProbe::<__nebula::Error<Self>>::NEW.nebula_schema(),
                    value.nebula_item_error_schema(),
                ],
            }
        }
    };
}

/// Implements `Event::derived_schema`.
#[cfg(feature = "schemars")]
#[doc(hidden)]
#[macro_export]
macro_rules! __event_schema {
    () => {
        fn derived_schema() -> ::core::option::Option<$crate::__private::DeriveFn> {
            $crate::__private::SchemaProbe::<Self>::NEW.nebula_schema()
        }
    };
}

/// Expands to nothing.
#[cfg(not(feature = "schemars"))]
#[doc(hidden)]
#[macro_export]
macro_rules! __method_schemas {
    ($($index:tt)*) => {};
}

/// Expands to nothing.
#[cfg(not(feature = "schemars"))]
#[doc(hidden)]
#[macro_export]
macro_rules! __event_schema {
    () => {};
}
