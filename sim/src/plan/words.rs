//! Enums whose values are words in a text file.

/// Defines an enum that is parsed from, and printed as, the given words.
macro_rules! words {
    ($(#[$doc:meta])* $visibility:vis $name:ident: $($(#[$variant_doc:meta])* $variant:ident $word:literal),+) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs)]
        $visibility enum $name { $($(#[$variant_doc])* $variant),+ }

        impl $name {
            /// The word of each value.
            pub(crate) const WORDS: &[&str] = &[$($word),+];
        }

        impl std::str::FromStr for $name {
            type Err = String;

            fn from_str(word: &str) -> Result<Self, String> {
                match word {
                    $($word => Ok(Self::$variant),)+
                    _ => Err(format!("expected one of {}", Self::WORDS.join(", "))),
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(match self { $(Self::$variant => $word),+ })
            }
        }
    };
}
pub(crate) use words;
