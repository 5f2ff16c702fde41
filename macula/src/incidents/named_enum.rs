//! Enums that are serialized by name, so that a release can read the values of a later one.

/// Defines such an enum. It must have the variant `Other`, which stands for all unknown names.
macro_rules! named_enum {
    ($(#[$about:meta])* $enum:ident; $($(#[$doc:meta])* $variant:ident = $name:literal,)*) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
        #[derive(serde::Deserialize, serde::Serialize)]
        #[serde(from = "String", into = "String")]
        #[non_exhaustive]
        pub enum $enum {
            $($(#[$doc])* $variant,)*
        }

        impl $enum {
            /// All variants.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Returns the name of the variant in `snake_case`, which never changes.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }

        impl std::fmt::Display for $enum {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.name())
            }
        }

        impl From<String> for $enum {
            fn from(name: String) -> Self {
                Self::ALL.iter().copied().find(|variant| variant.name() == name).unwrap_or(Self::Other)
            }
        }

        impl From<$enum> for String {
            fn from(value: $enum) -> Self {
                value.name().to_owned()
            }
        }
    };
}

pub(super) use named_enum;
