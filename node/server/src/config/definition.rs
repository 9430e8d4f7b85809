//! The definition of one server flag, and the constructors that the table in `config/table.rs` uses.

/// The flags that belong to one topic.
pub struct Group {
    /// The group's heading.
    pub title: &'static str,
    /// Text that applies to all flags of the group. It can be empty.
    pub intro: &'static str,
    /// The flags, in the order of the help text.
    pub flags: &'static [Flag],
}

/// A flag that the server accepts.
pub struct Flag {
    /// The name without leading dashes.
    pub name: &'static str,
    /// The type of the value.
    pub kind: Kind,
    /// The default in command-line syntax. It is empty for a deprecated flag.
    pub default: &'static str,
    pub(super) support: Support,
    about: &'static str,
}

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Text,
    Bool,
    Int,
    Uint,
    Uint32,
    Duration,
    /// A duration that may also have the unit `d`.
    Days,
    /// Comma-separated URLs.
    Urls,
    /// One of these strings.
    OneOf(&'static [&'static str]),
    /// `NAME=true,NAME=false,...`
    Gates,
    /// An optional value that is not checked.
    Any,
}

/// What the server does with a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Support {
    /// The flag takes effect.
    Served,
    /// The flag tunes a mechanism that Quorate does not have. Setting it causes a warning.
    Ignored,
    /// The flag has no effect, but it causes no warning because the server already behaves as the user expects.
    Unneeded,
    /// etcd 3.7 has removed the flag. `config/legacy.rs` maps it to its successor, or refuses it.
    Deprecated(Successor),
}

/// The replacement of a deprecated flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Successor {
    /// The flag with this name, which takes the same values.
    Flag(&'static str),
    /// The feature gate with this name.
    Gate(&'static str),
    /// `--log-level=debug`.
    DebugLevel,
    /// There is no replacement, because the feature no longer exists.
    None,
}

impl Flag {
    /// Returns the description, in parts that the caller concatenates. A `const fn` cannot build a string.
    pub const fn description(&self) -> [&'static str; 3] {
        match self.support {
            Support::Deprecated(Successor::Flag(name)) => ["Renamed to --", name, "."],
            Support::Deprecated(Successor::Gate(gate)) => {
                ["Ignored, like the feature gate `", gate, "` that replaced it."]
            }
            Support::Deprecated(Successor::DebugLevel) => ["Replaced by --log-level=debug.", "", ""],
            _ => [self.about, "", ""],
        }
    }
}

impl Kind {
    /// Returns the name of the type, as the help text and the reference page show it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Text | Self::OneOf(_) | Self::Gates => "string",
            Self::Bool => "bool",
            Self::Int => "int",
            Self::Uint => "uint",
            Self::Uint32 => "uint32",
            Self::Duration | Self::Days => "duration",
            Self::Urls => "URLs",
            Self::Any => "any",
        }
    }
}

pub(super) const fn group(title: &'static str, intro: &'static str, flags: &'static [Flag]) -> Group {
    Group { title, intro, flags }
}

/// Defines a flag that takes effect.
pub(super) const fn served(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Flag {
    Flag { name, kind, default, support: Support::Served, about }
}

/// Defines a flag that is ignored with a warning.
pub(super) const fn ignored(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Flag {
    Flag { name, kind, default, support: Support::Ignored, about }
}

/// Defines a flag that is ignored without a warning.
pub(super) const fn unneeded(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Flag {
    Flag { name, kind, default, support: Support::Unneeded, about }
}

/// Defines a flag that etcd 3.7 also accepts and ignores.
pub(super) const fn obsolete(name: &'static str) -> Flag {
    ignored(name, Kind::Any, "", "Obsolete. etcd ignores it too.")
}

/// Defines a deprecated flag that has a successor.
pub(super) const fn replaced(name: &'static str, kind: Kind, successor: Successor) -> Flag {
    Flag { name, kind, default: "", support: Support::Deprecated(successor), about: "" }
}

/// Defines a deprecated name of the flag `new`.
pub(super) const fn renamed(name: &'static str, kind: Kind, new: &'static str) -> Flag {
    replaced(name, kind, Successor::Flag(new))
}

/// Defines a deprecated flag that has no successor.
pub(super) const fn removed(name: &'static str, kind: Kind, about: &'static str) -> Flag {
    Flag { about, ..replaced(name, kind, Successor::None) }
}
