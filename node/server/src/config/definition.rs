//! The definition of one server flag, and the constructors that the table in `config/table.rs` uses.

use quorate_api::quorate::flags::v1::Scope;

use super::risks::Risk;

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
#[derive(Debug)]
pub struct Flag {
    /// The name without leading dashes.
    pub name: &'static str,
    /// The type of the value.
    pub kind: Kind,
    /// The default in command-line syntax. It is empty for a deprecated flag.
    pub default: &'static str,
    pub(super) support: Support,
    pub(super) protection: Protection,
    pub(super) review: Review,
    about: &'static str,
}

/// How `quoratectl config show` and `doctor` treat a flag.
#[derive(Clone, Copy, Debug)]
pub(super) struct Review {
    pub(super) scope: Scope,
    pub(super) compared: Compared,
    /// Whether the whole value is hidden.
    pub(super) is_secret: bool,
    pub(super) risk: Option<Risk>,
}

/// The part of a flag that is compared between members.
#[derive(Clone, Copy, Debug)]
pub(super) enum Compared {
    /// The value in effect.
    Value,
    /// Whether the flag has a value.
    Presence,
    /// The contents of the file that the flag names.
    Contents,
    /// The value, and the key that signs tokens.
    TokenKey,
}

/// How a flag protects data or access. The server refuses to ignore a setting if the result would be weaker.
#[derive(Clone, Copy, Debug)]
pub(super) struct Protection {
    pub(super) stronger: Stronger,
    /// Flags that give the same protection if one of them is set.
    pub(super) alternatives: &'static [&'static str],
    /// The flag matters only if one of these flags is set. An empty list is no condition.
    pub(super) prerequisites: &'static [&'static str],
    /// Whether the flag matters only to a member without data.
    pub(super) is_for_empty_member: bool,
}

/// Which of two values of a flag protects data or access better. `config/strength.rs` compares the values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stronger {
    /// The flag protects nothing.
    Neither,
    /// `true`.
    On,
    /// `false`.
    Off,
    /// This value.
    Value(&'static str),
    /// Any value is stronger than the default.
    Set,
    /// A directory that holds a member is stronger than an empty one.
    Occupied,
    /// A list of several items is stronger than the default.
    Several,
    /// Different values cannot be compared, so only the same value or file is strong enough.
    Same,
    /// The higher number.
    Higher,
    /// The shorter duration.
    Shorter,
    /// The longer duration, where 0 means forever.
    Longer,
    /// The value with which tokens expire sooner.
    ShorterTokens,
    /// A part of the other list. An empty list or `*` allows everything.
    FewerAllowed,
    /// A part of the other list. An empty list allows nothing, and `*` allows everything.
    FewerExceptions,
    /// A part of the other value's cipher suites.
    FewerSuites,
    /// URLs that no other machine reaches without TLS.
    Encrypted,
    /// The list with more public keys. `config/archive.rs` checks this, because it finds a key under any name.
    MoreRecipients,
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

    /// Sets [`Protection::alternatives`].
    pub(super) const fn or(mut self, flags: &'static [&'static str]) -> Self {
        self.protection.alternatives = flags;
        self
    }

    /// Sets [`Protection::prerequisites`].
    pub(super) const fn beside(mut self, flags: &'static [&'static str]) -> Self {
        self.protection.prerequisites = flags;
        self
    }

    /// Sets [`Protection::is_for_empty_member`].
    pub(super) const fn while_empty(mut self) -> Self {
        self.protection.is_for_empty_member = true;
        self
    }

    /// Marks a flag whose value clients notice, so that `doctor` reports members that differ.
    pub(super) const fn shared(mut self) -> Self {
        self.review.scope = Scope::Shared;
        self
    }

    /// Marks a flag of which each member has its own value, so that `config show` marks no difference.
    pub(super) const fn own(mut self) -> Self {
        self.review.scope = Scope::Own;
        self
    }

    /// Sets [`Review::compared`].
    pub(super) const fn by(mut self, compared: Compared) -> Self {
        self.review.compared = compared;
        self
    }

    /// Sets [`Review::is_secret`].
    pub(super) const fn secret(mut self) -> Self {
        self.review.is_secret = true;
        self
    }

    /// Sets [`Review::risk`].
    pub(super) const fn risky(mut self, risk: Risk) -> Self {
        self.review.risk = Some(risk);
        self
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
pub(super) const fn served(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    stronger: Stronger,
    about: &'static str,
) -> Flag {
    let protection = Protection { stronger, alternatives: &[], prerequisites: &[], is_for_empty_member: false };
    let review = Review { scope: Scope::Tuning, compared: Compared::Value, is_secret: false, risk: None };
    Flag { name, kind, default, support: Support::Served, protection, review, about }
}

/// Defines a flag that is ignored with a warning.
pub(super) const fn ignored(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Flag {
    Flag { support: Support::Ignored, ..served(name, kind, default, Stronger::Neither, about) }
}

/// Defines a flag that is ignored without a warning.
pub(super) const fn unneeded(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Flag {
    Flag { support: Support::Unneeded, ..ignored(name, kind, default, about) }
}

/// Defines a flag that etcd 3.7 also accepts and ignores.
pub(super) const fn obsolete(name: &'static str) -> Flag {
    ignored(name, Kind::Any, "", "Obsolete. etcd ignores it too.")
}

/// Defines a deprecated flag that has a successor.
pub(super) const fn replaced(name: &'static str, kind: Kind, successor: Successor) -> Flag {
    Flag { support: Support::Deprecated(successor), ..ignored(name, kind, "", "") }
}

/// Defines a deprecated name of the flag `new`.
pub(super) const fn renamed(name: &'static str, kind: Kind, new: &'static str) -> Flag {
    replaced(name, kind, Successor::Flag(new))
}

/// Defines a deprecated flag that has no successor.
pub(super) const fn removed(name: &'static str, kind: Kind, about: &'static str) -> Flag {
    Flag { about, ..replaced(name, kind, Successor::None) }
}
