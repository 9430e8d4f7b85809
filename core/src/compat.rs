//! The types and methods of release 0.1.0 that cannot express an [`Operation`](crate::operation::Operation).
//!
//! Programs may match on these enums and construct these structs, so they never change. They are exported at their
//! released paths, and convert to and from the current types in the `io` modules, which the server uses.

mod command;
mod replica;
mod store;

use core::panic::{RefUnwindSafe, UnwindSafe};

pub use self::command::Envelope;
pub use self::replica::{Input, Output, Request, Response};
pub use self::store::{Applied, Batch};

// Release 3284556 had these auto traits, which private fields have since removed.
impl UnwindSafe for crate::watch::WatchHub {}
impl RefUnwindSafe for crate::watch::WatchHub {}

/// Defines the released form of a type, and `From` in both directions.
///
/// A field is moved unchanged, unless `= expression` follows its type. That expression converts it in both directions.
/// The fields of tuple variants need names too. After an enum, `except PATTERN` names the variants that only the current
/// type has. The caller must filter them out before it converts. After a struct, `except` lists the newer fields, which
/// get their defaults.
#[doc(hidden)]
#[macro_export]
macro_rules! released {
    ($(#[$meta:meta])* enum $name:ident $(<$generic:ident>)? for $current:path {$(
        $variant:ident
        $(($($item:ident: $item_type:ty $(= $new_item:expr)?),*))?
        $({$($field:ident: $field_type:ty $(= $new_field:expr)?),* $(,)?})?,
    )*} $(except $newer:pat)?) => {
        #[doc = concat!("The form of [`", stringify!($current), "`] in release 0.1.0.")]
        #[allow(missing_docs)]
        $(#[$meta])*
        pub enum $name $(<$generic>)? {$($variant $(($($item_type),*))? $({$($field: $field_type),*})?,)*}

        $crate::released!(@from [$($generic)?] $name $(<$generic>)?, $current, Other, {$(
            Other::$variant $(($($item),*))? $({$($field),*})? => {
                $($($(let $item = $new_item;)?)*)?
                $($($(let $field = $new_field;)?)*)?
                Self::$variant $(($($item),*))? $({$($field),*})?
            }
        )*} $($newer)?);
    };
    ($(#[$meta:meta])* struct $name:ident $(<$generic:ident>)? for $current:path {
        $($field:ident: $field_type:ty $(= $new_field:expr)?,)*
    } $(except $($newer:ident),*)?) => {
        #[doc = concat!("The form of [`", stringify!($current), "`] in release 0.1.0.")]
        #[allow(missing_docs)]
        $(#[$meta])*
        pub struct $name $(<$generic>)? {$(pub $field: $field_type,)*}

        $crate::released!(@one_way [$($generic)?] $name $(<$generic>)?, $current, Other, {
            Other { $($field),* } => {
                $($(let $field = $new_field;)?)*
                Self { $($field,)* $($($newer: Default::default()),*)? }
            }
        });
        $crate::released!(@one_way [$($generic)?] $current, $name $(<$generic>)?, Other, {
            Other { $($field,)* .. } => {
                $($(let $field = $new_field;)?)*
                Self { $($field),* }
            }
        });
    };
    (@from $generics:tt $released:ty, $current:ty, $alias:ident, $arms:tt $($newer:pat)?) => {
        $crate::released!(@one_way $generics $released, $current, $alias, $arms);
        $crate::released!(@one_way $generics $current, $released, $alias, $arms $($newer)?);
    };
    (@one_way [$($generic:ident)?] $from:ty, $to:ty, $alias:ident, {$($arms:tt)*} $($newer:pat)?) => {
        impl<$($generic)?> From<$from> for $to {
            fn from(value: $from) -> Self {
                type $alias<$($generic)?> = $from;
                match value {
                    $($arms)*
                    $($newer => unreachable!("release 0.1.0 has no such variant"),)?
                }
            }
        }
    };
}
