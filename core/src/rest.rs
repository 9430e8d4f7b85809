//! Lists the temporary state of a member, so that the simulator can require that all of it is cleared after the faults.
//!
//! A type sorts its fields with [`at_rest!`](crate::at_rest). A new field does not compile until it is listed there.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

/// The names of temporary fields that are not clear, such as `Reads.queued`.
pub type Leftovers = BTreeSet<&'static str>;

/// A part of a member that has temporary state.
pub trait Rest {
    /// Adds the temporary fields that are not clear.
    fn leftovers(&self, found: &mut Leftovers);
}

/// The type of a temporary field.
pub trait Temporary {
    /// Whether this is the value of an idle member in a healthy cluster.
    fn is_clear(&self) -> bool;
}

/// Implements [`Rest`] for a struct. Each field must be in one of three lists:
///
/// - `temporary`: a hold, a waiter, a reservation, a refusal or a back-off, which must be cleared when its cause has ended.
/// - `parts`: a value that implements [`Rest`] itself.
/// - `lasting`: a setting, a position, a statistic, or a time that expires by itself.
///
/// With `if FIELD`, a value is checked only while that field is true.
#[doc(hidden)]
#[macro_export]
macro_rules! at_rest {
    ($type:ident $(<$parameter:ident: $bound:ident>)? $(if $condition:ident)? {
        $(temporary: $($temporary:tt),+;)?
        $(parts: $($part:ident),+;)?
        $(lasting: $($lasting:ident),+;)?
    }) => {
        impl$(<$parameter: $bound>)? $crate::rest::Rest for $type$(<$parameter>)? {
            fn leftovers(&self, found: &mut $crate::rest::Leftovers) {
                let Self { $($($temporary: _,)+)? $($($part: _,)+)? $($($lasting: _,)+)? } = self;
                $(if !self.$condition {
                    return;
                })?
                $($(if !$crate::rest::Temporary::is_clear(&self.$temporary) {
                    found.insert(concat!(stringify!($type), ".", stringify!($temporary)));
                })+)?
                $($($crate::rest::Rest::leftovers(&self.$part, found);)+)?
            }
        }
    };
}

impl<T: Rest> Rest for Option<Box<T>> {
    fn leftovers(&self, found: &mut Leftovers) {
        self.iter().for_each(|part| part.leftovers(found));
    }
}

impl<K, T: Rest> Rest for BTreeMap<K, T> {
    fn leftovers(&self, found: &mut Leftovers) {
        self.values().for_each(|part| part.leftovers(found));
    }
}

impl<T: Rest, const N: usize> Rest for [T; N] {
    fn leftovers(&self, found: &mut Leftovers) {
        self.iter().for_each(|part| part.leftovers(found));
    }
}

/// Implements [`Temporary`] for containers, which are clear if they are empty.
macro_rules! clear_if_empty {
    ($($type:ident<$($parameter:ident),+>),+) => {$(
        impl<$($parameter),+> Temporary for $type<$($parameter),+> {
            fn is_clear(&self) -> bool {
                self.iter().next().is_none()
            }
        }
    )+};
}

/// Implements [`Temporary`] for flags and counters, which are clear if they are false or zero.
macro_rules! clear_if_default {
    ($($type:ty),+) => {$(
        impl Temporary for $type {
            fn is_clear(&self) -> bool {
                *self == Self::default()
            }
        }
    )+};
}

clear_if_empty!(Option<T>, Vec<T>, VecDeque<T>, BTreeSet<T>, BTreeMap<K, T>);
clear_if_default!(bool, u32, u64, usize);
