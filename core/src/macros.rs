/// Records that a rare branch was taken (see `reach.rs`). With a condition, it records a hit only if the condition is
/// true.
#[doc(hidden)]
#[macro_export]
macro_rules! reach {
    ($mark:ident) => {
        $crate::reach::Mark::$mark.hit()
    };
    ($mark:ident if $condition:expr) => {
        if $crate::reach::COUNTED && $condition {
            $crate::reach::Mark::$mark.hit();
        }
    };
}

/// Declares integer newtypes that are displayed and ordered as numbers.
macro_rules! unit {
    ($($(#[$doc:meta])* $name:ident($int:ty))*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, bincode::Encode, bincode::Decode)]
        pub struct $name(pub $int);

        impl core::fmt::Display for $name {
            fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
                core::fmt::Display::fmt(&self.0, f)
            }
        }

        impl $name {
            /// Returns the next value. Panics on overflow, which a running system never reaches.
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0.checked_add(1).expect("a counter that grows by one never reaches its end"))
            }
        }
    )*};
}
